//! Decides which ranges of a target have writes that the cluster lacks. Times are Unix times in seconds.

use std::collections::BTreeMap;

use store::snapshot::RESTORE_REVISION_BUMP;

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
    /// Its timeline, unless it has left that.
    pub(super) intact_timeline: Option<Timeline>,
}

impl Evidence {
    /// Returns the range that reaches furthest on each lost timeline, with the time after which writes are
    /// missing. There are several if the same old copy was started more than once.
    pub(super) fn lost_ranges<'a>(
        &self,
        listing: &Listing,
        catalog: &'a Catalog,
    ) -> Vec<(i64, &'a Range)> {
        let mut by_timeline: BTreeMap<Option<Timeline>, (i64, &Range)> = BTreeMap::new();
        for range in catalog.ranges.iter().filter(|range| !self.is_side_branch(catalog, range)) {
            let Some(since) = self.lost_since(listing, range) else { continue };
            let (earliest, furthest) =
                by_timeline.entry(range.timeline()).or_insert((range.until, range));
            *earliest = since.min(*earliest);
            if (range.revision, range.until) > (furthest.revision, furthest.until) {
                *furthest = range;
            }
        }
        by_timeline.into_values().collect()
    }

    /// True if the cluster's own timeline went on after `range` began. The range then comes from an outdated
    /// copy that ran for a while, or from another cluster with the same ID, and restoring it would lose data.
    fn is_side_branch(&self, catalog: &Catalog, range: &Range) -> bool {
        let (Some(own), Some(other)) = (self.intact_timeline, range.timeline()) else {
            return false;
        };
        let is_known = other == own || self.forks.iter().any(|(timeline, _)| *timeline == other);
        let first = range.first().file;
        !is_known && catalog.of(own).any(|it| it.revision > first.revision || it.until > first.time)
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

/// Returns the newest range of a cluster that looks like a restore of `lost`: all its backups are later, and
/// at a raised revision.
pub(super) fn successor<'a>(lost: &Range, all: &'a Catalog) -> Option<&'a Range> {
    let follows = |range: &Range| {
        let first = range.first().file;
        first.time >= lost.until && first.revision - lost.revision >= RESTORE_REVISION_BUMP as i64
    };
    let is_successor = |id: u64| all.ranges.iter().filter(|it| it.cluster_id() == id).all(follows);
    let later = all.ranges.iter().filter(|range| is_successor(range.cluster_id()));
    later.max_by_key(|range| (range.revision, range.until))
}

/// Returns the highest revision that the log shows before an entry. A cluster begins with revision 1.
pub(super) fn revision_before(log: &[LogFile], index: u64) -> i64 {
    let earlier = log.iter().take_while(|file| file.last.index < index);
    earlier.filter_map(LogFile::time_and_revision).map(|(_, revision)| revision).fold(1, i64::max)
}
