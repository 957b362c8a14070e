//! Data directory of an etcd: its database, and what its log has beyond that.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use store::mvcc::{ApplyInput, Member, Store, StoreOptions};
use store::{Fatal, LogId, snapshot};

use crate::log::{self, Entry, Keep, LogTail};
use crate::requests::{command_of, needs_space};
use crate::{Database, Digest, Error, RaftState, SourceData};

pub struct DataDir {
    database: Database,
    snap: PathBuf,
    wal: PathBuf,
}

impl DataDir {
    /// Opens the directory. `wal` is the folder of the log, if it is not in the data directory.
    pub fn open(path: &Path, wal: Option<&Path>) -> Result<Self, Error> {
        Self::open_with(path, wal, Database::open_in_data_dir)
    }

    /// Opens the directory of a running etcd for a rehearsal, with a temporary copy of its database.
    pub fn open_running(path: &Path, wal: Option<&Path>) -> Result<Self, Error> {
        Self::open_with(path, wal, |database| Database::copy_running(database, path))
    }

    fn open_with(
        path: &Path,
        wal: Option<&Path>,
        open_database: impl FnOnce(&Path) -> Result<Database, Error>,
    ) -> Result<Self, Error> {
        let member = match path.join("snap/db").is_file() {
            true => path.to_owned(),
            false => path.join("member"),
        };
        let database = member.join("snap/db");
        if !database.is_file() {
            let reason = "it has no member/snap/db; pass the --data-dir of that etcd";
            let message = format!("{} is not a data directory of etcd: {reason}", path.display());
            return Err(Error::Unusable(message));
        }
        let wal = wal.map_or_else(|| member.join("wal"), Path::to_owned);
        let snap = member.join("snap");
        let mut database = open_database(&database)?;
        if let Some(received) = received_database(&snap, database.snapshot.state().applied.index) {
            database.snapshot = Database::open_in_data_dir(&received)?.snapshot;
        }
        Ok(Self { database, snap, wal })
    }

    /// Returns the members in the database, which may be outdated. [`Self::raft_state`] has the true ones.
    pub fn stored_members(&self) -> Vec<Member> {
        self.database.snapshot.members()
    }

    /// # Errors
    /// If the log cannot be read.
    pub fn raft_state(&self) -> Result<RaftState, Error> {
        self.read_log(|| RaftState::read(&self.database, &self.snap, &self.wal))
    }

    /// True if the log can be read from where the database ends. [`Self::raft_state`] may need more of it.
    pub fn has_all_writes(&self) -> bool {
        self.tail().is_ok()
    }

    /// Reads the whole database.
    pub fn digest(&self) -> Result<Digest, Error> {
        Ok(Digest::read(&self.database.snapshot)?)
    }

    /// Returns the approximate size of the data as a snapshot file.
    pub fn bytes(&self) -> Result<u64, Error> {
        Ok(self.database.snapshot.packed_bytes()?)
    }

    /// Returns the data with the whole log applied.
    pub fn read(mut self) -> Result<SourceData, Error> {
        let tail = self.tail()?;
        let term = tail.term.max(tail.last.term);
        if tail.entries.is_empty() {
            return self.database.into_data().map(|data| SourceData { term, ..data });
        }
        let lock = self.database.lock.take();
        let store = replay(self.database, &tail.entries)?;
        let sizes = store.sizes();
        Ok(SourceData {
            rows: Box::new(store.snapshot_source()),
            revision: store.revision(),
            term,
            bytes: sizes.live_bytes + sizes.history_bytes,
            lock: Some(Box::new(lock)),
        })
    }

    /// Returns the same data as a store. Opening it checks every row, and writes nothing.
    pub fn into_store(self) -> Result<Arc<Store>, Error> {
        let tail = self.tail()?;
        replay(self.database, &tail.entries)
    }

    fn tail(&self) -> Result<LogTail, Error> {
        self.read_log(|| log::read_after(&self.wal, self.database.applied().index, Keep::All))
    }

    /// A record that a running etcd is just writing can look damaged, so its log gets a second attempt.
    fn read_log<T>(&self, read: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let is_running = self.database.lock.is_none();
        read().or_else(|error| if is_running { read() } else { Err(error) })
    }
}

/// Returns the newest database from a leader that goes beyond the index `applied`. etcd leaves such a file
/// if it ends before it has installed it.
fn received_database(snap: &Path, applied: u64) -> Option<PathBuf> {
    let files = std::fs::read_dir(snap).ok()?.flatten().filter_map(|entry| {
        let name = entry.file_name();
        let index = u64::from_str_radix(name.to_str()?.strip_suffix(".snap.db")?, 16).ok()?;
        (index > applied).then(|| (index, entry.path()))
    });
    files.max().map(|(_, path)| path)
}

/// Opens a store on the database file, and applies the entries to it in memory.
fn replay(database: Database, entries: &[Entry]) -> Result<Arc<Store>, Error> {
    let version = database.cluster_version();
    // The requests in the log have passed the limit of that etcd.
    let options = StoreOptions { max_txn_ops: usize::MAX, ..StoreOptions::default() };
    let store = Store::open(snapshot::mount(database.snapshot)?, options).map_err(Fatal::from)?;
    for entry in entries {
        let Some(command) = command_of(entry, version, &store.auth())? else { continue };
        // During this alarm etcd refuses every put, while kvd refuses only writes that make the
        // data larger.
        if store.active_alarms().no_space && needs_space(&command) {
            continue;
        }
        // A restored database may have a higher term than the log of its new cluster.
        let id = LogId { term: entry.term.max(store.applied().term), index: entry.index };
        // A command that is refused here was refused by etcd, too.
        let _ = store.apply_within(id, ApplyInput::Command(&command), None)?;
    }
    Ok(store)
}
