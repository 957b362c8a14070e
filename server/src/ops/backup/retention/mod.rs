//! Chooses the files to remove from a target after a backup.
//!
//! `--backup-keep-*` choose single backups to keep. In addition, every moment of the recovery window stays
//! restorable: that needs the *base*, which is the newest backup from before the window, and the log after
//! it.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::catalog::{Backup, Catalog, Range, TOLERANCE};
use super::files::{self, BackupFile};
use super::listing::Listing;
use super::log::pieces::{LogFile, Timeline};
use crate::config::BackupsKept;
use crate::history::timeline::is_dated;

#[derive(Clone, Copy)]
pub(super) struct Retention {
    pub(super) keep: BackupsKept,
    pub(super) window: Duration,
    /// Number of the newest backups that stay, whatever the options say.
    pub(super) spared: usize,
    /// The time of the last write that the cluster has lost. The backups up to it stay, and so does the log of
    /// earlier timelines.
    pub(super) held_until: Option<i64>,
}

#[derive(Default)]
pub(super) struct Verdict {
    /// The backups of the cluster that stay, newest first. The first is the new one.
    pub(super) kept: Vec<BackupFile>,
    /// Paths in the target.
    pub(super) expired: Vec<String>,
}

impl Retention {
    /// Judges the files of the cluster that has just made the backup `new`. Backups with a later time or a
    /// higher revision stay and do not count: one of the clocks was wrong, or they are of an earlier cluster
    /// with the same ID.
    pub(super) fn apply(self, listing: &Listing, new: BackupFile) -> Verdict {
        let mut catalog = Catalog::new(listing, new.time);
        catalog.ranges.retain(|range| range.cluster_id() == new.cluster_id);

        // A cluster has several timelines after a forced start.
        let timelines: Vec<Timeline> =
            listing.timelines().filter(|timeline| catalog.of(*timeline).next().is_some()).collect();
        let window_start = self.window_start(listing, &catalog, new);

        // A backup stays if the options choose it, if the window needs it, or if it is among the newest.
        let candidates = candidates(listing, new);
        let chosen = self.chosen_by_options(&candidates, &catalog, &timelines);
        let needed: Vec<BackupFile> = timelines
            .iter()
            .flat_map(|timeline| needed_backups(&catalog, *timeline, window_start))
            .collect();

        let mut verdict = Verdict::default();
        for (position, file) in candidates.into_iter().enumerate() {
            let is_held = self.held_until.is_some_and(|until| file.time <= until);
            if is_held || chosen.contains(&file) || needed.contains(&file) || position < self.spared
            {
                verdict.kept.push(file);
            } else {
                verdict.expired.push(file.name());
            }
        }

        // The log comes last, because the mark of a backup stays for as long as that backup does.
        let mut remaining = listing.backups.clone();
        remaining.retain(|file| !verdict.expired.contains(&file.name()));
        for timeline in timelines {
            let is_current = listing.log(timeline).iter().any(|file| file.is_mark_of(&new));
            if self.held_until.is_some() && !is_current {
                continue;
            }
            let paths = expired_log(listing, &remaining, &catalog, timeline, window_start);
            verdict.expired.extend(paths);
        }

        verdict
    }

    /// Returns the candidates that `--backup-keep-*` choose. These options go by dates, so they pass over
    /// misdated backups, except for the first candidate, which is the new one.
    fn chosen_by_options(
        self,
        candidates: &[BackupFile],
        catalog: &Catalog,
        timelines: &[Timeline],
    ) -> Vec<BackupFile> {
        let misdated: Vec<BackupFile> =
            timelines.iter().flat_map(|timeline| superseded(catalog, *timeline)).collect();

        let mut eligible = candidates.to_vec();
        eligible.retain(|file| *file == candidates[0] || !misdated.contains(file));

        let positions = files::to_keep(&eligible, self.keep);
        positions.iter().map(|position| eligible[*position]).collect()
    }

    /// Returns the paths of the log that is older than the window, for a disk that has no room for a backup.
    pub(super) fn make_room(self, listing: &Listing, timeline: Timeline, now: i64) -> Vec<String> {
        let start = now - self.window.as_secs() as i64;
        expired_log(listing, &listing.backups, &Catalog::new(listing, now), timeline, start)
    }

