//! Checkpoints write what has changed since the last one from RAM to the engine.
//!
//! 1. Freeze: the newest rows and the current meta row are set aside. New rows go into an empty
//!    `RecentRows`.
//! 2. Rows that no compaction has dropped are written, then the meta row together with the leases,
//!    users and roles that changed. Then the engine is flushed.
//! 3. The frozen rows are released.
//! 4. Rows that compactions dropped before the freeze are removed from the engine. This comes last:
//!    until the meta row is durable, a restart begins from an older state, which needs these rows.
//!    The removal stops when the next checkpoint is due. What is left stays in the
//!    [`RemovalBacklog`].
//!
//! The engine keeps all that it rewrites in memory until it is maintained. So it is also maintained
//! during a checkpoint, each time that enough bytes have been rewritten. Maintenance takes a dozen
//! syncs, so a checkpoint ends without it if the next one will follow soon.
//!
//! If a checkpoint is interrupted at any point, the engine has the state of its meta row. It may
//! also have rows above that revision, which the next checkpoint removes, and rows that compactions
//! have dropped, which the next open skips.
//!
//! Commands are applied meanwhile and do not wait. Compactions wait with the removal of rows,
//! because the rows that are written must match the meta row.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use proto::mvccpb::event::EventType;

use super::backlog::RemovalBacklog;
use super::key_row::KeyRowRemoval;
use super::rows;
use super::version_batch::VersionBatch;
use crate::engine::{FragmentedFile, WriteBatch, value_key};
use crate::mutants::{Bug, injected};
use crate::mvcc::Store;
use crate::mvcc::auth::{self, Auth};
use crate::mvcc::index::slot::Record;
use crate::mvcc::recent::RecentRows;
use crate::mvcc::state::FrozenRecent;
use crate::mvcc::tables::leases;
use crate::{Fatal, LogId, Revision};

/// Rows removed in one call.
const REMOVE_ROWS: usize = 1024;
/// Dropped rows of this many times the bytes that may be in RAM make a checkpoint due, which frees
/// their disk space.
const DROPPED_ROWS_FACTOR: usize = 4;
/// Portions of the backlog that are removed even if the next checkpoint is due, so that the backlog
/// cannot grow without limit.
const PORTIONS_MIN: usize = 2;
/// The store is under load if this part of the RAM for rows fills during a checkpoint.
const LOAD_DIVISOR: usize = 16;

/// State of the thread that makes checkpoints.
#[derive(Debug)]
pub(crate) struct CheckpointState {
    /// The last log entry whose effects are in the engine.
    applied: LogId,
    backlog: RemovalBacklog,
    /// Users and roles as they were last written; `None` before that.
    auth: Option<Arc<Auth>>,
    auth_rows: u32,
    /// Approximate bytes that the engine has rewritten since its last maintenance.
    rewritten: u64,
    /// Number of times that the engine was maintained in this checkpoint.
    maintained: u32,
    /// The last checkpoint has ended without maintaining the engine.
    is_maintenance_delayed: bool,
    /// The engine has rows of a checkpoint that was interrupted before it wrote its meta row.
    has_interrupted_checkpoint: bool,
    /// Set by `retire`: this store must not write to the engine.
    retired: bool,
}

impl CheckpointState {
    pub(crate) fn new(
        applied: LogId,
        backlog: RemovalBacklog,
        auth: &auth::StoredAuth,
        has_interrupted_checkpoint: bool,
    ) -> Self {
        let (rewritten, maintained, retired) = Default::default();
        let auth_rows = auth.rows;
        let auth = (auth_rows > 0).then(|| auth.auth.clone());
        Self {
            applied,
            backlog,
            auth,
            auth_rows,
            rewritten,
            maintained,
            is_maintenance_delayed: false,
            has_interrupted_checkpoint,
            retired,
        }
    }
}

impl Store {
    /// True if the RAM for rows outside the engine is used up, or the engine could free much disk
    /// space, and no rows are frozen.
    pub fn checkpoint_due(&self) -> bool {
        let state = self.state();
        let bytes = state.recent_bytes() + state.dropped_row_bytes / DROPPED_ROWS_FACTOR;
        state.frozen.is_none() && bytes >= self.options.recent_bytes_max
    }

    /// True if compactions have dropped rows whose disk space the next checkpoint frees.
    pub fn has_dropped_rows(&self) -> bool {
        self.state().dropped_row_bytes > 0
    }

