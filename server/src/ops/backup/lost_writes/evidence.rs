//! Decides which range of a target has writes that the cluster lacks. Times are Unix times in seconds.

use crate::ops::backup::catalog::{Catalog, Range};
use crate::ops::backup::listing::Listing;
use crate::ops::backup::log::pieces::{LogFile, Timeline};

/// What the cluster knows about its own past.
pub(super) struct Evidence {
    /// The timelines that it has left by accident, each with the last revision that it is known to share.
    pub(super) forks: Vec<(Timeline, i64)>,
    /// Backups up to this time are accounted for. If they have higher revisions, they are from before a
    /// restore that kept the cluster's ID, or their loss has been reported.
    pub(super) known_until: i64,
    pub(super) revision: i64,
}

impl Evidence {
    /// Returns the time after which writes are missing, and the range with them that reaches furthest.
    pub(super) fn lost_range<'a>(
        &self,
        listing: &Listing,
        catalog: &'a Catalog,
    ) -> Option<(i64, &'a Range)> {
        let lost = || {
            catalog
                .ranges
                .iter()
                .filter_map(|range| Some((self.lost_since(listing, range)?, range)))
        };
        let (_, furthest) = lost().max_by_key(|(_, range)| (range.revision, range.until))?;
        let since = lost().map(|(since, _)| since).fold(furthest.until, i64::min);
        Some((since, furthest))
    }

    fn lost_since(&self, listing: &Listing, range: &Range) -> Option<i64> {
        let fork = self.forks.iter().find(|(timeline, _)| range.timeline() == Some(*timeline));
        let Some(&(timeline, shared)) = fork else {
            let is_unknown = range.backups.iter().any(|backup| backup.file.time > self.known_until);
            return (is_unknown && range.revision > self.revision).then_some(self.known_until);
        };

        // Elections and reports of backups are entries too, but their loss harms no client.
        if range.revision <= shared {
            return None;
        }
        let ends = listing.log(timeline).iter().filter_map(LogFile::time_and_revision);
        let shared_times = ends.filter(|(_, revision)| *revision <= shared).map(|(time, _)| time);
        Some(shared_times.fold(self.known_until, i64::max))
    }
}

/// Returns the highest revision that the log shows before an entry. A cluster begins with revision 1.
pub(super) fn revision_before(log: &[LogFile], index: u64) -> i64 {
    let earlier = log.iter().take_while(|file| file.last.index < index);
    earlier.filter_map(LogFile::time_and_revision).map(|(_, revision)| revision).fold(1, i64::max)
}
