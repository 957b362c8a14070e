//! SQLite file of kine, in which k3s keeps its data if it runs without etcd.
//!
//! Its only table has a row for each change, whose ID is the revision. A deletion has a row of its
//! own. So has a skipped revision: it deletes a key that never existed. The row `compact_rev_key`
//! has the compacted revision. The API server has a key of this name, too, which is stored under
//! another name, with its version before its value. Leases have no IDs, only a TTL in seconds: all
//! keys with the same TTL get the same lease.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::KeyValue;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags, Row};
use store::mvcc::Lease;
use store::snapshot::{Change, Source, State};
use store::{Fatal, Revision};

use super::SourceData;
use crate::failure::{Exit, Failure};

pub(super) const MAGIC: &[u8] = b"SQLite format 3\0";
/// Row with the compacted revision. In the table, no client's key has this name.
const COMPACTED: &str = "compact_rev_key";
/// Name in the table of the key that clients call `compact_rev_key`.
const COMPACTED_BY_CLIENT: &[u8] = b"compact_rev_key_apiserver";

pub(crate) struct Kine {
    path: PathBuf,
    database: Connection,
    compacted: Option<i64>,
    revision: i64,
    /// Size of all names and values.
    bytes: u64,
    leases: Vec<Lease>,
}

impl Kine {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        Self::load(path).map_err(|error| {
            let message = format!(
                "cannot read {} as kine's database: {error}; use a backup of it, and stop k3s first",
                path.display()
            );
            Failure::new(Exit::Error, message)
        })
    }

    fn load(path: &Path) -> rusqlite::Result<Self> {
        let database = connect(path)?;
        let found: String = database.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
        if found != "ok" {
            let damaged = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT);
            return Err(rusqlite::Error::SqliteFailure(damaged, Some(found)));
        }
        // One transaction gives a consistent view, in case k3s still writes to the database.
        database.execute_batch("BEGIN")?;
        let revision: Option<i64> =
            database.query_row("SELECT MAX(id) FROM kine", [], |row| row.get(0))?;
        let compacted: Option<i64> = database.query_row(
            "SELECT MAX(prev_revision) FROM kine WHERE name = ?1",
            [COMPACTED],
            |row| row.get(0),
        )?;
        // The file is larger: it also has each value's predecessor, and the space of deleted rows.
        let bytes: f64 = database.query_row(
            "SELECT TOTAL(LENGTH(name) + LENGTH(value)) FROM kine",
            [],
            |row| row.get(0),
        )?;
        let mut leases = Vec::new();
        let mut rows = database.prepare(
            "SELECT DISTINCT lease FROM kine WHERE lease > 0 AND deleted = 0 ORDER BY lease",
        )?;
        for ttl in rows.query_map([], |row| row.get::<_, i64>(0))? {
            let ttl = ttl?;
            leases.push(Lease { id: ttl, ttl, remaining: 0 });
        }
        drop(rows);
        Ok(Self {
            path: path.to_owned(),
            database,
            compacted: compacted.filter(|revision| *revision > 0),
            revision: revision.unwrap_or(1).max(1),
            bytes: bytes as u64,
            leases,
        })
    }

    pub(super) fn read(self) -> Result<SourceData, Failure> {
        let (revision, bytes) = (self.revision, self.bytes);
        Ok(SourceData { revision, term: 0, rows: Box::new(self), bytes, lock: None })
    }

    fn visit_all(
        &self,
        visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>,
    ) -> rusqlite::Result<()> {
        let mut statement = self.database.prepare(
            "SELECT id, name, deleted, create_revision, prev_revision, lease, value FROM kine \
             WHERE name != ?1 ORDER BY id",
        )?;
        let mut rows = statement.query([COMPACTED])?;
        let mut live = LiveKeys::default();
        let mut last = 0;
        while let Some(row) = rows.next()? {
            let Some((revision, tombstone, kv)) = live.change(row)? else { continue };
            last = revision;
            let (revision, value) = (Revision::new(revision, 0), kv.encode_to_vec());
            if visit(Change { revision, tombstone, value: &value }).is_break() {
                return Ok(());
            }
        }
        if last < self.revision {
            // Clients have seen this revision, although it has no change: a row without a key keeps
            // it.
            let revision = Revision::new(self.revision, 0);
            let _ = visit(Change { revision, tombstone: true, value: &[] });
        }
        Ok(())
    }
}

