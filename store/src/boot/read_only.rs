//! Opens a member's state without changing its files. Writes to the opened stores stay in memory.

use std::path::Path;
use std::sync::Arc;

use crate::Fatal;
use crate::engine::{LayeredEngine, OpenError, SledEngine};
use crate::mvcc::{Member, Meta, SnapshotSource, Store, StoreOptions, StoredRow, Tables};
use crate::snapshot::{self, Snapshot};

/// Opens the state in the engine at `db`; `None` if there is none.
pub fn open_engine_read_only(
    db: &Path,
    options: StoreOptions,
) -> Result<Option<Arc<Store>>, OpenError> {
    let Some(rows) = SledEngine::open_read_only(db)? else { return Ok(None) };
    Store::open(Arc::new(LayeredEngine::new(Arc::new(rows))), options).map(Some)
}

/// Opens the state in a snapshot file of kvd or of etcd.
pub fn open_snapshot_read_only(file: Snapshot, options: StoreOptions) -> Result<Arc<Store>, Fatal> {
    let engine = snapshot::mount(file)?;
    Ok(Store::open(engine, options)?)
}

/// Describes the first difference between two states at the same log entry; `None` if they are
/// equal.
pub fn difference(one: &Arc<Store>, other: &Arc<Store>) -> Result<Option<String>, Fatal> {
    let (one, other) = (one.snapshot_source(), other.snapshot_source());
    if let Some(what) = difference_without_rows(&one, &other) {
        return Ok(Some(what.to_owned()));
    }
    let (mut rows, mut others) = (one.rows(), other.rows());
    loop {
        match (rows.next().transpose()?, others.next().transpose()?) {
            (None, None) => return Ok(None),
            (row, other) if row == other => {}
            (row, other) => {
                let first = row.into_iter().chain(other).min_by_key(|row| row.at);
                return Ok(first.map(|row| describe(&row)));
            }
        }
    }
}

/// Compares everything but the rows.
fn difference_without_rows(one: &SnapshotSource, other: &SnapshotSource) -> Option<&'static str> {
    let (a, b) = (&one.meta, &other.meta);
    let same = [
        ("the last applied log entry", a.applied == b.applied),
        ("the revision", a.revision == b.revision),
        ("the revision of the last compaction", a.compacted == b.compacted),
        ("the voters", a.membership == b.membership),
        ("the members", members(a) == members(b)),
        ("alarms or the cluster's version", tables(a) == tables(b)),
        ("the leases", one.leases == other.leases),
        ("users and roles", one.auth == other.auth),
        ("the counters", a.counters == b.counters),
    ];
    same.into_iter().find(|(_, same)| !same).map(|(what, _)| what)
}

/// Returns the members ordered by ID, because a snapshot file has its own order.
fn members(meta: &Meta) -> Vec<&Member> {
    let mut members: Vec<&Member> = meta.members.iter().collect();
    members.sort_by_key(|member| member.id);
    members
}

/// Returns the tables that are not empty, because a snapshot file has no others.
fn tables(meta: &Meta) -> Tables {
    let mut tables = meta.tables.clone();
    tables.retain(|_, table| !table.is_empty());
    tables
}

fn describe(row: &StoredRow) -> String {
    let key = row.kv.parse().map(|kv| kv.key).unwrap_or_default();
    format!("the key {:?} at revision {}", String::from_utf8_lossy(&key), row.at)
}
