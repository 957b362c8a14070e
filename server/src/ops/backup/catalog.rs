//! Decides what can be restored from the files that a target holds. `kvd restore`, retention and all
//! reports about backups rely on [`Catalog::new`].
//!
//! The times in names come from the members' clocks, which may be wrong; the order of the log is not. A
//! file is *misdated* if one that comes earlier in the log has a later time. For example, a Raspberry Pi
//! that was off from 07:00 to 14:00 names its first backup 07:00, although the piece before it says 14:00.
//! Such a backup counts as being as late as the next file that is not misdated.
//!
//! All times are Unix times in seconds.

use store::LogId;
use store::snapshot::RESTORE_REVISION_BUMP;

use super::files::BackupFile;
use super::listing::Listing;
use super::log::pieces::{LogFile, Timeline};
use crate::limits::CLOCK_TOLERANCE;

pub const TOLERANCE: i64 = CLOCK_TOLERANCE.as_secs() as i64;

pub struct Catalog {
    /// Those of one timeline are adjacent and in the order of its log, with a gap between any two.
    pub ranges: Vec<Range>,
}

/// Moments that can all be restored: a backup, and the log that follows it without a gap.
#[derive(Clone, Debug)]
pub struct Range {
    /// In the order of the log. There is at least one.
    pub backups: Vec<Backup>,
    /// The timeline and the last entry. `None` for a backup that was made without continuous backup.
    pub end: Option<(Timeline, LogId)>,
    /// The latest time and revision that the names show.
    pub until: i64,
    pub revision: i64,
    /// True if the range ends with a piece whose name does not show both.
    pub goes_further: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Backup {
    pub file: BackupFile,
    /// Its last entry; 0 without continuous backup.
    pub index: u64,
    /// It has no change that is later. `None` if it is misdated, and so is everything after it.
    pub latest: Option<i64>,
}

impl Backup {
    pub fn is_misdated(&self) -> bool {
        self.latest.is_none_or(|latest| latest - self.file.time > TOLERANCE)
    }

    /// True if it has no change that is later than `time`.
    pub fn is_before(&self, time: i64) -> bool {
        self.latest.is_some_and(|latest| latest <= time)
    }
}

impl Range {
    pub fn first(&self) -> &Backup {
        &self.backups[0]
    }

    pub fn cluster_id(&self) -> u64 {
        self.first().file.cluster_id
    }

    pub fn timeline(&self) -> Option<Timeline> {
        self.end.map(|(timeline, _)| timeline)
    }

    pub fn has_log(&self) -> bool {
        self.end.is_some_and(|(_, last)| last.index > self.first().index)
    }
}

impl Catalog {
    /// A file from the future of `now` makes no later one misdated.
    pub fn new(listing: &Listing, now: i64) -> Self {
        let mut unmarked = listing.backups.clone();
        let mut ranges = Vec::new();
        for timeline in listing.timelines() {
            let points = listing.log(timeline).iter().filter_map(|file| {
                if file.is_piece() {
                    return Some(Point { log_file: Some(*file), backup: None });
                }
                // Of two backups of one second, the one with the lower revision has the earlier mark.
                let at = unmarked.iter().rposition(|backup| file.is_mark_of(backup))?;
                Some(Point { log_file: Some(*file), backup: Some(unmarked.remove(at)) })
            });
            ranges.extend(ranges_of(Some(timeline), &points.collect::<Vec<_>>(), now));
        }
        // Without a log, the revisions give the order.
        unmarked.sort_by_key(|file| (file.cluster_id, file.revision, file.time));
        for files in unmarked.chunk_by(|a, b| a.cluster_id == b.cluster_id) {
            let points = files.iter().map(|file| Point { log_file: None, backup: Some(*file) });
            ranges.extend(ranges_of(None, &points.collect::<Vec<_>>(), now));
        }
        Self { ranges }
    }

    pub fn of(&self, timeline: Timeline) -> impl Iterator<Item = &Range> {
        self.ranges.iter().filter(move |range| range.timeline() == Some(timeline))
    }

    pub fn backups(&self) -> impl Iterator<Item = &Backup> {
        self.ranges.iter().flat_map(|range| &range.backups)
    }

    /// Returns the backup from which a restore comes closest to `time`, and its range.
    pub fn at_time(&self, time: i64) -> Option<(&Backup, &Range)> {
        let usable = self.ranges.iter().filter_map(|range| {
            Some((range.backups.iter().rfind(|backup| backup.is_before(time))?, range))
        });
        usable.max_by_key(|(backup, range)| (range.until.min(time), backup.latest))
    }

