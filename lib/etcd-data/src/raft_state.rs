//! The state of a member apart from its keys: its place in the log, its cluster and its alarms.

use std::path::Path;

use prost::Message as _;
use proto::etcdserverpb::AlarmMember;
use proto::etcdserverpb::alarm_request::AlarmAction;
use store::LogId;
use store::datadir::Identity;
use store::mvcc::Member;

use crate::log::{self, Entry, Keep};
use crate::membership::Membership;
use crate::v2::{self, V2Keys};
use crate::{Database, Error, raft_snapshot, requests};

/// What Raft knows of a member, including the entries that it has not applied.
pub struct RaftState {
    pub identity: Identity,
    pub term: u64,
    /// The end of its log.
    pub last: LogId,
    /// A member that has just joined, or was removed, is not among them. One that has never started may lack
    /// its name.
    pub members: Vec<Member>,
    /// Members that only the database lists, where etcd does not trust it.
    pub unlisted: Vec<Member>,
    pub alarms: Vec<AlarmMember>,
    pub v2_keys: V2Keys,
}

impl RaftState {
    /// `snap` and `wal` are the folders of the Raft snapshots and of the log.
    pub(crate) fn read(database: &Database, snap: &Path, wal: &Path) -> Result<Self, Error> {
        let applied = database.applied();
        let snapshot = raft_snapshot::newest(snap).unwrap_or_default();
        // Until etcd has run on a restored database, that has the version of the snapshot's cluster.
        let trusts_database =
            database.cluster_version() >= (3, 6) && applied.index > snapshot.index;
        let v2_snapshot = (!trusts_database).then_some(snapshot);

        let start = v2_snapshot.as_ref().map_or(applied.index, |it| it.index.min(applied.index));
        let log = log::read_after(wal, start, Keep::Only(changes_raft_state))?;
        let Some(identity) = log.identity else {
            let reason = "has no record of its member; use a snapshot instead";
            return Err(Error::Unusable(format!("the log {} {reason}", wal.display())));
        };
        let after = |index| &log.entries[log.entries.partition_point(|it| it.index <= index)..];

        let stored = Membership::of_database(&database.snapshot);
        let (mut membership, index) = match &v2_snapshot {
            Some(snapshot) => (Membership::of_v2_store(&snapshot.tree), snapshot.index),
            None => (stored.clone(), applied.index),
        };
        membership.apply(after(index), &stored, database.cluster_version());
        let Membership { members, removed } = membership;
        let is_unlisted = |it: &Member| !members.contains_key(&it.id) && !removed.contains(&it.id);
        let unlisted = stored.members.into_values().filter(is_unlisted).collect();

        // etcd may apply a committed entry before it has written it to its own log.
        let last = match applied.index > log.last.index {
            true => LogId { term: applied.term.max(log.last.term), index: applied.index },
            false => log.last,
        };
        let v2_keys = v2_snapshot.map(|it| V2Keys::read(&it.tree, after(it.index)));
        Ok(Self {
            identity,
            term: log.term.max(last.term),
            last,
            members: members.into_values().collect(),
            unlisted,
            alarms: active_alarms(database, after(applied.index)),
            v2_keys: v2_keys.unwrap_or_default(),
        })
    }
}

fn changes_raft_state(entry: &Entry) -> bool {
    match v2::Request::of(entry) {
        Some(request) => !request.is_read(),
        None => !entry.is_request() || requests::alarm_of(entry).is_some(),
    }
}

/// `entries` are those that follow the database.
fn active_alarms(database: &Database, entries: &[Entry]) -> Vec<AlarmMember> {
    let rows = database.snapshot.state().tables.get("alarm").into_iter().flatten();
    let mut alarms: Vec<_> = rows.flat_map(|(key, _)| AlarmMember::decode(&key[..])).collect();
    for request in entries.iter().filter_map(requests::alarm_of) {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        match request.action() {
            AlarmAction::Activate if !alarms.contains(&alarm) => alarms.push(alarm),
            AlarmAction::Deactivate => alarms.retain(|it| *it != alarm),
            _ => {}
        }
    }
    alarms
}
