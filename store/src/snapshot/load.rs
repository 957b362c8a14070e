//! Fills an engine from a snapshot file or a store, and makes a store the source of a snapshot
//! file.
//!
//! A snapshot file can also be an engine itself ([`mount`]): a store can be opened on the file,
//! without a copy. The rows that a checkpoint would have written are computed from the file at each
//! read. Small tables and all later writes are in memory.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::{Change, Snapshot, Source, State, buckets};
use crate::engine::{Engine, LayeredEngine, Reader, Visit};
use crate::mvcc::{self, Auth, Loader, Meta, SnapshotSource};
use crate::{Fatal, Revision};

/// Fills an empty engine with the contents of a snapshot.
///
/// # Errors
/// If the file is damaged, has contents that no etcd would write, or the engine fails.
pub fn load(snapshot: &Snapshot, engine: &Arc<dyn Engine>) -> Result<(), Fatal> {
    let mut loader = Loader::new(engine.clone());
    let mut changes = snapshot.changes()?;
    let mut last = 1;
    while let Some(change) = changes.next()? {
        let value = Bytes::copy_from_slice(change.value);
        last = change.revision.main;
        loader.row(change.revision, change.tombstone, value)?;
    }
    finish(snapshot, loader, last)
}

/// Adds everything but the history of the keys. `last` is the last revision of that history.
fn finish(snapshot: &Snapshot, mut loader: Loader, last: i64) -> Result<(), Fatal> {
    let mut meta = meta_of(snapshot.state(), last)
        .ok_or_else(|| snapshot.damaged("a row of the bucket members is malformed"))?;
    if meta.revision == i64::MAX {
        return Err(snapshot.damaged("there is no revision after its last one"));
    }
    let auth = Auth::take_tables(&mut meta.tables)
        .ok_or_else(|| snapshot.damaged("a row of the buckets of auth is malformed"))?;
    if auth != Auth::default() {
        loader.auth(&auth)?;
    }
    for lease in &snapshot.state().leases {
        loader.lease(*lease)?;
    }
    loader.finish(&meta)
}

/// Fills an empty engine with the contents of a store, without the rows that its compactions have
/// dropped.
pub fn copy(source: &SnapshotSource, engine: &Arc<dyn Engine>) -> Result<(), Fatal> {
    let mut loader = Loader::new(engine.clone());
    for row in source.rows() {
        let row = row?;
        loader.row(row.at, row.tombstone, row.kv.as_bytes().clone())?;
    }
    if *source.auth != Auth::default() {
        loader.auth(&source.auth)?;
    }
    for lease in &source.leases {
        loader.lease(*lease)?;
    }
    loader.finish(&source.meta)
}

/// Returns `None` if a row of the bucket `members` is malformed.
fn meta_of(state: &State, last: i64) -> Option<Meta> {
    let mut tables = state.tables.clone();
    let members = tables.remove(buckets::MEMBERS).unwrap_or_default();
    let scheduled = state.compaction_scheduled.unwrap_or(-1);
    let finished = state.compaction_finished.unwrap_or(-1);
    Some(Meta {
        applied: state.applied,
        membership: state.membership.clone(),
        members: buckets::decode_members(&members)?,
        revision: last.max(scheduled).max(finished),
        // A compaction that was ordered but not finished continues.
        compacted: scheduled.max(finished),
        finished,
        hashes: state.compaction_hashes.clone(),
        tables,
        counters: None,
    })
}

impl Source for SnapshotSource {
    fn state(&self) -> State {
        let meta = &self.meta;
        let mut tables = meta.tables.clone();
        if !meta.members.is_empty() {
            tables.insert(buckets::MEMBERS.into(), buckets::encode_members(&meta.members));
        }
        self.auth.put_tables(&mut tables);
        let mark = |main| (main >= 0).then_some(main);
        State {
            applied: meta.applied,
            membership: meta.membership.clone(),
            compaction_scheduled: mark(meta.compacted),
            compaction_finished: mark(meta.finished),
            compaction_hashes: meta.hashes.clone(),
            leases: self.leases.clone(),
            tables,
        }
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        for row in self.rows() {
            let row = row?;
            let change =
                Change { revision: row.at, tombstone: row.tombstone, value: row.kv.as_bytes() };
            if visit(change).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns an engine with the contents of the snapshot.
///
/// # Errors
/// If the file is damaged, or has contents that no etcd would write.
pub fn mount(snapshot: Snapshot) -> Result<Arc<dyn Engine>, Fatal> {
    let last = last_revision(&snapshot)?;
    let snapshot = Arc::new(snapshot);
    let rows = SnapshotRows { snapshot: snapshot.clone() };
    let engine: Arc<dyn Engine> = Arc::new(LayeredEngine::new(Arc::new(rows)));
    finish(&snapshot, Loader::new(engine.clone()), last)?;
    Ok(engine)
}

fn last_revision(snapshot: &Snapshot) -> Result<i64, Fatal> {
    let (mut last, mut changes) = (1, snapshot.changes()?);
    while let Some(change) = changes.next()? {
        last = change.revision.main;
    }
    Ok(last)
}

struct SnapshotRows {
    snapshot: Arc<Snapshot>,
}

impl Reader for SnapshotRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let mut found = None;
        self.scan((Bound::Included(key), Bound::Included(key)), &mut |_, row| {
            found = Some(Bytes::copy_from_slice(row));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal> {
        for kind in [mvcc::KEY_ROWS, mvcc::KEY_REST_ROWS, mvcc::VALUE_ROWS] {
            if self.scan_kind(kind, range, visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl SnapshotRows {
    fn scan_kind(
        &self,
        kind: u8,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
        visit: Visit<'_>,
    ) -> Result<ControlFlow<()>, Fatal> {
        let first = match start {
            Bound::Included(first) | Bound::Excluded(first) => first,
            Bound::Unbounded => &[],
        };
        let from = match first.split_first() {
            Some((first_kind, _)) if *first_kind > kind => return Ok(ControlFlow::Continue(())),
            Some((first_kind, revision)) if *first_kind == kind => revision_from(revision),
            _ => Revision::default(),
        };
        let is_after = |key: &[u8]| match end {
            Bound::Included(last) => key > last,
            Bound::Excluded(end) => key >= end,
            Bound::Unbounded => false,
        };
        if is_after(&[kind]) {
            return Ok(ControlFlow::Break(()));
        }
        let mut changes = self.snapshot.changes_from(from)?;
        while let Some(change) = changes.next()? {
            let mut rows = mvcc::VersionBatch::default();
            let value = Bytes::copy_from_slice(change.value);
            mvcc::put_stored_row(&mut rows, change.revision, change.tombstone, value)?;
            for (key, row) in rows.take().into_rows().filter(|(key, _)| key[0] == kind) {
                let key = &key[..];
                let is_before = match start {
                    Bound::Excluded(last) => key <= last,
                    _ => key < first,
                };
                if is_before {
                    continue;
                }
                if is_after(key) || visit(key, &row).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Parses the revision with which the rest of a row's key begins. The key may be cut, as those of
/// bounds are.
fn revision_from(key: &[u8]) -> Revision {
    let number = |at: usize| {
        let mut bytes = [0; 8];
        let part = key.get(at..).unwrap_or_default();
        let length = part.len().min(8);
        bytes[..length].copy_from_slice(&part[..length]);
        i64::from_be_bytes(bytes)
    };
    Revision::new(number(0), number(8))
}
