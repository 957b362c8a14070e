//! What a copy of a cluster's data says about that cluster, apart from its keys. A rebuild compares all the
//! copies that it can find, because the one that it uses may not be the newest.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use client::health::{Extent, Successor};
use proto::internal::command::Op;
use serde::de::DeserializeOwned;
use store::LogId;
use store::datadir::DataDir;
use store::entry::Entry;
use store::mvcc::{Member, RECORDS};
use store::offline::{NewestState, salvage};
use store::snapshot::Snapshot;

use crate::cli::setup::{print_line, quoted};
use crate::ops::backup::records::{REPORT_PREFIX, Report};
use crate::ops::join::replacement;
use crate::storage::lineage::{self, FormerMachine, Lineage, Predecessor};

#[derive(Clone, Default)]
pub(in crate::cli::setup) struct Trace {
    /// Unknown for a snapshot file that is not named like a backup, and for a damaged directory.
    pub(in crate::cli::setup) cluster_id: Option<u64>,
    /// The member that these files belong to.
    pub(super) member_id: Option<u64>,
    pub(in crate::cli::setup) revision: i64,
    /// Counted only in the files of a member.
    pub(super) keys: u64,
    /// The last entry of the log that was applied. A deposed leader may have entries that were never
    /// committed, so the term counts before the index.
    pub(super) last: LogId,
    pub(in crate::cli::setup) members: Vec<Member>,
    pub(super) successors: Vec<Successor>,
    pub(super) records: BTreeMap<String, Bytes>,
}

impl Trace {
    pub(in crate::cli::setup) fn of_member(dir: &DataDir, state: &NewestState) -> Self {
        let store = &state.store;
        let mut trace = Self {
            cluster_id: dir.identity().map(|identity| identity.cluster_id),
            member_id: state.member_id(dir),
            revision: store.revision(),
            keys: store.sizes().keys,
            last: store.applied(),
            members: store.members(),
            successors: replacement::unfinished(store),
            records: store.records("").into_iter().collect(),
        };
        if state.loss.is_some() {
            salvage::read_fragments(dir, &mut |id, payload| trace.note_entry(id, payload));
        }
        trace
    }

    pub(in crate::cli::setup) fn of_snapshot(
        snapshot: &Snapshot,
        cluster_id: Option<u64>,
    ) -> anyhow::Result<Self> {
        let state = snapshot.state();
        let records = state.tables.get(RECORDS).into_iter().flatten();
        Ok(Self {
            cluster_id,
            member_id: None,
            revision: snapshot.revision()?,
            keys: 0,
            last: state.applied,
            members: snapshot.members(),
            successors: Vec::new(),
            records: records
                .map(|(key, value)| (String::from_utf8_lossy(key).into_owned(), value.clone()))
                .collect(),
        })
    }

    /// Reads the files of a member. Warns if that fails, because they may record a revocation.
    pub(in crate::cli::setup) fn of_directory(path: &Path) -> Option<Self> {
        let read = || {
            let dir = DataDir::open_unlocked(path)?;
            let state = NewestState::read(&dir)?.context("none of its files is readable")?;
            anyhow::Ok(Self::of_member(&dir, &state))
        };
        read().inspect_err(|error| warn_unreadable(&quoted(path), error)).ok()
    }

    /// Takes over the change of a record from a later entry. Entries in between may be lost, so it does not
    /// matter which value the change expects.
    pub(super) fn note_entry(&mut self, id: LogId, payload: &[u8]) {
        if id > self.last
            && let Ok(Entry::Command(command)) = Entry::decode(payload)
            && let Some(Op::SwapRecord(swap)) = command.op
        {
            self.records.insert(swap.key, swap.value.into());
        }
    }

    pub(in crate::cli::setup) fn own_member(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.id) == self.member_id)
    }

    pub(in crate::cli::setup) fn has_record(&self, key: &str) -> bool {
        self.records.contains_key(key)
    }

    pub(in crate::cli::setup) fn record<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(self.records.get(key)?).ok()
    }

    pub(super) fn backup_reports(&self) -> impl Iterator<Item = Report> {
        self.members.iter().filter_map(|it| self.record(&format!("{REPORT_PREFIX}{:x}", it.id)))
    }

    /// Orders copies from old to new. A rebuild raises the revision, so this also works across clusters.
    pub(super) fn position(&self) -> (i64, LogId) {
        (self.revision, self.last)
    }

    pub(super) fn extent(&self) -> Extent {
        Extent { revision: self.revision, term: self.last.term, index: self.last.index }
    }

    pub(super) fn as_predecessor(&self) -> Option<Predecessor> {
        let peer_urls = self.members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        Some(Predecessor { cluster_id: self.cluster_id?, peer_urls })
    }

    pub(in crate::cli::setup) fn predecessors(&self) -> Vec<Predecessor> {
        self.record::<Lineage>(lineage::RECORD).unwrap_or_default().predecessors
    }

    /// Returns the machines of its members, and those that the cluster was waiting for.
    pub(super) fn machines(&self) -> Vec<FormerMachine> {
        let mut machines = Vec::new();
        for member in &self.members {
            let successor = self.successors.iter().find(|it| it.id == member.id);
            machines.push(FormerMachine {
                name: successor.map_or(&member.name, |it| &it.name).clone(),
                peer_urls: member.peer_urls.clone(),
                is_standby: successor.map_or(member.is_learner, |it| !it.is_voter),
            });
        }
        machines.retain(|machine| !machine.name.is_empty());

        if let Some(lineage) = self.record::<Lineage>(lineage::RECORD).filter(Lineage::is_recent) {
            machines.extend(lineage.missing_from(&self.members));
        }
        machines
    }

    /// True if both are copies of one cluster, or of clusters with a common origin.
    fn is_related_to(&self, other: &Self) -> bool {
        !self.ids().is_disjoint(&other.ids())
    }

    fn ids(&self) -> BTreeSet<u64> {
        let predecessors = self.predecessors().into_iter().map(|cluster| cluster.cluster_id);
        let members = self.members.iter().map(|member| member.id);
        predecessors.chain(members).chain(self.cluster_id).collect()
    }
}

/// Returns the copies that are related to one of `own`, directly or through other copies. A snapshot file
/// knows only its members, and a later cluster knows only the IDs of the clusters before it.
pub(super) fn related_to<'a>(own: &'a [Trace], all: &'a [Trace]) -> Vec<&'a Trace> {
    let mut related: Vec<&Trace> = Vec::new();
    loop {
        let known = || own.iter().chain(related.iter().copied());
        let found: Vec<&Trace> =
            all.iter().filter(|trace| known().any(|it| it.is_related_to(trace))).collect();
        if found.len() == related.len() {
            return found;
        }
        related = found;
    }
}

/// Reads the data that earlier restores, recoveries and joins have set aside in a data directory.
pub(super) fn set_aside_in(data_dir: &Path) -> Vec<Trace> {
    let folders = data_dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    folders
        .filter(|folder| {
            !folder.ends_with("member")
                && (folder.join("VERSION").exists() || folder.join("db").is_dir())
        })
        .filter_map(|folder| Trace::of_directory(&folder))
        .collect()
}

pub(super) fn warn_unreadable(place: &str, error: &anyhow::Error) {
    print_line(&format!(
        "Warning: cannot check {place} for newer data or revoked certificates: {error:#}."
    ));
}
