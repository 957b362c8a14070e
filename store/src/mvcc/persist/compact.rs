//! Compaction. Applying the command raises the watermark. The rows that this makes unreadable are
//! removed afterwards, in short steps, and only while no reader has pinned an older revision.

use super::compactions::{CompactionJob, HASHES_KEPT};
use crate::Fatal;
use crate::mvcc::Store;
use crate::mvcc::read::hash::{HashWork, PresentKeys};
use crate::mvcc::store::Step;

/// The compaction in progress.
pub(crate) struct RunningCompaction {
    job: CompactionJob,
    stage: Stage,
}

enum Stage {
    Hash(HashWork),
    /// Removes records, from this key on.
    Remove(Vec<u8>),
}

impl Store {
    /// Revision of the newest compaction whose rows are all removed; -1 before the first.
    pub fn compaction_finished(&self) -> i64 {
        self.state().compaction_finished
    }

    /// Continues the oldest pending compaction, by one step at least. Returns false if there is none, or if
    /// it must wait, as in [`Store::compact_step`]. Returns true when it is complete, or when
    /// `recent_bytes_max` bytes of rows wait for a checkpoint, which should come before the next call.
    pub fn compact(&self, recent_bytes_max: usize) -> Result<bool, Fatal> {
        let finished = self.compaction_finished();
        while self.compact_step()? {
            let is_complete = self.compaction_finished() != finished;
            if is_complete || self.sizes().recent_bytes >= recent_bytes_max as u64 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Does a bounded step of the pending compaction. Returns true if the next step can follow at
    /// once, and false if there is nothing to do, or if the removal must wait for a reader or a
    /// checkpoint.
    pub fn compact_step(&self) -> Result<bool, Fatal> {
        let mut compacting = self.compacting.lock().expect("a panic ends the process");
        let Some(running) = &mut *compacting else {
            let Some(job) = self.state().pending_compactions.0.front().copied() else {
                return Ok(false);
            };
            let stage = match job.hashed {
                true => Stage::Hash(HashWork::new(
                    job.target,
                    job.previous,
                    PresentKeys::LiveOrJustDeleted,
                )),
                false => Stage::Remove(Vec::new()),
            };
            *compacting = Some(RunningCompaction { job, stage });
            return Ok(true);
        };
        let target = running.job.target;
        match &mut running.stage {
            Stage::Hash(work) => {
                if let Step::Done(hash) = work.step(self)? {
                    let mut state = self.state_mut();
                    state.hashes.push_back(hash);
                    if state.hashes.len() > HASHES_KEPT {
                        state.hashes.pop_front();
                    }
                    running.stage = Stage::Remove(Vec::new());
                }
            }
            Stage::Remove(from) => match self.remove_slice(from, target) {
                SliceOutcome::Waiting => return Ok(false),
                SliceOutcome::More(next) => *from = next,
                SliceOutcome::Last => *compacting = None,
            },
        }
        Ok(true)
    }

    /// Takes the hashes of the pending compactions, unless a removal must wait as in
    /// [`Store::compact_step`]. A snapshot file does not have the rows that are needed to take them later.
    /// Compactions that are applied meanwhile are left out, because they may come faster than their hashes.
    pub fn take_compaction_hashes(&self) -> Result<(), Fatal> {
        let compacted = self.compacted();
        let has_unhashed = || {
            let state = self.state();
            state.pending_compactions.unhashed(&state.hashes).any(|it| it.revision <= compacted)
        };
        while has_unhashed() && self.compact_step()? {}
        Ok(())
    }

    fn remove_slice(&self, from: &[u8], target: i64) -> SliceOutcome {
        // Dropped after the lock is released: freeing the memory takes longer than the removal from
        // the index.
        let mut freed = Vec::new();
        let mut state = self.state_mut();
        // The rows that a checkpoint writes must match its meta row. If a tombstone were dropped
        // meanwhile, it would not reach the engine, and after a restart an older version of the key
        // could be live again.
        if state.frozen.is_some() || self.pins.any_below(target) {
            return SliceOutcome::Waiting;
        }
        let mut dropped = Vec::new();
        let next =
            state.index.trim(from, target, self.options.compaction_batch, |key_bytes, record| {
                dropped.push((key_bytes, record));
            });
        for (key_bytes, record) in dropped {
            freed.extend(state.drop_row(key_bytes, record));
        }
        let outcome = match next {
            Some(next) => SliceOutcome::More(next),
            None => {
                state.compaction_finished = target;
                state.pending_compactions.0.pop_front();
                SliceOutcome::Last
            }
        };
        drop(state);
        drop(freed);
        self.state.yield_to_waiting();
        outcome
    }
}

enum SliceOutcome {
    Waiting,
    /// The next slice begins at this key.
    More(Vec<u8>),
    Last,
}