    /// Returns the backup from which a restore comes closest to `revision`, and its range.
    ///
    /// A cluster that has gone back in time uses revisions again. The last revision of the timeline that it
    /// has left always means that timeline, and any other means the newest one that has it.
    pub fn at_revision(&self, revision: i64) -> Option<(&Backup, &Range)> {
        let mut usable: Vec<(&Backup, &Range)> = Vec::new();
        for range in &self.ranges {
            let Some(backup) = range.backups.iter().rfind(|it| it.file.revision <= revision) else {
                continue;
            };
            // Within a timeline the log decides which is newer, whatever the clocks say.
            usable.pop_if(|(_, earlier)| {
                range.end.is_some() && earlier.timeline() == range.timeline()
            });
            usable.push((backup, range));
        }

        let ending_there =
            usable.iter().filter(|(_, range)| range.end.is_some() && range.revision == revision);
        if let Some(oldest) =
            ending_there.min_by_key(|(_, range)| (range.until, range.first().latest))
        {
            return Some(*oldest);
        }

        usable.into_iter().max_by_key(|(backup, range)| {
            (
                range.revision >= revision,
                range.end.map_or(backup.file.time, |_| range.until),
                backup.file.time,
                backup.file.revision,
            )
        })
    }
}

/// Returns the pieces that a restore reads after entry `index`. If one is lost, the result also has those
/// after it, up to the next backup. That distinguishes a loss from a time in which no log was written.
pub fn pieces_after(listing: &Listing, timeline: Timeline, index: u64) -> Vec<LogFile> {
    let log = listing.log(timeline);
    let end =
        log.iter().fold(index, |end, file| if file.continues(end) { file.last.index } else { end });
    let has_backup = |mark: &LogFile| listing.backups.iter().any(|it| mark.is_mark_of(it));
    let next_backup = log.iter().find(|file| file.last.index > end && has_backup(file));
    let wanted = index + 1..next_backup.map_or(u64::MAX, |mark| mark.last.index);
    log.iter()
        .filter(|file| file.is_piece() && wanted.contains(&file.last.index))
        .copied()
        .collect()
}

/// A piece, a backup with its mark, or a backup without one.
struct Point {
    log_file: Option<LogFile>,
    backup: Option<BackupFile>,
}

impl Point {
    /// Each is 0 if the name does not show it.
    fn time_and_revision(&self) -> (i64, i64) {
        let of_piece = || self.log_file?.piece_end().map(|end| (end.time, end.revision));
        self.backup.map(|file| (file.time, file.revision)).or_else(of_piece).unwrap_or_default()
    }
}

/// Returns the earliest and the latest time that each point can really have.
fn true_times(points: &[Point], now: i64) -> Vec<(i64, Option<i64>)> {
    let mut passed = 0;
    let mut times = Vec::with_capacity(points.len());
    for (time, _) in points.iter().map(Point::time_and_revision) {
        let is_plausible = time != 0 && time + TOLERANCE >= passed;
        times.push((passed.max(time), is_plausible.then_some(passed.max(time))));
        if time - TOLERANCE <= now {
            passed = passed.max(time);
        }
    }
    let mut next = None;
    for (_, latest) in times.iter_mut().rev() {
        next = latest.or(next);
        *latest = next;
    }
    times
}

fn ranges_of(timeline: Option<Timeline>, points: &[Point], now: i64) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for (point, (until, latest)) in points.iter().zip(true_times(points, now)) {
        let (time, revision) = point.time_and_revision();
        let end = timeline.zip(point.log_file.map(|file| file.last));
        let mut range = Range {
            backups: Vec::new(),
            end,
            until,
            revision,
            goes_further: time == 0 || revision == 0,
        };
        let index = end.map_or(0, |(_, last)| last.index);
        range.backups.extend(point.backup.map(|file| Backup { file, index, latest }));
        // A piece continues the ranges that it overlaps; those may be several backups.
        let is_joined = |earlier: &mut Range| {
            let both = earlier.end.zip(point.log_file);
            // kvd 1.2.0 went on with the log after a repair had raised the revision, which no replay repeats.
            let has_jump = revision - earlier.revision > RESTORE_REVISION_BUMP as i64 / 2;
            !has_jump
                && both.is_some_and(|((_, last), file)| {
                    file.continues(last.index) || last.index == index
                })
        };
        while let Some(mut earlier) = ranges.pop_if(is_joined) {
            earlier.backups.append(&mut range.backups);
            range.backups = earlier.backups;
            range.revision = range.revision.max(earlier.revision);
        }
        if !range.backups.is_empty() {
            ranges.push(range);
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    /// `b5@2` is a backup of entry 5 at hour 2, and `6-9@3` a piece. Revisions equal indexes. It is hour 50.
    /// `|` begins another timeline.
    fn catalog(files: &str) -> Catalog {
        let mut listing = Listing::default();
        let mut timeline = Timeline(1);
        for word in files.split(' ') {
            if word == "|" {
                timeline.0 += 1;
                continue;
            }
            let (what, hour) = word.split_once('@').unwrap();
            let time = hour.parse::<i64>().unwrap() * HOUR;
            let name = if let Some((first, last)) = what.split_once('-') {
                format!("w0000000/{last:0>12}-t1-from-{first}-{time}-r{last}")
            } else {
                let revision = what[1..].parse().unwrap();
                let is_encrypted = false;
                listing.backups.push(BackupFile {
                    cluster_id: 1,
                    time,
                    revision,
                    bytes: 0,
                    is_encrypted,
                });
                format!("{revision:012}-t1-backup-{time}-1-r{revision}")
            };
            listing.add([Timeline::parse_path(&format!("{}/{name}", timeline.folder())).unwrap()]);
        }
        Catalog::new(&listing, 50 * HOUR)
    }

    #[test]
    fn a_range_ends_where_the_log_has_a_gap() {
        for (files, expected) in [
            ("b1@1 2-4@2 5-9@3", &[(1, 9, 3)][..]),
            ("b1@1 2-4@2 6-9@3", &[(1, 4, 2)]),
            ("b1@1 2-4@2 6-7@2 3-9@3", &[(1, 9, 3)]),
            ("b1@1 b3@2 b5@3 2-9@4", &[(1, 9, 4)]),
            ("b1@1 2-4@2 b4@3", &[(1, 4, 3)]),
            ("b1@1 2-4@2 b7@5 8-9@6", &[(1, 4, 2), (7, 9, 6)]),
            ("2-4@2 b7@5", &[(7, 7, 5)]),
            ("2-4@2", &[]),
            ("b1@1 2-4@99 5-9@3", &[(1, 9, 3)]),
        ] {
            let describe = |it: &Range| (it.first().file.revision, it.revision, it.until / HOUR);
            assert_eq!(
                catalog(files).ranges.iter().map(describe).collect::<Vec<_>>(),
                expected,
                "{files}"
            );
        }
    }

    #[test]
    fn a_revision_is_restored_from_a_timeline_that_has_it() {
        for (files, revision, timeline) in [
            ("b1@1 2-9@2 | b3@4 4-5@5", 7, 1),
            ("b1@1 2-9@2 | b3@4 4-5@5", 4, 2),
            ("b1@1 2-9@2 | b3@4 4-5@5", i64::MAX, 2),
            ("b1@1 2-9@2 | b3@4 4-9@5", 9, 1),
            ("b1@1 2-9@2 | b3@4 4-20@5", 9, 1),
            ("b1@1 2-9@7 | b3@2 4-20@3", 9, 1),
        ] {
            let found = catalog(files).at_revision(revision).unwrap().1.timeline();
            assert_eq!(found, Some(Timeline(timeline)), "{files} at {revision}");
        }
    }

    #[test]
    fn a_misdated_backup_counts_as_late_as_the_next_plausible_file() {
        for (files, hour, revision) in [
            ("b1@7 2-4@14 b5@8", 9, Some(1)),
            ("b1@7 2-4@14 b5@8", 40, Some(1)),
            ("b1@7 2-4@14 b5@8 5-9@20", 19, Some(1)),
            ("b1@7 2-4@14 b5@8 5-9@20", 20, Some(5)),
            ("b1@7 b3@14 b5@2", 3, None),
            ("b1@7 b3@99 b5@8", 9, Some(5)),
        ] {
            let found = catalog(files).at_time(hour * HOUR).map(|(it, _)| it.file.revision);
            assert_eq!(found, revision, "{files} at {hour}");
        }
        for files in ["b1@7 b3@14 b5@2", "b1@7 b3@99 b5@8", "b5@7 b3@7"] {
            assert_eq!(catalog(files).at_revision(i64::MAX).unwrap().0.file.revision, 5, "{files}");
        }
    }
}
