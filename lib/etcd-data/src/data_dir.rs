//! Data directory of a stopped etcd: its database, and what its log has beyond that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proto::internal::Command;
use store::datadir::Identity;
use store::engine::{Engine, SledEngine, SledOptions};
use store::mvcc::{ApplyInput, Member, Store, StoreOptions};
use store::snapshot::{self, Snapshot};
use store::{Fatal, LogId};

use crate::log::{self, Keep};
use crate::membership::{apply_changes, apply_changes_to_ids};
use crate::requests::{command_of, needs_space};
use crate::{Database, Error, SourceData, check_free_space, raft_snapshot};

/// What Raft knows of a member, including the entries that it has not applied.
pub struct RaftState {
    pub identity: Identity,
    pub term: u64,
    /// The end of its log.
    pub last: LogId,
    /// A member that has just joined, or was removed, is not among them. One that has never started may lack
    /// its name and URLs.
    pub members: Vec<Member>,
}

pub struct DataDir {
    database: Database,
    snap: PathBuf,
    wal: PathBuf,
}

impl DataDir {
    /// Opens the directory. `wal` is the folder of the log, if it is not in the data directory.
    pub fn open(path: &Path, wal: Option<&Path>) -> Result<Self, Error> {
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
        let (mut database, snap) = (Database::open_in_data_dir(&database)?, member.join("snap"));
        if let Some(received) = received_database(&snap, database.snapshot.state().applied.index) {
            database.snapshot = Database::open_in_data_dir(&received)?.snapshot;
        }
        Ok(Self { database, snap, wal })
    }

    pub fn members(&self) -> Vec<Member> {
        self.database.snapshot.members()
    }

    /// # Errors
    /// If the log cannot be read.
    pub fn raft_state(&self) -> Result<RaftState, Error> {
        let applied = self.database.snapshot.state().applied;
        let tail = log::read_after(&self.wal, applied.index, Keep::MembershipChanges)?;
        let Some(identity) = tail.identity else {
            let reason = "has no record of its member; use a snapshot instead";
            return Err(Error::Unusable(format!("the log {} {reason}", self.wal.display())));
        };
        let mut members: BTreeMap<_, _> =
            self.members().into_iter().map(|it| (it.id, it)).collect();
        apply_changes(&mut members, &tail.entries);
        // After a restore by etcd 3.4, the database has the members of the snapshot's cluster.
        if let Some(of_raft) = self.raft_members(&members) {
            members = of_raft;
        }
        // etcd may apply a committed entry before it has written it to its own log.
        let last = match applied.index > tail.last.index {
            true => LogId { term: applied.term.max(tail.last.term), index: applied.index },
            false => tail.last,
        };
        let (term, members) = (tail.term.max(last.term), members.into_values().collect());
        Ok(RaftState { identity, term, last, members })
    }

    /// Returns the members according to the Raft snapshot and the log, if both can be read. The snapshot
    /// has only their IDs, so the rest is taken from `listed`.
    fn raft_members(&self, listed: &BTreeMap<u64, Member>) -> Option<BTreeMap<u64, Member>> {
        let (index, mut ids) = raft_snapshot::newest_membership(&self.snap)?;
        let entries = log::read_after(&self.wal, index, Keep::MembershipChanges).ok()?.entries;
        // The log also has the additions that etcd has rejected. Those are not listed.
        apply_changes_to_ids(&mut ids, &entries, |id| listed.contains_key(&id));
        let member = |id| listed.get(&id).cloned().unwrap_or(Member { id, ..Member::default() });
        Some(ids.into_iter().map(|id| (id, member(id))).collect())
    }

    /// Returns the approximate size of the data as a snapshot file.
    pub fn bytes(&self) -> Result<u64, Error> {
        Ok(self.database.snapshot.packed_bytes()?)
    }

    fn applied(&self) -> u64 {
        self.database.snapshot.state().applied.index
    }

    /// Reads the data. Temporary files go into the folder `scratch`.
    pub fn read(self, scratch: &Path) -> Result<SourceData, Error> {
        let mut commands = Vec::new();
        let tail = log::read_after(&self.wal, self.applied(), Keep::All)?;
        let term = tail.term.max(tail.last.term);
        for entry in tail.entries {
            if let Some(command) = command_of(&entry)? {
                commands.push((LogId { term: entry.term, index: entry.index }, command));
            }
        }
        if commands.is_empty() {
            return self.database.into_data().map(|data| SourceData { term, ..data });
        }
        let Database { snapshot, lock } = self.database;
        check_free_space(scratch, snapshot.packed_bytes()?)?;
        let store = replay(&snapshot, &commands, scratch)?;
        let sizes = store.sizes();
        Ok(SourceData {
            rows: Box::new(store.snapshot_source()),
            revision: store.revision(),
            term,
            bytes: sizes.live_bytes + sizes.history_bytes,
            lock: Some(Box::new(lock)),
        })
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

fn replay(
    database: &Snapshot,
    commands: &[(LogId, Command)],
    scratch: &Path,
) -> Result<Arc<Store>, Fatal> {
    let engine = SledEngine::open(&scratch.join("db"), SledOptions::default())?;
    let engine: Arc<dyn Engine> = Arc::new(engine);
    snapshot::load(database, &engine)?;
    // The requests in the log have passed the limit of that etcd.
    let options = StoreOptions { max_txn_ops: usize::MAX, ..StoreOptions::default() };
    let store = Store::open(engine, options)?;
    for (id, command) in commands {
        // During this alarm etcd refuses every put, while kvd refuses only writes that make the
        // data larger.
        if store.active_alarms().no_space && needs_space(command) {
            continue;
        }
        // A command that is refused here was refused by etcd, too.
        let _ = store.apply_within(*id, ApplyInput::Command(command), None)?;
    }
    Ok(store)
}