    /// The last log entry whose effects are in the engine. Waits for a checkpoint in progress.
    pub fn checkpointed(&self) -> LogId {
        self.checkpointing.lock().expect("a panic ends the process").applied
    }

    /// Frees some of the disk space that removed rows take. Returns false if there is none.
    pub fn free_unused_space(&self) -> Result<bool, Fatal> {
        let checkpointing = self.checkpointing.lock().expect("a panic ends the process");
        if checkpointing.retired || !self.engine.has_unused_space() {
            return Ok(false);
        }
        self.engine.maintain().map(|()| true)
    }

    /// Writes the current state to the engine. Called by one thread. Blocks until the disk has
    /// written everything.
    pub fn checkpoint(&self) -> Result<(), Fatal> {
        self.checkpoint_if(|_| true).map(|_| ())
    }

    /// Runs `change`, which changes the engine's files, while no checkpoint writes to them.
    pub fn without_checkpoint<T>(&self, change: impl FnOnce() -> T) -> T {
        let _guard = self.checkpointing.lock().expect("a panic ends the process");
        change()
    }

    /// Removes dropped rows from the engine until a checkpoint is due. Returns true if some are left.
    pub fn remove_dropped_rows(&self) -> Result<bool, Fatal> {
        self.change_engine(|checkpointing| {
            self.remove_dropped(checkpointing)?;
            self.engine.flush()?;
            Ok(!checkpointing.backlog.is_empty())
        })
    }

    /// See [`Engine::fragmented_files`](crate::engine::Engine::fragmented_files).
    pub fn fragmented_files(&self) -> Vec<FragmentedFile> {
        self.engine.fragmented_files()
    }

    /// Rewrites a value file without its removed rows. Checkpoints wait meanwhile.
    pub fn defragment_file(&self, file: FragmentedFile) -> Result<(), Fatal> {
        self.change_engine(|_| self.engine.rewrite_file(file))
    }

    /// Rewrites the engine's other files. Checkpoints wait meanwhile. After an error the engine is
    /// unchanged, unless the next checkpoint fails, too.
    pub fn defragment_keys(&self) -> Result<(), Fatal> {
        self.change_engine(|_| self.engine.rewrite_keys())
    }

    /// Makes a change that ends with a flush, unless the store is retired.
    fn change_engine<T: Default>(
        &self,
        change: impl FnOnce(&mut CheckpointState) -> Result<T, Fatal>,
    ) -> Result<T, Fatal> {
        let mut checkpointing = self.checkpointing.lock().expect("a panic ends the process");
        if checkpointing.retired {
            return Ok(T::default());
        }
        let result = change(&mut checkpointing);
        checkpointing.is_maintenance_delayed = true;
        result
    }

    /// Ends all writes to the engine, because another store is about to replace this one. Waits for
    /// a checkpoint in progress, and maintains the engine: one that is open would write when it is
    /// dropped.
    pub fn retire(&self) -> Result<(), Fatal> {
        let mut checkpointing = self.checkpointing.lock().expect("a panic ends the process");
        checkpointing.retired = true;
        self.maintain_if_delayed(&mut checkpointing)
    }

