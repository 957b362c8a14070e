//! Reads what is left of a member whose log is damaged or missing.

use std::sync::Arc;

use crate::datadir::DataDir;
use crate::mvcc::{Store, StoreOptions};
use crate::wal::{self, ReadableRecord, SalvageReport};
use crate::{Fatal, LogId, boot};

use super::log;
use super::overlay::Overlay;
use crate::error::{describe_fatal, is_damage};

/// The newest state that can be read without the log.
pub struct BaseState {
    pub store: Arc<Store>,
    pub is_engine: bool,
}

impl BaseState {
    /// Returns the state of the engine or of a newer snapshot file, or else the empty one that every
    /// log begins with. Damaged files are skipped. `are_rows_intact` is true if the caller has read
    /// all rows of the engine without an error.
    ///
    /// # Errors
    /// If a file cannot be read for a cause outside of it, such as a missing permission.
    pub fn read(dir: &DataDir, are_rows_intact: bool) -> Result<Self, Fatal> {
        let engine = match open_engine(dir, are_rows_intact) {
            Err(fatal) if is_damage(&fatal) => None,
            opened => opened?,
        };
        let reached = engine.as_ref().map_or(0, |store| store.applied().index);
        Ok(match (log::newest_snapshot(dir, reached + 1..=u64::MAX)?, engine) {
            (Some(store), _) => Self { store, is_engine: false },
            (None, Some(store)) => Self { store, is_engine: true },
            (None, None) => Self { store: log::empty_state()?, is_engine: false },
        })
    }
}

/// Returns the state of the last checkpoint, if that is intact and readable entries follow it.
pub fn continued_checkpoint(dir: &DataDir) -> Option<Arc<Store>> {
    let store = open_engine(dir, false).ok()?.or_else(|| log::empty_state().ok())?;
    let report = read_log(dir, store.applied(), &mut |_| {}).ok()?;
    (report.last.index > store.applied().index).then_some(store)
}

/// Opens the engine, and verifies its rows unless they are known to be intact.
fn open_engine(dir: &DataDir, are_rows_intact: bool) -> Result<Option<Arc<Store>>, Fatal> {
    let engine = boot::open_engine_read_only(&dir.db(), StoreOptions::default())?;
    if !are_rows_intact {
        engine.iter().try_for_each(log::read_all_rows)?;
    }
    Ok(engine)
}

/// Passes on the readable records after the entry `base`.
pub fn read_log(
    dir: &DataDir,
    base: LogId,
    visit: &mut dyn FnMut(ReadableRecord<'_>),
) -> Result<SalvageReport, Fatal> {
    if let Err(error) = std::fs::metadata(dir.wal()) {
        let fatal = Fatal::io("open", dir.wal(), error);
        if !is_damage(&fatal) {
            return Err(fatal);
        }
        let damage = Some(fatal);
        return Ok(SalvageReport { last: base, committed: base, damage, ..Default::default() });
    }
    wal::read_damaged(&Overlay::default(), &dir.wal(), base, visit)
}

/// Applies the readable entries that follow the last one of the store, committed or not. Returns a
/// description of the damage if later entries are lost.
pub fn replay_readable(dir: &DataDir, store: &Store) -> Result<Option<String>, Fatal> {
    replay_observed(dir, store, &mut |_, _| {})
}

/// As [`replay_readable`], for a caller that needs the changes.
pub fn replay_observed(
    dir: &DataDir,
    store: &Store,
    observe: log::Observer<'_>,
) -> Result<Option<String>, Fatal> {
    let base = store.applied();
    // A later leader may have replaced an entry, so the first pass only finds the truncations.
    let mut truncations = Vec::new();
    let mut find_truncations = |record: ReadableRecord<'_>| {
        if let ReadableRecord::Truncate(last) = record {
            truncations.push(last);
        }
    };
    read_log(dir, base, &mut find_truncations)?;
    let (mut later_truncations, mut applied) = (&truncations[..], Ok(()));
    let mut apply = |record: ReadableRecord<'_>| match record {
        ReadableRecord::Truncate(_) => {
            later_truncations = later_truncations.get(1..).unwrap_or(&[])
        }
        ReadableRecord::Entry(id, payload) => {
            if applied.is_ok() && later_truncations.iter().all(|last| id.index <= *last) {
                applied = log::apply(store, id, payload, observe);
            }
        }
    };
    let report = read_log(dir, base, &mut apply)?;
    applied?;
    Ok(report.damage.as_ref().map(describe_fatal))
}

/// Passes on every entry that can be decoded, including those beyond damage. They cannot be applied,
/// because some in between are lost.
pub fn read_fragments(dir: &DataDir, visit: &mut dyn FnMut(LogId, &[u8])) {
    wal::read_fragments(&Overlay::default(), &dir.wal(), visit);
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::PutRequest;
    use proto::internal::command::Op;

    use super::log::tests::{append, open_log};
    use super::*;

    /// A link to itself stands for a missing permission, because root can read every file.
    #[test]
    fn files_that_cannot_be_opened_do_not_count_as_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path()).unwrap();
        let read = || read_log(&dir, LogId::default(), &mut |_| {});
        for path in [dir.db(), dir.wal()] {
            crate::disk::remove_all(&path).unwrap();
        }
        assert!(BaseState::read(&dir, false).is_ok_and(|base| !base.is_engine));
        assert!(read().is_ok_and(|report| report.damage.is_some()));
        for path in [dir.db(), dir.wal()] {
            std::os::unix::fs::symlink(&path, &path).unwrap();
        }
        assert!(matches!(BaseState::read(&dir, false), Err(Fatal::Io { .. })));
        assert!(matches!(read(), Err(Fatal::Io { .. })));
    }

    #[test]
    fn entries_that_a_later_leader_replaced_are_not_applied() {
        let folder = tempfile::tempdir().unwrap();
        let dir = DataDir::open(folder.path()).unwrap();
        let wal = open_log(&dir.wal());
        let put = |term, index, key: &str| {
            let put = PutRequest { key: key.into(), ..PutRequest::default() };
            append(&wal, LogId { term, index }, Op::Put(put));
        };
        put(1, 1, "kept");
        put(1, 2, "replaced");
        wal.truncate_after(1);
        put(2, 2, "kept");
        put(2, 3, "replaced");
        wal.truncate_after(2);
        put(3, 3, "kept");
        wal.close();
        let store = BaseState::read(&dir, false).unwrap().store;
        assert_eq!(replay_readable(&dir, &store).unwrap(), None);
        assert_eq!(store.applied(), LogId { term: 3, index: 3 });
        assert_eq!((store.revision(), store.sizes().keys), (4, 1));
    }
}
