//! Replaces a damaged member at its own request, as an operator would: removes it, and adds a learner at the
//! same URLs, which gets its vote when it has caught up. `process/repair` is the side that asks.
//!
//! The request comes over the peer port, so it has that port's authentication, and any voter can serve it.
//!
//! # Invariants
//! - Only the process that answers at a member's peer URL can have that member replaced, so a copy of its
//!   disk on another machine cannot.
//! - The cluster has every entry that the damaged member knows to be committed.
//! - The new ID follows from the old one, so each step can be repeated, also by another member.
//! - One record names the replacement that is under way. The next one waits until that is complete.

use std::sync::Arc;

use client::health::Successor;
use http::{Request, Response, StatusCode};
use serde::{Deserialize, Serialize};
use store::LogId;
use store::cluster::ids;
use store::mvcc::{Member, Store};
use store::wal::Wal;
use tokio::sync::mpsc;

use super::{standby, tokens};
use crate::config::Url;
use crate::consensus::Unavailable;
use crate::net::peer_request::{self, JOIN_TIMEOUT};
use crate::net::tls::Connector;
use crate::raft::membership::request::Node;
use crate::raft::peer::pages::{Process, REPLACEMENT_PATH, ReplacementCall};
use crate::raft::proposals::requests::{Admin, AdminError};
use crate::raft::{Change, ChangeError};
use crate::remedy;
use crate::replica::Replica;
use crate::replica::records::Record;
use crate::telemetry::metrics::METRICS;

const RECORD: &str = "replacement";

/// Start of the reason that a member of another cluster gives.
pub const OTHER_CLUSTER: &str = "it belongs to another cluster";

#[derive(Clone, Copy, Deserialize, Serialize)]
pub struct ReplacementRequest {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Identifies the process that asks.
    pub incarnation: u64,
    /// Term and index of the last entry that the member knows to be committed.
    pub committed: (u64, u64),
    /// The revision up to which its data can be read. A member of kvd 1.2 does not send it.
    pub revision: Option<i64>,
}

impl ReplacementRequest {
    pub fn process(&self) -> Process {
        Process { member_id: self.member_id, incarnation: self.incarnation }
    }

    fn successor_id(&self) -> u64 {
        ids::cluster_id([self.cluster_id, self.member_id])
    }
}

#[derive(Deserialize, Serialize)]
pub enum ReplacementResponse {
    /// The old member is removed, and the learner with this ID is added.
    Replaced(u64),
    /// The request is to be repeated, for this reason.
    Wait(String),
    /// A person has to act. Has the reason and the remedy.
    Refused(String),
}

impl From<Unavailable> for ReplacementResponse {
    fn from(_: Unavailable) -> Self {
        wait("it has no leader")
    }
}

fn wait(why: impl Into<String>) -> ReplacementResponse {
    ReplacementResponse::Wait(why.into())
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq, Serialize)]
pub(super) enum Role {
    Voter,
    Standby,
    /// Its own settings say whether it is to get a vote.
    Learner,
}

/// The latest replacement of the cluster.
#[derive(Clone, Deserialize, Serialize)]
struct Replacement {
    old_id: u64,
    new_id: u64,
    name: String,
    peer_urls: Vec<String>,
    role: Role,
}

impl Replacement {
    fn read(store: &Store) -> Record<Self> {
        Record::read(store, RECORD.to_owned())
    }

    /// True once the new member has the role of the old one, or an operator has removed it.
    fn is_complete(&self, store: &Store) -> bool {
        let has_role =
            |new: &Member| !new.is_learner || self.role != Role::Voter && has_started(new);
        store.is_removed(self.new_id)
            || listed(store, self.new_id).is_some_and(|new| has_role(&new))
    }
}

fn listed(store: &Store, id: u64) -> Option<Member> {
    store.members().into_iter().find(|member| member.id == id)
}

