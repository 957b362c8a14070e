//! Compares the log in a target with a member's own, by the names of the files, which need no secret key.
//!
//! Term and index are not enough: a cluster that starts from an old copy of its files repeats both. The times
//! of the commands tell such entries apart.

use bytes::Bytes;
use store::LogId;
use store::entry::Entry;
use store::wal::Wal;

use super::pieces::{Kind, LogFile};

enum Verdict {
    Same,
    Different,
    Unknown,
}

/// Returns the index from which on `files` may have other entries than the cluster, if any of them does.
/// A file that ends after `applied` counts as different.
pub fn divergence(files: &[LogFile], wal: &Wal, applied: LogId) -> Option<u64> {
    // While a snapshot is installed, the log may still have entries that were never committed.
    let is_committed = wal.log_id(applied.index).is_ok_and(|id| id == Some(applied));

    let mut different = Vec::new();
    for file in files.iter().rev() {
        if file.last.index > applied.index {
            different.push(file);
        } else if is_committed {
            match compare(file, wal) {
                Verdict::Same => break,
                Verdict::Different => different.push(file),
                Verdict::Unknown => {}
            }
        }
    }

    let first_index = |file: &LogFile| match file.kind {
        Kind::Piece { first, .. } => first,
        Kind::Backup { .. } => file.last.index,
    };
    different.into_iter().map(first_index).min()
}

/// Entries that are purged or damaged prove nothing.
fn compare(file: &LogFile, wal: &Wal) -> Verdict {
    let Ok(Some(own)) = wal.log_id(file.last.index) else { return Verdict::Unknown };
    if own != file.last {
        return Verdict::Different;
    }

    let Kind::Piece { first, end: Some(end), .. } = file.kind else { return Verdict::Unknown };
    match own_time(wal, first, own.index) {
        Some(time) if time != end.time => Verdict::Different,
        None | Some(0) => Verdict::Unknown,
        Some(_) => Verdict::Same,
    }
}

/// Returns the [`latest_time`] of the entries `first..=last`, if all of them can be read.
fn own_time(wal: &Wal, first: u64, last: u64) -> Option<i64> {
    let mut next = first;
    let mut time = 0;
    while next <= last {
        let entries = wal.read(next, last + 1, super::pieces::PIECE_BYTES).ok()?;
        if entries.first()?.0.index != next {
            return None;
        }
        time = time.max(latest_time(&entries));
        next += entries.len() as u64;
    }
    Some(time)
}

/// Returns the latest time of any command in seconds, or 0.
pub(super) fn latest_time(entries: &[(LogId, Bytes)]) -> i64 {
    let time_ms = |(_, payload): &(LogId, Bytes)| match Entry::decode(payload) {
        Ok(Entry::Command(command)) => command.stamp.as_ref().map(|stamp| stamp.time_ms),
        _ => None,
    };
    entries.iter().filter_map(time_ms).fold(0, i64::max) / 1000
}
