//! The store: shared by the apply thread, the readers and the maintenance thread.

use std::sync::{MutexGuard, RwLockReadGuard};

use proto::{EncodedKeyValue, internal};

use super::Store;
use super::index::slot::Slot;
use super::persist::meta::Member;
use super::persist::rows::{self, missing_row_error};
use super::pins::Pin;
use super::state::{ApplyPosition, State};
use super::state_lock::StateWriteGuard;
use crate::engine::{Blocking, EngineStats, ValueRead};
use crate::{Fatal, LogId, Revision};

#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Maximum number of operations in a transaction. The store does not read it:
    /// [`check::txn`](super::check::txn) gets its limit from the caller.
    pub max_txn_ops: usize,
    /// RAM in bytes for rows that no checkpoint has written to the engine. A checkpoint is due when
    /// it is used up.
    pub recent_bytes_max: usize,
    /// Bytes that the engine may rewrite before it is maintained, which frees the memory it keeps
    /// for them. It needs more than twice as much memory. The limit grows with the engine.
    pub rewrite_bytes: usize,
    /// Number of records that a compaction removes while it holds the lock once, at least 1.
    pub compaction_batch: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            max_txn_ops: 128,
            recent_bytes_max: 16 << 20,
            rewrite_bytes: 8 << 20,
            compaction_batch: 1000,
        }
    }
}

/// Result of a bounded step of work.
#[derive(Debug)]
pub enum Step<T> {
    /// Another step is needed.
    More,
    Done(T),
}

impl<T> Step<T> {
    pub fn without_result(self) -> Step<()> {
        match self {
            Self::More => Step::More,
            Self::Done(_) => Step::Done(()),
        }
    }
}

/// Sizes of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Bytes of live keys and their values, and a constant for each.
    pub live_bytes: u64,
    /// The same for old versions and tombstones that no compaction has removed.
    pub history_bytes: u64,
    /// Number of live keys.
    pub keys: u64,
    /// RAM of rows that are not in the engine, including those that a checkpoint is writing.
    pub recent_bytes: u64,
}

impl Store {
    /// ID of the last log entry applied.
    pub fn applied(&self) -> LogId {
        self.state().applied
    }

    /// The newest membership applied, and the entry that held it.
    pub fn membership(&self) -> Option<(LogId, internal::Membership)> {
        self.state().membership.clone()
    }

    pub fn members(&self) -> Vec<Member> {
        self.state().members.clone()
    }

    /// The revision of the last change; 1 before the first.
    pub fn revision(&self) -> i64 {
        self.state().revision
    }

    /// The compaction watermark, below which no revision can be read; -1 before the first
    /// compaction.
    pub fn compacted(&self) -> i64 {
        self.state().compacted
    }

    pub fn sizes(&self) -> Sizes {
        let state = self.state();
        let frozen = state.frozen.as_ref().map_or(0, |frozen| frozen.rows.bytes());
        // Tools that raise the revision of a snapshot add a row with an empty key. It is not a key
        // of a client.
        let empty_keys = u64::from(state.index.find(b"").is_some_and(Slot::is_live));
        Sizes {
            live_bytes: state.live_bytes,
            history_bytes: state.history_bytes,
            keys: state.index.live() - empty_keys,
            recent_bytes: (state.recent_bytes() + frozen) as u64,
        }
    }

    /// RAM of the rows that wait for a checkpoint, without the largest revision, whose command could
    /// not be divided: writes need not wait because of a single one, such as the deletion of a
    /// million keys.
    pub fn backlog_bytes(&self) -> usize {
        self.state.backlog_bytes()
    }

    /// Statistics of the engine. Does not access the disk.
    pub fn engine_stats(&self) -> EngineStats {
        self.engine.stats()
    }

    /// See [`crate::engine::Engine::limit_merges`].
    pub fn limit_merges(&self, bytes_max: u64) {
        self.engine.limit_merges(bytes_max);
    }

    /// Must be called before dropping a store whose engine must not be used again; see
    /// [`crate::engine::Engine::abandon`].
    pub fn abandon(&self) {
        self.engine.abandon();
    }

    /// Bytes that count towards the quota: live keys, history, and leases, which nothing else would
    /// limit.
    pub fn used_bytes(&self) -> u64 {
        self.state.used_bytes()
    }

    /// Returns the row written at `at`. A row that is dropped but not removed yet may be returned.
    pub fn row(&self, at: Revision, blocking: Blocking) -> Result<RowRead, Fatal> {
        {
            let state = self.state();
            if let Some(row) = state.row(at) {
                return Ok(RowRead::Found(row.kv.clone()));
            }
            if at.main > state.engine_revision {
                return Ok(RowRead::Absent);
            }
        }
        match self.reader.get_values(&[at], blocking)? {
            ValueRead::Found(mut rows) => {
                let row = rows::decode_value_row(at, rows.pop().expect("one row was read"));
                Ok(RowRead::Found(row.kv))
            }
            ValueRead::Missing(_) if at.main > self.compacted() => Err(missing_row_error(at)),
            ValueRead::Missing(_) => Ok(RowRead::Absent),
            ValueRead::WouldBlock => Ok(RowRead::WouldBlock),
        }
    }

    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(crate) fn state_mut(&self) -> StateWriteGuard<'_> {
        self.state.write()
    }

    /// Excludes commands.
    pub(crate) fn between_commands(&self) -> MutexGuard<'_, ApplyPosition> {
        self.apply_position.lock().expect("a panic ends the process")
    }

    /// Keeps the rows that were live at `revision`, if no compaction above it has been applied.
    pub fn pin(&self, revision: i64) -> Pin {
        self.pins.pin(revision)
    }

    /// Reads a row from the engine.
    pub(crate) fn read(&self, at: Revision) -> Result<EncodedKeyValue, Fatal> {
        let row = rows::read_version(&*self.reader, at)?.ok_or_else(|| missing_row_error(at))?;
        Ok(row.kv)
    }

    /// Reads rows from the engine. `None` if that would wait for the disk and `blocking` forbids it.
    pub(crate) fn read_many(
        &self,
        revisions: &[Revision],
        blocking: Blocking,
    ) -> Result<Option<Vec<EncodedKeyValue>>, Fatal> {
        let rows = rows::read_versions(&*self.reader, revisions, blocking)?;
        Ok(rows.map(|rows| rows.map(|row| row.kv).collect()))
    }

    /// The live version of a key at the current revision, for the apply thread.
    pub(crate) fn live_version(&self, key: &[u8]) -> Result<Option<EncodedKeyValue>, Fatal> {
        let at = {
            let state = self.state();
            let Some(slot) = state.index.find(key).filter(|slot| slot.is_live()) else {
                return Ok(None);
            };
            let at = slot.newest.revision();
            if let Some(row) = state.row(at) {
                return Ok(Some(row.kv.clone()));
            }
            at
        };
        self.read(at).map(Some)
    }
}

/// Result of [`Store::row`].
#[derive(Debug)]
pub enum RowRead {
    Found(EncodedKeyValue),
    /// There never was such a row, or it was removed after a compaction.
    Absent,
    WouldBlock,
}
