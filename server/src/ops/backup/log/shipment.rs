//! One round in which a member copies its new log entries to its target. Runs on a thread that may wait for
//! disks and servers.

use std::io;

use anyhow::Context;
use store::LogId;
use store::wal::Wal;

use super::pieces::{self, Kind, LogFile, Timeline};
use crate::config::Recipients;
use crate::ops::backup::content;
use crate::ops::backup::targets::Target;
use crate::replica::records::now;

/// Bytes of the entries in a piece, which is in memory.
const PIECE_BYTES: usize = 4 << 20;
/// Seconds for which the log stays, as far as a backup that it follows is kept.
const KEPT_SECONDS: i64 = 24 * 3600;

/// The log in a target, as a member knows it.
#[derive(Clone, Copy)]
pub struct Shipped {
    pub last: LogId,
    /// Time of the oldest backup that the log follows without a gap up to `last`.
    pub since: Option<i64>,
}

pub enum Outcome {
    Shipped(Shipped),
    /// The target has no backup of this timeline.
    NoBackup,
    /// This member's log begins after the end of that in the target.
    Broken,
    /// The target has entries that the cluster does not have.
    Diverged,
}

pub struct Shipment {
    pub target: Box<dyn Target>,
    pub timeline: Timeline,
    pub wal: Wal,
    pub member_id: u64,
    pub recipients: Option<Recipients>,
    pub applied: LogId,
    /// `None` at first and after each backup. The whole folder is examined then.
    pub known: Option<Shipped>,
}

impl Shipment {
    pub fn run(self) -> anyhow::Result<Outcome> {
        let files =
            list(&*self.target, self.timeline, self.known.map_or(0, |it| it.last.index + 1))?;
        let continued = self.continued_entry(&files);
        // Also if the log cannot go on, because the space may be needed for the next backup.
        let since = match (self.known, continued.or(files.last().map(|file| file.last))) {
            (_, None) if self.known.is_none() => return Ok(Outcome::NoBackup),
            (_, None) => None,
            (Some(known), Some(last)) => {
                known.since.filter(|_| reach(&files, known.last.index) >= last.index)
            }
            (None, Some(last)) => self.remove_old(&files, last)?,
        };
        let Some(last) = continued else { return Ok(Outcome::Broken) };
        // While a snapshot is installed, the log may still have entries that were never committed.
        let can_read = last.index <= self.applied.index && self.has_entry(self.applied)?;
        if can_read && !self.has_entry(last)? {
            return Ok(Outcome::Diverged);
        }
        // Members may share a target. The one that writes goes on, and the others take over if it stops.
        let is_shipped_by_another = self.known.is_some_and(|known| known.last != last);
        let last = if can_read && !is_shipped_by_another { self.write_after(last)? } else { last };
        Ok(Outcome::Shipped(Shipped { last, since }))
    }

    fn has_entry(&self, id: LogId) -> anyhow::Result<bool> {
        Ok(self.wal.log_id(id.index)? == Some(id))
    }

    /// Returns the end of the pieces, or else the first later backup, if the own log goes on from there.
    fn continued_entry(&self, files: &[LogFile]) -> Option<LogId> {
        let purged = self.wal.purged().map_or(0, |id| id.index);
        let (pieces, backups): (Vec<&LogFile>, _) =
            files.iter().partition(|it| matches!(it.kind, Kind::Piece { .. }));
        let end = pieces.last().map(|piece| piece.last).or(self.known.map(|known| known.last));
        let mut backups = backups.into_iter().map(|backup| backup.last);
        // Not at the last purged entry: a repair begins the log there, after it has changed the state.
        end.filter(|end| end.index > purged).or_else(|| backups.find(|last| last.index >= purged))
    }

    /// Returns the last entry that was written.
    fn write_after(&self, mut last: LogId) -> anyhow::Result<LogId> {
        while last.index < self.applied.index {
            let (first, is_encrypted) = (last.index + 1, self.recipients.is_some());
            let entries = self.wal.read(first, self.applied.index + 1, PIECE_BYTES)?;
            last = entries.last().context("the log ends before the applied entries")?.0;
            let content = content::encrypted(
                pieces::encode(self.timeline, entries),
                self.recipients.as_ref(),
            )?;
            let file = LogFile { last, kind: Kind::Piece { first, is_encrypted } };
            self.target.put(&self.timeline.path(&file), self.member_id, &content)?;
        }
        Ok(last)
    }

    /// Removes the log before the oldest backup of the last day, or before the newest one. Returns the time
    /// of the oldest backup that the rest follows up to `last`.
    fn remove_old(&self, files: &[LogFile], last: LogId) -> anyhow::Result<Option<i64>> {
        let kept = self.target.list()?;
        let backups = files.iter().filter_map(|file| match file.kind {
            Kind::Backup { time } if kept.iter().any(|it| it.time == time) => {
                Some((file.last.index, time))
            }
            _ => None,
        });
        let mut backups: Vec<(u64, i64)> = backups.collect();
        let recent = backups.iter().position(|(_, time)| now() - time <= KEPT_SECONDS);
        backups.drain(..recent.unwrap_or(backups.len().saturating_sub(1)));
        // The last piece stays, because it shows where the log goes on.
        let first_needed = backups.first().map_or(last.index, |(index, _)| last.index.min(*index));
        for file in files.iter().take_while(|file| file.last.index < first_needed) {
            self.target.remove(&self.timeline.path(file))?;
        }
        Ok(backups
            .into_iter()
            .find(|(index, _)| reach(files, *index) >= last.index)
            .map(|(_, time)| time))
    }
}

/// Returns the files that end with entry `from` or a later one, in that order.
pub fn list(target: &dyn Target, timeline: Timeline, from: u64) -> anyhow::Result<Vec<LogFile>> {
    let names = match target.names_after(&timeline.folder(), &LogFile::before(from)) {
        Err(error)
            if error
                .downcast_ref()
                .is_some_and(|it: &io::Error| it.kind() == io::ErrorKind::NotFound) =>
        {
            Vec::new()
        }
        names => names?,
    };
    let mut files: Vec<_> = names.iter().filter_map(|name| LogFile::parse(name)).collect();
    files.retain(|file| file.last.index >= from);
    files.sort_by_key(|file| file.last.index);
    Ok(files)
}

/// Returns the last entry that the pieces reach from `index` without a gap.
fn reach(files: &[LogFile], index: u64) -> u64 {
    files
        .iter()
        .fold(index, |index, file| if file.continues(index) { file.last.index } else { index })
}
