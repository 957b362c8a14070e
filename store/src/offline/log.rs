//! Reads an intact log, and the state that it leads to.

use std::ops::{ControlFlow, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

use crate::datadir::DataDir;
use crate::engine::MemoryEngine;
use crate::entry::Entry;
use crate::mvcc::{RevisionEvents, Store, StoreOptions};
use crate::snapshot::{Checksum, Snapshot};
use crate::wal::{Recovered, Wal, WalOptions};
use crate::{Fatal, LogId, boot};

use super::overlay::Overlay;

/// Number of bytes of entries that are read at a time.
const STEP_BYTES: usize = 4 << 20;

/// A log that was read completely and is intact.
pub struct Log {
    wal: Wal,
    pub recovered: Recovered,
}

impl Log {
    /// Returns `None` if there is no log.
    pub fn open(dir: &DataDir) -> Result<Option<Self>, Fatal> {
        Self::at(&dir.wal())
    }

    pub fn at(folder: &Path) -> Result<Option<Self>, Fatal> {
        if !folder.try_exists().map_err(|error| Fatal::io("open", folder, error))? {
            return Ok(None);
        }
        // Writes go to memory, so they cannot fail.
        let options = WalOptions { fsync: false, cache_bytes: 0, ..WalOptions::new(|_| {}) };
        let (wal, recovered) = Wal::open(Arc::new(Overlay::default()), folder, options)?;
        Ok((!recovered.created).then_some(Self { wal, recovered }))
    }

    /// Returns the newest snapshot file of `dir`, if this log does not reach it.
    pub fn snapshot_ahead(&self, dir: &DataDir) -> Result<Option<boot::SnapshotAhead>, Fatal> {
        boot::SnapshotAhead::find(&boot::StatePaths::of(dir), &self.wal, &self.recovered)
    }

    /// Returns the last entry that was purged.
    pub fn purged(&self) -> LogId {
        self.recovered.purged.unwrap_or_default()
    }

    pub fn last(&self) -> LogId {
        self.recovered.last.unwrap_or(self.purged())
    }

    /// Returns the term and index of an entry, if the log has it.
    pub fn id(&self, index: u64) -> Result<Option<LogId>, Fatal> {
        self.wal.log_id(index)
    }

    /// Reads the existing entries from `first` to `last`, until the visitor breaks.
    pub fn read<E: From<Fatal>>(
        &self,
        first: u64,
        last: u64,
        mut visit: impl FnMut(LogId, &[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let mut next = first.max(self.purged().index + 1);
        let end = last.min(self.last().index).saturating_add(1);
        while next < end {
            let entries = self.wal.read(next, end, STEP_BYTES);
            for (id, payload) in entries? {
                if visit(id, &payload)?.is_break() {
                    return Ok(());
                }
                next = id.index + 1;
            }
        }
        Ok(())
    }

    /// Applies the entries that follow the last one of the store, up to index `upto`.
    pub fn replay(&self, store: &Store, upto: u64) -> Result<(), Fatal> {
        self.read(store.applied().index + 1, upto, |id, payload| {
            apply(store, id, payload, &mut |_, _| {}).map(ControlFlow::Continue)
        })
    }

    /// Returns the last index that the log has recorded as committed.
    pub fn committed(&self) -> u64 {
        self.recovered.committed.map_or(0, |id| id.index)
    }
}

/// Takes each entry and its events as soon as it is applied, before a compaction can remove what it has replaced.
pub type Observer<'a> = &'a mut dyn FnMut(Entry, Option<&Arc<RevisionEvents>>);

pub(super) fn apply(
    store: &Store,
    id: LogId,
    payload: &[u8],
    observe: Observer<'_>,
) -> Result<(), Fatal> {
    let entry = Entry::decode(payload).map_err(|what| undecodable_entry(id, &what))?;
    let applied = store.apply(id, entry.input())?;
    observe(entry, applied.events.as_ref());
    compact_and_checkpoint(store)
}

/// Compacts and writes a checkpoint, as a member does. Otherwise all versions that were ever
/// written would stay in memory.
fn compact_and_checkpoint(store: &Store) -> Result<(), Fatal> {
    if !store.checkpoint_due() {
        return Ok(());
    }
    while store.compact(usize::MAX)? {}
    store.checkpoint()
}

/// The error does not count as damage, so nobody gives the entry up.
pub fn undecodable_entry(id: LogId, what: &str) -> Fatal {
    let why = format!(
        "entry {} of the log has a valid checksum, but cannot be decoded: {what}; if a newer kvd \
         wrote it, use a newer kvutl or kvd",
        id.index
    );
    Fatal::io("read", "the WAL", std::io::Error::other(why))
}

/// Returns the state that the member would start with: that of db/, or else of a snapshot file,
/// with the committed entries of the log applied.
pub fn state(dir: &DataDir, log: &Log) -> Result<Arc<Store>, Fatal> {
    let is_continued_by_log = |store: &Arc<Store>| store.applied().index >= log.purged().index;
    let engine = boot::open_engine_read_only(&dir.db(), StoreOptions::default()).ok().flatten();
    let store = match engine.filter(is_continued_by_log) {
        Some(store) => store,
        None => from_snapshot(dir, log, u64::MAX)?,
    };
    log.replay(&store, log.committed())?;
    if store.members().len() == 1 {
        // In a cluster of one, every entry in the log is committed.
        log.replay(&store, u64::MAX)?;
    }
    Ok(store)
}

/// Fails if a row that belongs to the state is damaged.
pub fn read_all_rows(store: &Arc<Store>) -> Result<(), Fatal> {
    store.snapshot_source().rows().try_for_each(|row| row.map(drop))
}

/// Returns the state of the newest intact snapshot file whose last entry has one of these indexes.
pub(super) fn newest_snapshot(
    dir: &DataDir,
    indexes: RangeInclusive<u64>,
) -> Result<Option<Arc<Store>>, Fatal> {
    let files = crate::snapshot::list(&dir.snap())?;
    for (_, path) in files.iter().filter(|(applied, _)| indexes.contains(&applied.index)) {
        match Snapshot::open(path, Checksum::Verify)
            .and_then(|file| boot::open_snapshot_read_only(file, StoreOptions::default()))
        {
            Err(Fatal::Damaged { .. }) => {}
            Err(error) if error.is_media_error() => {}
            store => return store.map(Some),
        }
    }
    Ok(None)
}

/// Returns the state before the first entry.
pub(super) fn empty_state() -> Result<Arc<Store>, Fatal> {
    Ok(Store::open(Arc::new(MemoryEngine::new()), StoreOptions::default())?)
}

/// Returns the state of the newest snapshot file that is intact, that the log continues, and that
/// does not go beyond index `upto`. Without such a file, returns an empty state if no entry was
/// purged from the log, and fails otherwise.
pub fn from_snapshot(dir: &DataDir, log: &Log, upto: u64) -> Result<Arc<Store>, Fatal> {
    if let Some(store) = newest_snapshot(dir, log.purged().index..=upto)? {
        return Ok(store);
    }
    if log.purged().index == 0 {
        return empty_state();
    }
    Err(Fatal::Damaged {
        path: dir.snap(),
        offset: 0,
        what: format!(
            "no intact snapshot reaches entry {}, where the log begins",
            log.purged().index
        ),
        remedy:
            "Remove this member from its cluster and add it again with its data directory moved aside; \
                 a cluster of one has to be restored from a backup"
                .into(),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use crate::disk::RealDisk;
    use crate::entry::COMMAND;
    use prost::Message;
    use proto::etcdserverpb::{CompactionRequest, PutRequest};
    use proto::internal::Command;
    use proto::internal::command::Op;

    use super::*;

    pub(crate) fn open_log(folder: &Path) -> Wal {
        let options = WalOptions { fsync: false, ..WalOptions::new(|_| {}) };
        Wal::open(Arc::new(RealDisk), folder, options).unwrap().0
    }

    pub(crate) fn append(wal: &Wal, id: LogId, op: Op) {
        let payload = [&[COMMAND][..], &Command::from(op).encode_to_vec()].concat();
        wal.append(vec![(id, payload.into())], Box::new(|_| {}));
    }

    /// The log has all versions that were ever written.
    #[test]
    fn applying_the_log_frees_compacted_versions() {
        const VALUE_BYTES: usize = 1 << 20;
        const PUTS: u64 = 64;
        let dir = tempfile::tempdir().unwrap();
        let wal = open_log(dir.path());
        for index in 1..=2 * PUTS {
            let op = match index % 2 {
                1 => Op::Put(PutRequest {
                    key: "k".into(),
                    value: vec![b'x'; VALUE_BYTES],
                    ..PutRequest::default()
                }),
                _ => Op::Compaction(CompactionRequest {
                    revision: index as i64 / 2 + 1,
                    physical: false,
                }),
            };
            append(&wal, LogId { term: 1, index }, op);
        }
        wal.close();
        let log = Log::at(dir.path()).unwrap().unwrap();
        let store = empty_state().unwrap();
        log.replay(&store, u64::MAX).unwrap();
        assert_eq!(store.revision(), PUTS as i64 + 1);
        let sizes = store.sizes();
        let bound = StoreOptions::default().recent_bytes_max + 4 * VALUE_BYTES;
        assert!(sizes.live_bytes + sizes.history_bytes < bound as u64, "{sizes:?}");
    }
}