fn has_started(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// Returns the role of the member that this one has replaced, if that was the latest replacement.
pub(super) fn inherited_role(store: &Store, id: u64) -> Option<Role> {
    Replacement::read(store).value.filter(|it| it.new_id == id).map(|it| it.role)
}

/// Returns the learners that do not have the role of the removed member that they replace yet, whether that has
/// asked for its replacement or an operator has.
pub fn unfinished(store: &Store) -> Vec<Successor> {
    let standbys = standby::current(store);
    let mut replacements = Vec::from_iter(Replacement::read(store).value);
    for token in tokens::stored(store) {
        let Some(old_id) = token.replaces else { continue };
        replacements.extend(token.used_by.into_iter().map(|new| Replacement {
            old_id,
            new_id: new.member_id,
            name: new.name,
            peer_urls: vec![new.peer_url],
            role: if standbys.contains(&new.member_id) { Role::Standby } else { Role::Voter },
        }));
    }

    replacements.retain(|it| {
        store.is_removed(it.old_id) && store.is_learner(it.new_id) && !it.is_complete(store)
    });
    let to_successor = |it: Replacement| Successor {
        id: it.new_id,
        old_id: it.old_id,
        name: it.name,
        is_voter: it.role == Role::Voter,
    };
    replacements.into_iter().map(to_successor).collect()
}

pub struct Replacer {
    pub replica: Replica,
    pub cluster_id: u64,
    pub wal: Wal,
    pub connector: Arc<Connector>,
}

impl Replacer {
    /// Answers one request at a time, until the member stops.
    pub async fn serve(self, mut calls: mpsc::Receiver<ReplacementCall>) {
        while let Some((header, sender)) = calls.recv().await {
            let request = serde_json::from_slice(header.as_bytes()).ok();
            let Some(request) = request.filter(|_| !sender.is_closed()) else { continue };
            let decided = self.replace(&request).await;
            let response = decided.map_or_else(|other| other, ReplacementResponse::Replaced);
            // A member that gets no response asks again.
            let _ = sender.send(serde_json::to_string(&response).expect("it is plain text"));
        }
    }

    /// Returns the ID of the new member.
    async fn replace(&self, request: &ReplacementRequest) -> Result<u64, ReplacementResponse> {
        if request.cluster_id != self.cluster_id {
            return Err(wait(format!(
                "{OTHER_CLUSTER}, {:x}; if that was recovered from this one, join it",
                self.cluster_id
            )));
        }
        if self.replica.status().leader == 0 {
            return Err(Unavailable::NoLeader.into());
        }
        self.replica.read_barrier().await?;

        let record = Replacement::read(&self.replica.store());
        let replacement = self.plan(request, record.value.as_ref())?;
        self.check_is_at_its_urls(request, &replacement).await?;
        self.check_has_committed_entries(request)?;
        if self.replica.store().active_alarms().corrupt {
            return Err(wait("the cluster has a CORRUPT alarm, so its own data is in doubt"));
        }

        // A member that is itself a replacement may be damaged before that is complete.
        let is_own = |it: &Replacement| [it.old_id, it.new_id].contains(&request.member_id);
        if let Some(other) = record.value.as_ref().filter(|it| !is_own(it)) {
            self.wait_for(other).await?;
        }
        let is_recorded = record.value.as_ref().is_some_and(|it| it.old_id == request.member_id);
        if !is_recorded && !record.swap(&self.replica, Some(&replacement)).await? {
            return Err(wait("another member is still being replaced"));
        }

        self.carry_out(&replacement).await?;
        Ok(replacement.new_id)
    }

    /// Describes the replacement that is asked for, or the one that an earlier request has begun.
    fn plan(
        &self,
        request: &ReplacementRequest,
        latest: Option<&Replacement>,
    ) -> Result<Replacement, ReplacementResponse> {
        let store = self.replica.store();
        let old_id = request.member_id;
        let new_id = request.successor_id();
        if store.is_removed(old_id) {
            let successor = listed(&self.replica.store(), new_id);
            let is_unused = !store.is_removed(new_id)
                && successor.is_none_or(|new| new.is_learner && !has_started(&new));
            let begun = latest.filter(|it| it.old_id == old_id && is_unused);
            return begun.cloned().ok_or_else(|| ReplacementResponse::Refused(remedy::removed()));
        }

        let old = listed(&self.replica.store(), old_id)
            .ok_or_else(|| wait("it does not list this member"))?;
        let role = match inherited_role(&store, old_id) {
            _ if !old.is_learner => Role::Voter,
            Some(inherited) => inherited,
            None if standby::current(&store).contains(&old_id) => Role::Standby,
            None => Role::Learner,
        };
        Ok(Replacement { old_id, new_id, name: old.name, peer_urls: old.peer_urls, role })
    }

    async fn check_is_at_its_urls(
        &self,
        request: &ReplacementRequest,
        replacement: &Replacement,
    ) -> Result<(), ReplacementResponse> {
        let own_ids = [replacement.old_id, replacement.new_id];
        let urls = replacement.peer_urls.join(",");
        let page = self.page_at(&replacement.peer_urls).await;
        match page.and_then(|page| Process::from_headers(page.headers())) {
            Some(found) if found == request.process() => Ok(()),
            Some(found) if own_ids.contains(&found.member_id) => {
                Err(ReplacementResponse::Refused(remedy::copied()))
            }
            _ => Err(wait(format!(
                "it does not reach this machine at the member's address, {urls}; if that has changed, run \
                 kvctl member update {:x} --peer-urls URL on another member",
                replacement.old_id
            ))),
        }
    }

    /// Every member names its process in this page, but only one that asks for its replacement sends it
    /// with the status OK.
    async fn page_at(&self, peer_urls: &[String]) -> Option<Response<Vec<u8>>> {
        for url in peer_urls.iter().filter_map(|url| Url::parse(url).ok()) {
            let page = peer_request::fetch(&self.connector, &url, Request::get(REPLACEMENT_PATH));
            if let Ok(Ok(page)) = tokio::time::timeout(JOIN_TIMEOUT, page).await {
                return Some(page);
            }
        }
        None
    }

    /// The other disks may have lost writes too, without noticing it.
    fn check_has_committed_entries(
        &self,
        request: &ReplacementRequest,
    ) -> Result<(), ReplacementResponse> {
        let (term, index) = request.committed;
        let committed = LogId { term, index };
        let here = self.wal.log_id(index).ok().flatten();
        if index <= self.replica.store().applied().index && here.is_none_or(|id| id == committed) {
            return Ok(());
        }
        METRICS.raft.peer(request.member_id).set_diverged(request.revision);
        Err(ReplacementResponse::Refused(format!(
            "this member has the committed entry {committed}, which the others lack, so their disks have \
             lost writes too. To keep its data, stop all members and run kvd recover here. To keep \
             theirs, {}",
            remedy::replace(&format!("{:x}", request.member_id), "NAME", "URL")
        )))
    }

    /// Fails while the replacement of another member is under way.
    async fn wait_for(&self, other: &Replacement) -> Result<(), ReplacementResponse> {
        let store = self.replica.store();
        if other.is_complete(&store) {
            return Ok(());
        }
        if store.is_removed(other.old_id) {
            // Its machine may have died in the middle. As a learner, an operator can see and remove it.
            self.carry_out(other).await?;
        } else if self
            .page_at(&other.peer_urls)
            .await
            .is_none_or(|it| it.status() != StatusCode::OK)
        {
            // It has changed nothing yet, and has stopped asking.
            return Ok(());
        }
        Err(wait(format!(
            "{} is being replaced first; if its machine is gone, run kvctl member remove {:x}",
            other.name, other.new_id
        )))
    }

    async fn carry_out(&self, replacement: &Replacement) -> Result<(), ReplacementResponse> {
        let Replacement { old_id, new_id, .. } = *replacement;
        if !self.replica.store().is_removed(old_id) {
            self.change(Change::Remove { id: old_id }).await?;
            tracing::warn!(
                "member {old_id:x} is damaged, and is replaced by {new_id:x} at its request"
            );
        }
        if listed(&self.replica.store(), new_id).is_none() {
            standby::record(&self.replica, new_id, replacement.role == Role::Standby).await?;
            let node = Node { peer_urls: replacement.peer_urls.clone(), ..Node::default() };
            self.change(Change::Add { id: new_id, node, learner: true, replaces: true }).await?;
        }
        Ok(())
    }

    async fn change(&self, change: Change) -> Result<(), ReplacementResponse> {
        self.replica.administer(Admin::Change(change)).await.map_err(|error| match error {
            AdminError::Refused(ChangeError::Unhealthy | ChangeError::NotEnoughStarted) => {
                wait("too few members answer")
            }
            AdminError::Refused(_) => wait("the members have changed meanwhile"),
            _ => Unavailable::NoLeader.into(),
        })
    }
}
