//! Checks the files of an open log for damage that the next start would stumble over.
//!
//! A damaged segment cannot be rewritten, because its entries may exist nowhere else on this member. It is
//! retired instead: the log moves on to the next segment, and the caller purges it once a snapshot covers
//! [`Wal::damaged_upto`].

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::record::Record;
use super::recover::open_segment;
use super::scan::Scan;
use super::sector::file_offset;
use super::segment::Segment;
use super::shared::WriteOp;
use super::{Wal, damaged};
use crate::Fatal;
use crate::error::is_damage;

/// Bytes read at a time.
const CHUNK: usize = 256 << 10;

impl Wal {
    /// Blocks until a read meets damage, so that a scrub is due at once, or else for `timeout`.
    pub fn wait_for_damage(&self, timeout: Duration) {
        let condvar = &self.inner.shared.damage_read;
        let waited = condvar.wait_timeout_while(self.lock(), timeout, |it| !it.has_read_damage);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.has_read_damage = false;
    }

    /// Reads every segment from the disk, and returns the damage that it finds. Writes nothing. `pace` is
    /// called with the number of bytes read since its last call, and may sleep.
    ///
    /// # Errors
    /// If a file cannot be read for a reason other than damage.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64)) -> Result<Vec<Fatal>, Fatal> {
        let sequences: Vec<u32> = self.lock().segments.iter().map(|it| it.sequence()).collect();
        let mut found = Vec::new();
        for sequence in sequences {
            // It may have been purged meanwhile.
            let Some((segment, end)) = self.kept_segment(sequence) else { continue };
            match self.verify(&segment, end, pace) {
                Ok(()) => {}
                Err(_) if self.kept_segment(sequence).is_none() => {}
                Err(damage) if is_damage(&damage) => {
                    segment.mark_damaged();
                    found.push(damage);
                }
                Err(other) => return Err(other),
            }
        }
        Ok(found)
    }

    /// Works towards a log without the segments in which a scrub has found damage, and returns true once
    /// their files are gone. To be called until then. It may block on the disk.
    pub fn retire_damaged(&self) -> bool {
        let is_current_damaged = self.lock().segments.back().is_some_and(|it| it.is_damaged());
        if is_current_damaged {
            self.retry_spare();
            // Without a next segment, the attempt to continue there would end the log.
            if self.wait_spare() {
                let state = self.lock();
                if state.accepts() {
                    self.enqueue(state, WriteOp::LeaveDamaged);
                }
            }
            return false;
        }

        let is_purged = !self.lock().segments.iter().any(|segment| segment.is_damaged());
        if is_purged {
            self.inner.shared.pool.wait_idle();
        }
        is_purged
    }

    /// Returns the index up to which the log must be purged to drop all closed segments that are damaged.
    pub fn damaged_upto(&self) -> Option<u64> {
        let state = self.lock();
        let closed = || state.segments.range(..state.segments.len().saturating_sub(1));
        let last_damaged = closed().rposition(|segment| segment.is_damaged())?;
        closed().take(last_damaged + 1).map(|segment| segment.index_max()).max()
    }

    /// Returns a segment of the log, with the end of its durable records if it is not closed.
    fn kept_segment(&self, sequence: u32) -> Option<(Arc<Segment>, Option<u32>)> {
        let state = self.lock();
        let segment = state.segments.iter().find(|segment| segment.sequence() == sequence)?;
        let is_current = state.segments.back().is_some_and(|last| Arc::ptr_eq(last, segment));
        Some((Arc::clone(segment), is_current.then_some(state.position)))
    }

    fn verify(
        &self,
        segment: &Segment,
        end: Option<u32>,
        pace: &mut dyn FnMut(u64),
    ) -> Result<(), Fatal> {
        // By its name, as a start opens it: the open file would hide that it was removed or replaced.
        let shared = &self.inner.shared;
        let disk = shared.pool.disk();
        let path = &segment.path;
        disk.drop_cached_pages(path).map_err(|error| Fatal::io("open", path, error))?;
        let stored = Arc::new(open_segment(disk, segment.sequence(), path, Some(self.id()))?);

        let mut scan = Scan::new(Arc::clone(&stored), 0, CHUNK);
        let outcome = read_records(&mut scan, end, pace);
        if !matches!(outcome, Err(Fatal::Damaged { .. })) || end.is_none() {
            return outcome;
        }

        // The writer thread may have been rewriting the last sector. Real damage fails again at once.
        let _rewriting = shared.rewriting.lock().unwrap_or_else(PoisonError::into_inner);
        read_records(&mut Scan::new(stored, scan.offset(), CHUNK), end, &mut |_| {})
    }
}

/// Reads up to the offset `end`, or else up to the record that closes the segment.
fn read_records(scan: &mut Scan, end: Option<u32>, pace: &mut dyn FnMut(u64)) -> Result<(), Fatal> {
    let mut paced = scan.end();
    while end.is_none_or(|end| scan.offset() < end) {
        match scan.next()? {
            Some((decoded, _)) if decoded.record == Record::Seal => break,
            Some(_) => {}
            None => {
                let what = "a sector that was synced is corrupt or missing";
                return Err(damaged(&scan.segment.path, file_offset(scan.end()), what));
            }
        }
        if scan.end() > paced {
            pace((scan.end() - paced).into());
            paced = scan.end();
        }
    }
    Ok(())
}