    /// Like [`Store::checkpoint`], but first asks `durable` whether the log is durable up to the
    /// last entry that the checkpoint would contain. If not, nothing is written, the result is
    /// false, and the next call tries again.
    pub fn checkpoint_if(&self, durable: impl FnOnce(LogId) -> bool) -> Result<bool, Fatal> {
        let mut checkpointing = self.checkpointing.lock().expect("a panic ends the process");
        if checkpointing.retired {
            return Ok(true);
        }
        let Some(frozen) = self.freeze(&checkpointing) else { return Ok(true) };
        if !durable(frozen.meta.applied) {
            return Ok(false);
        }
        if std::mem::take(&mut checkpointing.has_interrupted_checkpoint) {
            checkpointing.rewritten += self.remove_above(frozen.above)?;
        }
        self.write_rows(&frozen, &mut checkpointing)?;
        checkpointing.backlog.extend(frozen.dropped.iter().copied());
        let mut batch = WriteBatch::default();
        checkpointing.backlog.put_list(&mut batch);
        for (id, lease) in &frozen.leases {
            checkpointing.rewritten += leases::put_row(&mut batch, *id, *lease) as u64;
        }
        let surplus_auth_rows = put_auth(&mut batch, &frozen.auth, &mut checkpointing);
        frozen.meta.put_rows(&mut batch);
        self.engine.apply(batch)?;
        self.engine.flush()?;
        self.remove(
            leases::removed_lease_rows(&frozen.leases).chain(auth::surplus_rows(surplus_auth_rows)),
        )?;
        checkpointing.applied = frozen.meta.applied;
        let frozen_bytes = frozen.rows.bytes();
        let released = self.state_mut().frozen.take();
        drop((released, frozen));
        let removed = self.remove_dropped(&mut checkpointing)?;
        checkpointing.is_maintenance_delayed = true;
        // Only what writes nothing may be delayed: the disk can be full by then.
        let has_writes = self.engine.stats().dirty_bytes > 0 || self.engine.has_unused_space();
        if has_writes || !self.is_under_load() {
            self.maintain(&mut checkpointing)?;
        }
        let left = checkpointing.backlog.len();
        let maintained = std::mem::take(&mut checkpointing.maintained);
        tracing::debug!(frozen_bytes, removed, left, maintained, "checkpoint");
        Ok(true)
    }

    /// True if so many rows were written during a checkpoint that the next one will follow soon.
    fn is_under_load(&self) -> bool {
        self.state().recent.bytes() > self.options.recent_bytes_max / LOAD_DIVISOR
    }

    /// Maintains the engine, if the last checkpoint has left that to the next one. To be called when
    /// none has followed for a while.
    pub fn finish_checkpoints(&self) -> Result<(), Fatal> {
        self.maintain_if_delayed(&mut self.checkpointing.lock().expect("a panic ends the process"))
    }

    fn maintain_if_delayed(&self, checkpointing: &mut CheckpointState) -> Result<(), Fatal> {
        if checkpointing.is_maintenance_delayed { self.maintain(checkpointing) } else { Ok(()) }
    }

    fn maintain(&self, checkpointing: &mut CheckpointState) -> Result<(), Fatal> {
        (checkpointing.rewritten, checkpointing.is_maintenance_delayed) = (0, false);
        checkpointing.maintained += 1;
        self.engine.maintain()
    }

    /// Sets aside what is to be written. `None` if the engine has everything.
    fn freeze(&self, checkpointing: &CheckpointState) -> Option<Arc<FrozenRecent>> {
        let _between_commands = self.between_commands();
        let mut state = self.state_mut();
        if state.frozen.is_some() {
            return state.frozen.clone();
        }
        if state.applied == checkpointing.applied
            && state.dropped.is_empty()
            && checkpointing.backlog.is_empty()
        {
            return None;
        }
        assert!(state.pending.is_empty(), "commands are applied whole");
        let revision = state.revision;
        let next = RecentRows::new(revision + 1);
        let above = std::mem::replace(&mut state.engine_revision, revision);
        let frozen = Arc::new(FrozenRecent {
            rows: std::mem::replace(&mut state.recent, next),
            above,
            meta: state.meta(),
            leases: state.leases.take_changes(),
            auth: self.auth(),
            dropped: state.take_dropped(),
            _pin: self.pin(state.compacted),
        });
        state.frozen = Some(frozen.clone());
        Some(frozen)
    }

    /// Writes the frozen rows that no compaction has dropped.
    fn write_rows(
        &self,
        frozen: &FrozenRecent,
        checkpointing: &mut CheckpointState,
    ) -> Result<(), Fatal> {
        let mut batch = VersionBatch::default();
        for events in frozen.rows.all() {
            let has_all_rows = frozen.rows.has_all_rows(events);
            for (event, sub) in events.events.iter().zip(0..) {
                let at = Revision::new(events.main, sub);
                let is_kept = has_all_rows
                    || self.state().index.find(event.key()).is_some_and(|slot| slot.contains(at));
                if !is_kept || at.main % 100 == 0 && injected(Bug::LosesRowAtCheckpoint) {
                    continue;
                }
                checkpointing.backlog.add_stored_row(match event.kind {
                    EventType::Delete => batch.put(at, true, &rows::tombstone_row(&event.kv)),
                    EventType::Put => batch.put(at, false, &event.kv),
                });
                if batch.is_full() {
                    self.write_batch(batch.take(), checkpointing)?;
                }
            }
        }
        let rest = batch.take();
        if rest.is_empty() { Ok(()) } else { self.write_batch(rest, checkpointing) }
    }