/// Existing keys, with their create revisions and versions.
#[derive(Default)]
struct LiveKeys(BTreeMap<Bytes, (i64, i64)>);

impl LiveKeys {
    /// Returns the change that etcd would have stored for a row, or `None` if nothing changed.
    fn change(&mut self, row: &Row<'_>) -> rusqlite::Result<Option<(i64, bool, KeyValue)>> {
        let revision: i64 = row.get(0)?;
        let name = bytes(row.get_ref(1)?);
        let is_versioned = name == COMPACTED_BY_CLIENT;
        let key = if is_versioned { COMPACTED.into() } else { name };
        if row.get::<_, i64>(2)? != 0 {
            // A compaction at the revision of a deletion removes the deleted versions, but not the
            // deletion.
            let was_there = row.get::<_, Option<i64>>(4)?.unwrap_or(0) != 0;
            let is_change = self.0.remove(&key).is_some() || was_there;
            let change = KeyValue { key, ..KeyValue::default() };
            return Ok(is_change.then_some((revision, true, change)));
        }
        let created = row.get::<_, Option<i64>>(3)?.unwrap_or(0);
        let (create_revision, version) = match self.0.entry(key.clone()) {
            Entry::Occupied(mut known) => {
                known.get_mut().1 += 1;
                *known.get()
            }
            // If earlier versions were compacted, their number is unknown.
            Entry::Vacant(new) => *new.insert(match created {
                0 => (revision, 1),
                created if created >= revision => (revision, 1),
                created => (created, 2),
            }),
        };
        let lease = row.get::<_, Option<i64>>(5)?.unwrap_or(0).max(0);
        let value = bytes(row.get_ref(6)?);
        let (version, value) = if is_versioned { versioned(&value) } else { (version, value) };
        let change =
            KeyValue { key, create_revision, mod_revision: revision, version, value, lease };
        Ok(Some((revision, false, change)))
    }
}

impl Source for Kine {
    fn state(&self) -> State {
        State {
            compaction_scheduled: self.compacted,
            compaction_finished: self.compacted,
            leases: self.leases.clone(),
            ..State::default()
        }
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        self.visit_all(visit)
            .map_err(|error| Fatal::io("read", &self.path, std::io::Error::other(error)))
    }
}

/// Opens the database read-only. Without a `-wal` file no process writes to it, so it is opened as
/// immutable, and SQLite creates no files beside it.
fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let mut log = path.as_os_str().to_owned();
    log.push("-wal");
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    if Path::new(&log).exists() {
        return Connection::open_with_flags(path, flags);
    }
    let text = path.to_string_lossy();
    let text = text.replace('%', "%25").replace('?', "%3f").replace('#', "%23");
    let uri = format!("file:{text}?immutable=1");
    Connection::open_with_flags(uri, flags | OpenFlags::SQLITE_OPEN_URI)
}

/// Returns the version and the value of the API server's `compact_rev_key`. Old rows have only the
/// version.
fn versioned(stored: &Bytes) -> (i64, Bytes) {
    let end = stored.iter().position(|byte| *byte == b'|');
    let version = str::from_utf8(&stored[..end.unwrap_or(stored.len())]).ok();
    let version = version.and_then(|version| version.parse().ok()).unwrap_or(0);
    (i64::max(version, 1), end.map_or("0".into(), |end| stored.slice(end + 1..)))
}

/// Returns a column as bytes. In old definitions of the table, names are numbers.
fn bytes(value: ValueRef<'_>) -> Bytes {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Bytes::copy_from_slice(bytes),
        ValueRef::Integer(number) => number.to_string().into(),
        ValueRef::Real(number) => number.to_string().into(),
        ValueRef::Null => Bytes::new(),
    }
}
