//! One round in which a member copies its new log entries to its target. Runs on a thread that may wait for
//! disks and servers.

use anyhow::Context;
use store::LogId;
use store::wal::Wal;

use super::comparison::{divergence, latest_time};
use super::pieces::{self, Kind, LogFile, PIECE_BYTES, PieceEnd, Timeline};
use crate::config::Recipients;
use crate::ops::backup::catalog::Catalog;
use crate::ops::backup::content;
use crate::ops::backup::listing::Listing;
use crate::ops::backup::targets::Target;
use crate::replica::records::now;

#[derive(Clone, Copy)]
pub enum Outcome {
    /// The log in the target goes on from a backup up to this entry.
    Shipped(LogId),
    /// The target has no backup of this timeline.
    NoBackup,
    /// This member's log begins after the end of that in the target, or a piece there is lost.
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
    /// The revision at `applied`, or 0.
    pub revision: i64,
}

impl Shipment {
    /// `known` is what the last round has left in the target. Returns what this one leaves.
    pub fn run(&self, known: Option<Listing>) -> anyhow::Result<(Outcome, Listing)> {
        let shipped_before = known.as_ref().map(|it| it.last_shipped(self.timeline));
        let mut listing = match known {
            Some(known) => known.refresh(&*self.target, self.timeline)?,
            None => Listing::read(&*self.target, Some(self.timeline))?,
        };
        let shipped = listing.last_shipped(self.timeline);
        let catalog = Catalog::new(&listing, now());
        let Some(last) = self.continued_entry(&catalog, shipped) else {
            let has_backup = catalog.of(self.timeline).next().is_some();
            return Ok((if has_backup { Outcome::Broken } else { Outcome::NoBackup }, listing));
        };
        // While a snapshot is installed, the log may still have entries that were never committed.
        let can_read = last.index <= self.applied.index && self.has_entry(self.applied)?;
        if can_read && !self.has_entry(last)? {
            return Ok((Outcome::Diverged, listing));
        }
        // Members may share a target. The one that writes goes on, and the others take over if it stops.
        let is_shipped_by_another = shipped_before.is_some_and(|before| before < shipped);
        if !can_read || is_shipped_by_another {
            return Ok((Outcome::Shipped(last), listing));
        }
        let log = listing.log(self.timeline);
        let continued = &log[..log.partition_point(|file| file.last.index <= last.index)];
        if last != self.applied && divergence(continued, &self.wal, self.applied).is_some() {
            return Ok((Outcome::Diverged, listing));
        }
        listing.add(self.write_after(last)?.into_iter().map(|file| (self.timeline, file)));
        Ok((Outcome::Shipped(self.applied), listing))
    }

    fn has_entry(&self, id: LogId) -> anyhow::Result<bool> {
        Ok(self.wal.log_id(id.index)? == Some(id))
    }

    /// Returns the end of the range with the last piece, or else of the first later one, if the own log
    /// goes on from there.
    fn continued_entry(&self, catalog: &Catalog, shipped: u64) -> Option<LogId> {
        let purged = self.wal.purged().map_or(0, |id| id.index);
        catalog.of(self.timeline).find_map(|range| {
            let (_, end) = range.end?;
            let is_backup = range.backups.last()?.index == end.index;
            // A piece must end after the last purged entry: a repair by kvd 1.2 or earlier begins the log
            // there, and keeps the timeline although it has changed the state.
            let is_in_log = end.index > purged || is_backup && end.index == purged;
            (is_in_log && end.index >= shipped).then_some(end)
        })
    }

    /// Writes the entries up to the applied one. Returns the new pieces.
    fn write_after(&self, mut last: LogId) -> anyhow::Result<Vec<LogFile>> {
        let mut written = Vec::new();
        while last.index < self.applied.index {
            let (first, is_encrypted) = (last.index + 1, self.recipients.is_some());
            let entries = self.wal.read(first, self.applied.index + 1, PIECE_BYTES)?;
            last = entries.last().context("the log ends before the applied entries")?.0;
            let revision = if last == self.applied { self.revision } else { 0 };
            let end = Some(PieceEnd { time: latest_time(&entries), revision });
            let content = content::encrypted(
                pieces::encode(self.timeline, entries),
                self.recipients.as_ref(),
            )?;
            let file = LogFile { last, kind: Kind::Piece { first, is_encrypted, end } };
            self.target.create_folder(&self.timeline.folder_of(&file))?;
            self.target.put(&self.timeline.path(&file), self.member_id, &content)?;
            written.push(file);
        }
        Ok(written)
    }
}