    fn write_batch(
        &self,
        batch: WriteBatch,
        checkpointing: &mut CheckpointState,
    ) -> Result<(), Fatal> {
        let rewritten = batch.bytes_without_values() as u64;
        let bound = checkpointing.backlog.portion_bytes(self.options.rewrite_bytes as u64);
        if checkpointing.rewritten > 0 && checkpointing.rewritten + rewritten > bound {
            self.maintain(checkpointing)?;
        }
        checkpointing.rewritten += rewritten;
        self.engine.apply(batch)
    }

    /// Removes rows of the backlog from the engine. Returns how many.
    fn remove_dropped(&self, checkpointing: &mut CheckpointState) -> Result<usize, Fatal> {
        let (mut portions, mut removed) = (0, 0);
        while !checkpointing.backlog.is_empty()
            && (portions < PORTIONS_MIN || !self.checkpoint_due())
        {
            let bound = checkpointing.backlog.portion_bytes(self.options.rewrite_bytes as u64);
            let portion = checkpointing.backlog.portion(bound);
            if checkpointing.rewritten > 0 && checkpointing.rewritten + portion.bytes > bound {
                self.maintain(checkpointing)?;
            }
            checkpointing.rewritten += portion.bytes;
            portions += 1;
            removed += portion.records.len();
            self.remove_versions(&portion.records)?;
        }
        if checkpointing.backlog.is_empty() {
            self.engine.delete_many(&checkpointing.backlog.take_list())?;
        }
        Ok(removed)
    }

    /// A version exists as long as a key row has it, so the key rows are changed last.
    fn remove_versions(&self, mut records: &[Record]) -> Result<(), Fatal> {
        self.remove(records.iter().map(|it| Bytes::copy_from_slice(&value_key(it.revision()))))?;
        while !records.is_empty() {
            let removal = KeyRowRemoval::of_first(&*self.reader, &mut records)?;
            self.remove(removal.rests_of_keys.into_iter())?;
            if !removal.shortened.is_empty() {
                self.engine.apply(removal.shortened)?;
            }
            self.remove(removal.emptied.into_iter())?;
        }
        Ok(())
    }

    /// Removes the rows above a revision, which the next meta row would make valid. Returns the
    /// approximate bytes that this rewrites.
    fn remove_above(&self, revision: i64) -> Result<u64, Fatal> {
        let mut bytes = 0;
        for kind in rows::REVISION_ROWS {
            let (start, end) = (rows::row_key(kind, Revision::new(revision + 1, 0)), [kind + 1]);
            loop {
                let mut keys = Vec::new();
                rows::scan(&*self.reader, (&start, &end), |key, row| {
                    bytes += (key.len() + row.len()) as u64;
                    keys.push(Bytes::copy_from_slice(key));
                    match keys.len() < REMOVE_ROWS {
                        true => Ok(ControlFlow::Continue(())),
                        false => Ok(ControlFlow::Break(())),
                    }
                })?;
                if keys.is_empty() {
                    break;
                }
                self.engine.delete_many(&keys)?;
            }
        }
        Ok(bytes)
    }

    fn remove(&self, mut keys: impl Iterator<Item = Bytes>) -> Result<(), Fatal> {
        loop {
            let chunk: Vec<Bytes> = keys.by_ref().take(REMOVE_ROWS).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            self.engine.delete_many(&chunk)?;
        }
    }
}

/// Adds users and roles if they have changed. Returns the numbers of their rows that are not needed
/// after this.
fn put_auth(
    batch: &mut WriteBatch,
    auth: &Arc<Auth>,
    checkpointing: &mut CheckpointState,
) -> Range<u32> {
    let is_written = checkpointing.auth.as_ref().is_some_and(|written| Arc::ptr_eq(written, auth));
    let is_unused =
        checkpointing.auth.is_none() && checkpointing.auth_rows == 0 && **auth == Auth::default();
    if is_written || is_unused {
        return 0..0;
    }
    let (rows, bytes) = auth::put_rows(batch, auth);
    checkpointing.rewritten += bytes as u64;
    checkpointing.auth = Some(auth.clone());
    let before = std::mem::replace(&mut checkpointing.auth_rows, rows);
    rows..before.max(rows)
}
