//! The state in RAM behind one lock: the index, the newest rows, watermarks and small tables.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::internal;
use smallvec::SmallVec;

use super::alarms::Alarms;
use super::checkpoint::FrozenRecent;
use super::chunks::Chunks;
use super::compact::PendingCompactions;
use super::hash::{CompactionHash, HashKv};
use super::index::Index;
use super::leases::Leases;
use super::meta::{Counters, Member, Meta, Tables};
use super::recent::{ChangeEvent, RecentRows, RevisionEvents};
use super::slot::Record;
use crate::{LogId, Revision};

#[derive(Debug)]
pub(super) struct State {
    pub(super) index: Index,
    /// Rows above `engine_revision`.
    pub(super) recent: RecentRows,
    /// Rows that a checkpoint is writing: at or below `engine_revision`.
    pub(super) frozen: Option<Arc<FrozenRecent>>,
    /// Rows at or below this revision are in the engine, or in `frozen` until they are written to
    /// it.
    pub(super) engine_revision: i64,
    /// Changes of the command being applied, at `revision + 1`. Readers see them only once
    /// `revision` is raised.
    pub(super) pending: SmallVec<[ChangeEvent; 1]>,
    pub(super) applied: LogId,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) compaction_finished: i64,
    /// Compactions whose rows are not all removed yet, oldest first.
    pub(super) pending_compactions: PendingCompactions,
    /// Hashes of the newest compactions.
    pub(super) hashes: VecDeque<HashKv>,
    pub(super) membership: Option<(LogId, internal::Membership)>,
    pub(super) members: Vec<Member>,
    pub(super) tables: Tables,
    /// The alarms in `tables`, decoded.
    pub(super) alarms: Alarms,
    pub(super) leases: Leases,
    /// Size of the rows that are the live version of their key.
    pub(super) live_bytes: u64,
    /// Size of all other rows: old versions and tombstones.
    pub(super) history_bytes: u64,
    /// Dropped rows that the engine has or is about to get.
    pub(super) dropped: Chunks<Record>,
    /// Bytes of these rows in the value files, which have their keys too.
    pub(super) dropped_row_bytes: usize,
}

impl State {
    pub(super) fn new(meta: Meta) -> Self {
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
    pub(super) fn meta(&self) -> Meta {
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

    pub(super) fn counters(&self) -> Counters {
        let (live_bytes, keys) = (self.live_bytes, self.index.live());
        Counters { live_bytes, keys, leases: self.leases.len() as u64 }
    }

    /// The row at `at`, if it is in RAM.
    pub(super) fn row(&self, at: Revision) -> Option<&ChangeEvent> {
        if at.main > self.revision {
            self.pending.get(usize::try_from(at.sub).ok()?)
        } else if at.main > self.engine_revision {
            self.recent.row(at)
        } else {
            self.frozen.as_ref()?.rows.row(at)
        }
    }

    /// The changes of a revision, if they are in RAM.
    pub(super) fn events(&self, main: i64) -> Option<&Arc<RevisionEvents>> {
        self.recent.revision(main).or_else(|| self.frozen.as_ref()?.rows.revision(main))
    }

    /// The revisions in RAM from `main` on.
    pub(super) fn events_from(&self, main: i64) -> impl Iterator<Item = &Arc<RevisionEvents>> {
        let frozen = self.frozen.iter().flat_map(move |frozen| frozen.rows.from(main));
        frozen.chain(self.recent.from(main.max(self.recent.first())))
    }

    /// The newest revision whose rows are in the engine only.
    pub(super) fn revision_below_ram(&self) -> i64 {
        self.frozen.as_ref().map_or(self.engine_revision, |frozen| frozen.above)
    }

    /// Updates the sizes after a record was added to the index.
    pub(super) fn count_version(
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
    pub(super) fn drop_row(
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

    pub(super) fn take_dropped(&mut self) -> Chunks<Record> {
        self.dropped_row_bytes = 0;
        std::mem::take(&mut self.dropped)
    }

    /// RAM of the rows that wait for a checkpoint, without the largest revision of each checkpoint.
    pub(super) fn backlog_bytes(&self) -> usize {
        let frozen = self.frozen.as_ref().map_or(0, |frozen| frozen.rows.bytes_without_largest());
        self.recent.bytes_without_largest() + frozen
    }

    /// RAM that a checkpoint would free.
    pub(super) fn recent_bytes(&self) -> usize {
        self.recent.bytes() + self.dropped.len() * size_of::<Record>() + self.leases.changed_bytes()
    }
}