    /// The window is measured back from the backup before the new one. So neither a single backup with a
    /// clock that is ahead nor the first one after an outage can shorten it.
    fn window_start(self, listing: &Listing, catalog: &Catalog, new: BackupFile) -> i64 {
        let is_new = |backup: &Backup| backup.file.name() == new.name();
        let own_range = catalog.ranges.iter().find(|range| range.backups.iter().any(is_new));
        let timeline = own_range.and_then(Range::timeline);

        // With a clock that is behind, nothing counts as older than the window.
        if timeline.is_some_and(|timeline| is_behind(listing.log(timeline), new.time)) {
            return i64::MIN;
        }

        let ranges = catalog.ranges.iter().filter(|range| range.timeline() == timeline);
        let files = ranges.flat_map(|range| &range.backups).map(|backup| backup.file);
        let earlier = files.take_while(|file| file.name() != new.name());
        let previous = earlier.filter(|file| is_dated(file.time * 1000)).last().unwrap_or(new);
        previous.time.min(new.time) - self.window.as_secs() as i64
    }
}

/// Returns the backups to judge, newest first: `new`, and the older ones of its cluster.
fn candidates(listing: &Listing, new: BackupFile) -> Vec<BackupFile> {
    let is_older = |file: &BackupFile| {
        file.cluster_id == new.cluster_id
            && file.time <= new.time
            && file.revision <= new.revision
            && file.name() != new.name()
    };
    let older = listing.backups.iter().copied().filter(is_older);

    // The list of a server may not have the new object yet.
    std::iter::once(new).chain(older).collect()
}

/// True if most of the log is in the future of a clock, which then cannot judge what is old.
fn is_behind(log: &[LogFile], now: i64) -> bool {
    let times = || log.iter().filter_map(LogFile::piece_end).map(|end| end.time);
    2 * times().filter(|time| time - TOLERANCE > now).count() > times().count()
}

/// Returns the misdated backups that a reliable one follows. They must not outlive the log that shows them to
/// be misdated. The last backup does not count as reliable, because it may be judged by its own clock.
fn superseded(catalog: &Catalog, timeline: Timeline) -> Vec<BackupFile> {
    let mut backups: Vec<&Backup> = catalog.of(timeline).flat_map(|range| &range.backups).collect();
    backups.pop();
    backups.truncate(backups.iter().rposition(|it| !it.is_misdated()).unwrap_or(0));
    backups.iter().skip(1).filter(|it| it.is_misdated()).map(|it| it.file).collect()
}

/// Returns the base, the backup that is to become the next base, and each later one that begins a range.
fn needed_backups(catalog: &Catalog, timeline: Timeline, start: i64) -> Vec<BackupFile> {
    let from_base = from_base(catalog, timeline, start);
    let beginnings = catalog.of(timeline).filter(|range| range.has_log()).map(Range::first);
    let later = beginnings.filter(|it| from_base.first().is_some_and(|base| it.index > base.index));
    from_base.iter().copied().take(2).chain(later).map(|backup| backup.file).collect()
}

/// Returns the base and all later backups. While there is none from before the window, the oldest is the base.
fn from_base(catalog: &Catalog, timeline: Timeline, start: i64) -> Vec<&Backup> {
    let mut backups: Vec<&Backup> = catalog.of(timeline).flat_map(|range| &range.backups).collect();
    let misdated = superseded(catalog, timeline);
    backups.retain(|backup| !misdated.contains(&backup.file));
    backups.drain(..backups.iter().rposition(|backup| backup.is_before(start)).unwrap_or(0));
    backups
}

/// Returns the paths of the pieces before the base, and of the marks there whose backups are not `left`.
fn expired_log(
    listing: &Listing,
    left: &[BackupFile],
    catalog: &Catalog,
    timeline: Timeline,
    start: i64,
) -> Vec<String> {
    let base = from_base(catalog, timeline, start).first().map_or(0, |base| base.index);
    // The last piece stays, because it shows where the log goes on.
    let last_shipped = listing.last_shipped(timeline);
    let is_expired = |file: &&LogFile| match file.is_piece() {
        true => file.last.index < last_shipped,
        false => !left.iter().any(|backup| file.is_mark_of(backup)),
    };
    let before_base = listing.log(timeline).iter().take_while(|file| file.last.index < base);
    before_base.filter(is_expired).map(|file| timeline.path(file)).collect()
}
