//! Opens the files of a stopped member without changing them: all writes stay in memory.

pub(crate) mod overlay;
pub(crate) mod owner;
pub(crate) mod salvage;

use std::ops::{ControlFlow, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

use store::datadir::{DataDir, DataDirError};
use store::engine::MemoryEngine;
use store::entry::Entry;
use store::mvcc::{Store, StoreOptions};
use store::snapshot::{Checksum, Snapshot};
use store::wal::{Recovered, Wal, WalOptions};
use store::{Fatal, LogId, boot};

use crate::failure::{Exit, Failure, io_error_message};
use crate::member::overlay::Overlay;

/// Number of bytes of entries that are read at a time.
const STEP_BYTES: usize = 4 << 20;

/// Opens an existing data directory. Fails if a process uses it.
pub(crate) fn open(path: &Path) -> Result<DataDir, Failure> {
    require_data_dir(path)?;
    DataDir::open_existing(path).map_err(|error| Failure::of_dir(&error))
}

/// Like [`open`], for commands that change files in the directory.
pub(crate) fn open_to_write(path: &Path) -> Result<DataDir, Failure> {
    require_data_dir(path)?;
    DataDir::open(path).map_err(|error| Failure::of_dir(&error))
}

/// Fails if the directory is not a data directory of kvd: opening it could make it one.
fn require_data_dir(path: &Path) -> Result<(), Failure> {
    if let Err(error @ DataDirError::Etcd { .. }) = DataDir::read_identity(path) {
        return Err(Failure::new(Exit::Error, error.to_string()));
    }
    let version = DataDir::version_file(path);
    std::fs::metadata(path).and_then(|_| std::fs::metadata(&version)).map(drop).map_err(|error| {
        let why = io_error_message("open", &version, &error);
        Failure::new(
            Exit::Error,
            format!("{} is not a data directory of kvd: {why}", path.display()),
        )
    })
}

/// A log that was read completely and is intact.
pub(crate) struct Log {
    wal: Wal,
    pub(crate) recovered: Recovered,
}

impl Log {
    /// Returns `None` if there is no log.
    pub(crate) fn open(dir: &DataDir) -> Result<Option<Self>, Fatal> {
        Self::at(&dir.wal())
    }

    pub(crate) fn at(folder: &Path) -> Result<Option<Self>, Fatal> {
        if !folder.try_exists().map_err(|error| Fatal::io("open", folder, error))? {
            return Ok(None);
        }
        // Writes go to memory, so they cannot fail.
        let options = WalOptions { fsync: false, cache_bytes: 0, ..WalOptions::new(|_| {}) };
        let (wal, recovered) = Wal::open(Arc::new(Overlay::default()), folder, options)?;
        Ok((!recovered.created).then_some(Self { wal, recovered }))
    }

    /// Like [`Log::open`], for commands that only work with a log.
    pub(crate) fn expect(dir: &DataDir) -> Result<Self, Failure> {
        Self::open(dir).map_err(|fatal| Failure::of_files(&fatal))?.ok_or_else(|| {
            let message = format!(
                "{} contains no log, which every member has after its first start; restore the \
                 directory or the member",
                dir.wal().display()
            );
            Failure::new(Exit::Error, message)
        })
    }

    /// Returns the last entry that was purged.
    pub(crate) fn purged(&self) -> LogId {
        self.recovered.purged.unwrap_or_default()
    }

    pub(crate) fn last(&self) -> LogId {
        self.recovered.last.unwrap_or(self.purged())
    }

    /// Returns the term and index of an entry, if the log has it.
    pub(crate) fn id(&self, index: u64) -> Result<Option<LogId>, Fatal> {
        self.wal.log_id(index)
    }

    /// Reads the existing entries from `first` to `last`, until the visitor breaks.
    pub(crate) fn read(
        &self,
        first: u64,
        last: u64,
        mut visit: impl FnMut(LogId, &[u8]) -> Result<ControlFlow<()>, Failure>,
    ) -> Result<(), Failure> {
        let mut next = first.max(self.purged().index + 1);
        let end = last.min(self.last().index).saturating_add(1);
        while next < end {
            let entries = self.wal.read(next, end, STEP_BYTES);
            for (id, payload) in entries.map_err(|fatal| Failure::of_files(&fatal))? {
                if visit(id, &payload)?.is_break() {
                    return Ok(());
                }
                next = id.index + 1;
            }
        }
        Ok(())
    }

    /// Applies the entries that follow the last one of the store, up to index `upto`.
    pub(crate) fn replay(&self, store: &Store, upto: u64) -> Result<(), Failure> {
        self.read(store.applied().index + 1, upto, |id, payload| {
            apply(store, id, payload).map(ControlFlow::Continue)
        })
    }

    /// Returns the last index that the log has recorded as committed.
    pub(crate) fn committed(&self) -> u64 {
        self.recovered.committed.map_or(0, |id| id.index)
    }
}

fn apply(store: &Store, id: LogId, payload: &[u8]) -> Result<(), Failure> {
    let entry = Entry::decode(payload).map_err(|what| undecodable_entry(id, &what))?;
    let applied = store.apply(id, entry.input()).and_then(|_| compact_and_checkpoint(store));
    applied.map_err(|fatal| Failure::of_files(&fatal))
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

pub(crate) fn undecodable_entry(id: LogId, what: &str) -> Failure {
    let message = format!(
        "entry {} of the log has a valid checksum, but cannot be decoded: {what}; if a newer kvd \
         wrote it, use a newer kvutl",
        id.index
    );
    Failure::new(Exit::Error, message)
}

/// Returns the state that the member would start with: that of db/, or else of a snapshot file,
/// with the committed entries of the log applied.
pub(crate) fn state(dir: &DataDir, log: &Log) -> Result<Arc<Store>, Failure> {
    let is_continued_by_log = |store: &Arc<Store>| store.applied().index >= log.purged().index;
    let engine = boot::open_engine_read_only(&dir.db(), StoreOptions::default()).ok().flatten();
    let store = match engine.filter(is_continued_by_log) {
        Some(store) => store,
        None => from_snapshot(dir, log, u64::MAX).map_err(|fatal| Failure::of_files(&fatal))?,
    };
    log.replay(&store, log.committed())?;
    if store.members().len() == 1 {
        // In a cluster of one, every entry in the log is committed.
        log.replay(&store, u64::MAX)?;
    }
    Ok(store)
}

/// Fails if a row that belongs to the state is damaged.
pub(crate) fn read_all_rows(store: &Arc<Store>) -> Result<(), Fatal> {
    store.snapshot_source().rows().try_for_each(|row| row.map(drop))
}

/// Returns the state of the newest intact snapshot file whose last entry has one of these indexes.
pub(crate) fn newest_snapshot(
    dir: &DataDir,
    indexes: RangeInclusive<u64>,
) -> Result<Option<Arc<Store>>, Fatal> {
    let files = store::snapshot::list(&dir.snap())?;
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
fn empty_state() -> Result<Arc<Store>, Fatal> {
    Ok(Store::open(Arc::new(MemoryEngine::new()), StoreOptions::default())?)
}

/// Returns the state of the newest snapshot file that is intact, that the log continues, and that
/// does not go beyond index `upto`. Without such a file, returns an empty state if no entry was
/// purged from the log, and fails otherwise.
pub(crate) fn from_snapshot(dir: &DataDir, log: &Log, upto: u64) -> Result<Arc<Store>, Fatal> {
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
            "Remove this member from its cluster and add it again with an empty data directory; \
                 a cluster of one has to be restored from a backup"
                .into(),
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::{CompactionRequest, PutRequest};
    use proto::internal::Command;
    use proto::internal::command::Op;
    use store::disk::RealDisk;
    use store::entry::COMMAND;

    use super::*;

    pub(super) fn open_log(folder: &Path) -> Wal {
        let options = WalOptions { fsync: false, ..WalOptions::new(|_| {}) };
        Wal::open(Arc::new(RealDisk), folder, options).unwrap().0
    }

    pub(super) fn append(wal: &Wal, id: LogId, op: Op) {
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
