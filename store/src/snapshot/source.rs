//! Contents of a snapshot, independent of the file format, and their sources.
//!
//! Two sources change the data of another one: for the start of another cluster, or to a later
//! revision.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use proto::internal::Membership;

use super::buckets;
use crate::cluster::{InitialMember, InitialMembers, Url};
use crate::mvcc::{CompactionHash, Lease, Member, RECORDS, Tables};
use crate::{Fatal, LogId, Revision};

/// Everything but the history of the keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// The last log entry whose effect is included. Default if the file does not come from a
    /// running member: etcd's `restore` and `migrate` write such files.
    pub applied: LogId,
    /// The membership, and the entry that set it. `None` in a file that etcd wrote.
    pub membership: Option<(LogId, Membership)>,
    /// Revisions up to which a compaction was ordered, and up to which its rows are removed. `None`
    /// if there was no compaction.
    pub compaction_scheduled: Option<i64>,
    pub compaction_finished: Option<i64>,
    /// Hashes of the newest compactions. Empty in a file that etcd wrote.
    pub compaction_hashes: Vec<CompactionHash>,
    /// In the order of the bucket `lease`.
    pub leases: Vec<Lease>,
    /// All other buckets but `key` and `meta`, as etcd stores them. Empty buckets are left out.
    pub tables: Tables,
}

/// One version of a key: a record of the bucket `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    pub revision: Revision,
    pub tombstone: bool,
    /// The encoded `mvccpb.KeyValue`; a tombstone has only the key.
    pub value: &'a [u8],
}

/// A state that does not change while it is saved.
pub trait Source {
    fn state(&self) -> State;
    /// Calls `visit` with every change in history, oldest first, until it breaks.
    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal>;
}

/// More revisions than are written between a snapshot and its restoration: enough for 1,000
/// revisions a second for eleven days.
pub const RESTORE_REVISION_BUMP: u64 = 1_000_000_000;

/// Tables that describe the source's cluster: its members, removed members, versions of etcd and
/// the records of kvd.
const CLUSTER_TABLES: [&str; 4] = [buckets::MEMBERS, "members_removed", "cluster", RECORDS];

/// The data of `source`, with the members of a new cluster and their first log entry.
pub struct WithNewMembership<'a> {
    source: &'a dyn Source,
    initial_members: &'a InitialMembers,
    first_entry: LogId,
    records: BTreeMap<Bytes, Bytes>,
}

impl<'a> WithNewMembership<'a> {
    pub fn new(source: &'a dyn Source, initial_members: &'a InitialMembers) -> Self {
        Self {
            source,
            initial_members,
            first_entry: LogId { term: 1, index: 1 },
            records: BTreeMap::new(),
        }
    }

    /// Continues the term of the source's cluster, whose ID the new one may have. Clients such as
    /// Patroni distrust a member that answers with a lower term than they have seen.
    #[must_use]
    pub fn in_term(self, term: u64) -> Self {
        Self { first_entry: LogId { term: term.max(1), index: 1 }, ..self }
    }

    /// Gives the new cluster these records of kvd. It never inherits those of the source.
    #[must_use]
    pub fn with_records(self, records: BTreeMap<Bytes, Bytes>) -> Self {
        Self { records, ..self }
    }

    pub fn first_entry(&self) -> LogId {
        self.first_entry
    }
}

impl Source for WithNewMembership<'_> {
    fn state(&self) -> State {
        let mut state = self.source.state();
        for table in CLUSTER_TABLES {
            state.tables.remove(table);
        }
        if !self.records.is_empty() {
            state.tables.insert(RECORDS.into(), self.records.clone());
        }
        let member = |(id, member): (&u64, &InitialMember)| Member {
            id: *id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.iter().map(Url::to_string).collect(),
            is_learner: self.initial_members.learners.contains(id),
            ..Member::default()
        };
        let members: Vec<Member> = self.initial_members.members.iter().map(member).collect();
        state.tables.insert(buckets::MEMBERS.into(), buckets::encode_members(&members));
        let membership = Some((self.first_entry, self.initial_members.membership()));
        State { applied: self.first_entry, membership, ..state }
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        self.source.changes(visit)
    }
}

/// The data of `source`, with a history that ends at a later revision and is compacted there, as by
/// etcd's `--bump-revision` and `--mark-compacted`. Clients that have seen revisions which are lost
/// must then read everything again.
pub struct WithBumpedRevision<'a> {
    source: &'a dyn Source,
    to: i64,
}

impl<'a> WithBumpedRevision<'a> {
    pub fn new(source: &'a dyn Source, to: i64) -> Self {
        Self { source, to }
    }
}

impl Source for WithBumpedRevision<'_> {
    fn state(&self) -> State {
        // The hashes only cover revisions below the compaction.
        let compaction_hashes = Vec::new();
        let compaction_scheduled = Some(self.to);
        State { compaction_scheduled, compaction_hashes, ..self.source.state() }
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        let mut control = ControlFlow::Continue(());
        self.source.changes(&mut |change| {
            control = visit(change);
            control
        })?;
        if control.is_continue() {
            // A row without a key, as etcd's tools write it.
            let revision = Revision::new(self.to, 0);
            let _ = visit(Change { revision, tombstone: false, value: &[] });
        }
        Ok(())
    }
}
