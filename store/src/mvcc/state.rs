//! The state in RAM behind one lock: the index, the newest rows, watermarks and small tables.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::internal;
use smallvec::SmallVec;

use super::auth::Auth;
use super::chunks::Chunks;
use super::index::Index;
use super::index::slot::Record;
use super::persist::compactions::{CompactionHash, HashKv, PendingCompactions};
use super::persist::meta::{Counters, Member, Meta, Tables};
use super::pins::Pin;
use super::recent::{ChangeEvent, RecentRows, RevisionEvents};
use super::tables::alarm_table::Alarms;
use super::tables::leases::{self, Leases};
use crate::{LogId, Revision};

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) index: Index,
    /// Rows above `engine_revision`.
    pub(crate) recent: RecentRows,
    /// Rows that a checkpoint is writing: at or below `engine_revision`.
    pub(crate) frozen: Option<Arc<FrozenRecent>>,
    /// Rows at or below this revision are in the engine, or in `frozen` until they are written to
    /// it.
    pub(crate) engine_revision: i64,
    /// Changes of the command being applied, at `revision + 1`. Readers see them only once
    /// `revision` is raised.
    pub(crate) pending: SmallVec<[ChangeEvent; 1]>,
    pub(crate) applied: LogId,
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) compaction_finished: i64,
    /// Compactions whose rows are not all removed yet, oldest first.
    pub(crate) pending_compactions: PendingCompactions,
    /// Hashes of the newest compactions.
    pub(crate) hashes: VecDeque<HashKv>,
    pub(crate) membership: Option<(LogId, internal::Membership)>,
    pub(crate) members: Vec<Member>,
    pub(crate) tables: Tables,
    /// The alarms in `tables`, decoded.
    pub(crate) alarms: Alarms,
    pub(crate) leases: Leases,
    /// Size of the rows that are the live version of their key.
    pub(crate) live_bytes: u64,
    /// Size of all other rows: old versions and tombstones.
    pub(crate) history_bytes: u64,
    /// Dropped rows that the engine has or is about to get.
    pub(crate) dropped: Chunks<Record>,
    /// Bytes of these rows in the value files, which have their keys too.
    pub(crate) dropped_row_bytes: usize,
}

impl State {
    pub(crate) fn new(meta: Meta) -> Self {
        Self {
            index: Index::new(),
            recent: RecentRows::new(meta.revision + 1),
            frozen: None,
            engine_revision: meta.revision,
            pending: SmallVec::new(),
            applied: meta.applied,
            revision: meta.revision,
            compacted: meta.compacted,
            compaction_finished: meta.finished,
            pending_compactions: PendingCompactions::resumed(
                meta.finished,
                meta.compacted,
                &meta.hashes,
            ),
            hashes: meta.hashes.iter().filter_map(CompactionHash::taken).collect(),
            membership: meta.membership,
            members: meta.members,
            alarms: Alarms::of(&meta.tables),
            tables: meta.tables,
            leases: Leases::default(),
            live_bytes: 0,
            history_bytes: 0,
            dropped: Chunks::default(),
            dropped_row_bytes: 0,
        }
    }

    /// The state without index, rows and leases. The counters are only right between two commands.
    pub(crate) fn meta(&self) -> Meta {
        Meta {
            applied: self.applied,
            membership: self.membership.clone(),
            members: self.members.clone(),
            revision: self.revision,
            compacted: self.compacted,
            finished: self.compaction_finished,
            hashes: self
                .hashes
                .iter()
                .map(CompactionHash::from)
                .chain(self.pending_compactions.unhashed(&self.hashes))
                .collect(),
            tables: self.tables.clone(),
            counters: Some(self.counters()),
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        let (live_bytes, keys) = (self.live_bytes, self.index.live());
        Counters { live_bytes, keys, leases: self.leases.len() as u64 }
    }

    /// The row at `at`, if it is in RAM.
    pub(crate) fn row(&self, at: Revision) -> Option<&ChangeEvent> {
        if at.main > self.revision {
            self.pending.get(usize::try_from(at.sub).ok()?)
        } else if at.main > self.engine_revision {
            self.recent.row(at)
        } else {
            self.frozen.as_ref()?.rows.row(at)
        }
    }

    /// The changes of a revision, if they are in RAM.
    pub(crate) fn events(&self, main: i64) -> Option<&Arc<RevisionEvents>> {
        self.recent.revision(main).or_else(|| self.frozen.as_ref()?.rows.revision(main))
    }

    /// The revisions in RAM from `main` on.
    pub(crate) fn events_from(&self, main: i64) -> impl Iterator<Item = &Arc<RevisionEvents>> {
        let frozen = self.frozen.iter().flat_map(move |frozen| frozen.rows.from(main));
        frozen.chain(self.recent.from(main.max(self.recent.first())))
    }

    /// The newest revision whose rows are in the engine only.
    pub(crate) fn revision_below_ram(&self) -> i64 {
        self.frozen.as_ref().map_or(self.engine_revision, |frozen| frozen.above)
    }

    /// Updates the sizes after a record was added to the index.
    pub(crate) fn count_version(
        &mut self,
        key_bytes: usize,
        record: Record,
        superseded: Option<Record>,
    ) {
        if let Some(superseded) = superseded.filter(|record| !record.is_tombstone()) {
            self.live_bytes -= superseded.bytes(key_bytes);
            self.history_bytes += superseded.bytes(key_bytes);
        }
        match record.is_tombstone() {
            true => self.history_bytes += record.bytes(key_bytes),
            false => self.live_bytes += record.bytes(key_bytes),
        }
    }

    /// Updates the sizes after a record was removed from the index. The caller must drop the
    /// returned events after it has released the lock.
    pub(crate) fn drop_row(
        &mut self,
        key_bytes: usize,
        record: Record,
    ) -> Option<Arc<RevisionEvents>> {
        self.history_bytes -= record.bytes(key_bytes);
        if record.main > self.engine_revision {
            return self.recent.drop_row(record.main);
        }
        self.dropped.push(record);
        self.dropped_row_bytes += record.bytes(key_bytes) as usize;
        None
    }

    pub(crate) fn take_dropped(&mut self) -> Chunks<Record> {
        self.dropped_row_bytes = 0;
        std::mem::take(&mut self.dropped)
    }

    /// RAM of the rows that wait for a checkpoint, without the largest revision of each checkpoint.
    pub(crate) fn backlog_bytes(&self) -> usize {
        let frozen = self.frozen.as_ref().map_or(0, |frozen| frozen.rows.bytes_without_largest());
        self.recent.bytes_without_largest() + frozen
    }

    /// RAM that a checkpoint would free.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.recent.bytes() + self.dropped.len() * size_of::<Record>() + self.leases.changed_bytes()
    }
}

/// The rows and the state that a checkpoint is writing. Readers still find the rows here.
#[derive(Debug)]
pub(crate) struct FrozenRecent {
    pub(crate) rows: RecentRows,
    /// The rows are above this revision.
    pub(crate) above: i64,
    pub(crate) meta: Meta,
    pub(crate) leases: leases::LeaseChanges,
    pub(crate) auth: Arc<Auth>,
    pub(crate) dropped: Chunks<Record>,
    pub(crate) _pin: Pin,
}

/// Position of the apply thread.
#[derive(Debug)]
pub(crate) struct ApplyPosition {
    pub(crate) applied: LogId,
    pub(crate) revision: i64,
}
