//! Data directory of a stopped etcd: its database, and what its log has beyond that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use proto::internal::Command;
use store::cluster::{InitialMember, InitialMembers, Url};
use store::engine::{Engine, SledEngine, SledOptions};
use store::mvcc::{ApplyInput, Member, Store, StoreOptions};
use store::snapshot::{self, Snapshot};
use store::{Fatal, LogId};

use crate::log::{self, Entry};
use crate::requests::{command_of, needs_space};
use crate::{Database, Error, SourceData, check_free_space, raft_snapshot};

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

    /// Returns the cluster of this member, with its IDs, if it has no other members. `fallback`
    /// supplies the name and the URLs if etcd was killed before it had written them.
    ///
    /// # Errors
    /// If the cluster has other members, or the log cannot be read.
    pub fn cluster_of_one(&self, fallback: InitialMember) -> Result<InitialMembers, Error> {
        let tail = log::read_after(&self.wal, self.applied())?;
        let Some(identity) = tail.identity else {
            let reason = "has no record of its member; use a snapshot instead";
            return Err(Error::Unusable(format!("the log {} {reason}", self.wal.display())));
        };
        let members = self.members();
        let mut ids: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
        tail.entries.iter().for_each(|entry| apply_conf_change(&mut ids, entry));
        ids.insert(identity.member);
        // After a restore by etcd 3.4, the database also has the members of the snapshot's cluster.
        if ids.len() > 1 && self.raft_members() != Some([identity.member].into()) {
            return Err(Error::SeveralMembers(ids.len()));
        }
        let listed = members.iter().find(|member| member.id == identity.member);
        let listed = listed.and_then(|member| {
            let urls = member.peer_urls.iter().map(|url| Url::parse(url).ok());
            let peer_urls: Vec<Url> = urls.collect::<Option<_>>()?;
            let is_complete = !peer_urls.is_empty() && !member.name.is_empty();
            is_complete.then(|| InitialMember { name: member.name.clone(), peer_urls })
        });
        let members = [(identity.member, listed.unwrap_or(fallback))].into();
        Ok(InitialMembers { cluster_id: identity.cluster, members })
    }

    /// Returns the members according to the Raft snapshot and the log, if both can be read.
    fn raft_members(&self) -> Option<BTreeSet<u64>> {
        let (index, mut ids) = raft_snapshot::newest_membership(&self.snap)?;
        let entries = log::read_after(&self.wal, index).ok()?.entries;
        entries.iter().for_each(|entry| apply_conf_change(&mut ids, entry));
        Some(ids)
    }

    fn applied(&self) -> u64 {
        self.database.snapshot.state().applied.index
    }

    /// Reads the data. Temporary files go into the folder `scratch`.
    pub fn read(self, scratch: &Path) -> Result<SourceData, Error> {
        let mut commands = Vec::new();
        for entry in log::read_after(&self.wal, self.applied())?.entries {
            if let Some(command) = command_of(&entry)? {
                commands.push((LogId { term: entry.term, index: entry.index }, command));
            }
        }
        if commands.is_empty() {
            return self.database.into_data();
        }
        let Database { snapshot, lock } = self.database;
        check_free_space(scratch, snapshot.packed_bytes()?)?;
        let store = replay(&snapshot, &commands, scratch)?;
        let sizes = store.sizes();
        Ok(SourceData {
            rows: Box::new(store.snapshot_source()),
            revision: store.revision(),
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

/// A change of the membership in the log.
#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
}

/// Kind of the entries with a [`ConfChange`].
const ENTRY_CONF_CHANGE: i32 = 1;
const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const ADD_LEARNER: i32 = 3;

fn apply_conf_change(members: &mut BTreeSet<u64>, entry: &Entry) {
    if entry.kind != ENTRY_CONF_CHANGE {
        return;
    }
    let Ok(change) = ConfChange::decode(entry.data.clone()) else { return };
    match change.kind {
        ADD_VOTER | ADD_LEARNER => drop(members.insert(change.member)),
        REMOVE => drop(members.remove(&change.member)),
        _ => {}
    }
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
