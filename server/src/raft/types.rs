//! The types that openraft is instantiated with, and their conversions.
//!
//! openraft counts log positions from 0, with `None` for "nothing yet". Everything outside this
//! folder counts from 1, as etcd does, with 0 for "nothing yet".

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use openraft::RaftTypeConfig;
use openraft::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::raft::responder::Responder;
use openraft::vote::leader_id_std;
use prost::Message;
use proto::internal;
use proto::peer::RefusedProposal;
use proto::peer::refused_proposal::Reason;
use store::LogId;
use store::entry::{BLANK, MEMBERSHIP};
use tokio::sync::{mpsc, oneshot};

use super::membership::request::Node;
use super::proposals::command::{Outcome, Proposal};
use super::proposals::requests::ProposalWaiter;
use crate::consensus::Unavailable;
use crate::memory::Reservation;
use crate::storage::snapshots::SnapshotInfo;

/// openraft's type parameters: etcd's IDs and terms, and kvd's proposals and results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl RaftTypeConfig for Types {
    type D = Proposal;
    type R = Outcome;
    type NodeId = u64;
    type Node = Node;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::vote::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Node>;
    type Payload = openraft::EntryPayload<Proposal, Membership>;
    type Entry = openraft::Entry<leader_id_std::CommittedLeaderId<u64>, Self::Payload>;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type Entry = <Types as RaftTypeConfig>::Entry;
pub type Payload = <Types as RaftTypeConfig>::Payload;
pub type Membership = openraft::Membership<u64, Node>;

/// Encodes the payload of an entry as the log stores it.
pub fn encode_payload(payload: &Payload) -> Bytes {
    match payload {
        openraft::EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        openraft::EntryPayload::Normal(proposal) => proposal.payload(),
        openraft::EntryPayload::Membership(membership) => {
            let message = membership_message(membership);
            let mut bytes = BytesMut::with_capacity(1 + message.encoded_len());
            bytes.put_u8(MEMBERSHIP);
            message.encode(&mut bytes).expect("a buffer grows as needed");
            bytes.freeze()
        }
    }
}

/// # Errors
/// If the payload is malformed: the log's checksums were right, but another program wrote it.
pub fn decode_payload(bytes: Bytes) -> Result<Payload, String> {
    match bytes.first() {
        Some(&BLANK) => Ok(openraft::EntryPayload::Blank),
        Some(&MEMBERSHIP) => {
            let malformed = |what: &dyn fmt::Display| format!("membership entry: {what}");
            let message = internal::Membership::decode(&bytes[1..]).map_err(|e| malformed(&e))?;
            let membership = membership(&message).map_err(|e| malformed(&e))?;
            Ok(openraft::EntryPayload::Membership(membership))
        }
        _ => Proposal::decode(bytes).map(openraft::EntryPayload::Normal),
    }
}

pub fn membership_message(membership: &Membership) -> internal::Membership {
    internal::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|ids| internal::VoterSet { ids: ids.iter().copied().collect() })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| internal::MemberNode {
                id: *id,
                peer_urls: node.peer_urls.clone(),
                name: node.name.clone(),
                to_vote: node.to_vote,
            })
            .collect(),
    }
}

/// Checks that [`stored_membership`] can convert this message.
pub fn check_membership(message: &internal::Membership) -> Result<(), String> {
    membership(message).map(drop)
}

/// # Errors
/// If a set of voters is empty, or a voter has no node.
fn membership(message: &internal::Membership) -> Result<Membership, String> {
    if message.configs.iter().any(|set| set.ids.is_empty()) {
        return Err("a set of voters is empty".into());
    }
    let configs = message.configs.iter().map(|set| set.ids.iter().copied().collect()).collect();
    let nodes: std::collections::BTreeMap<u64, Node> = message
        .nodes
        .iter()
        .map(|node| {
            let internal::MemberNode { id, peer_urls, name, to_vote } = node.clone();
            (id, Node { name, peer_urls, to_vote })
        })
        .collect();
    Membership::new(configs, nodes).map_err(|error| error.to_string())
}

pub fn stored_membership(
    stored: Option<(LogId, internal::Membership)>,
) -> StoredMembershipOf<Types> {
    match stored {
        Some((id, message)) => {
            let membership = membership(&message).expect("it was checked when it came");
            openraft::StoredMembership::new(openraft_log_id(id), membership)
        }
        None => openraft::StoredMembership::default(),
    }
}

/// Converts openraft's log ID. Its index rises by 1.
pub fn log_id(id: &LogIdOf<Types>) -> LogId {
    LogId { term: *id.leader_id, index: id.index + 1 }
}

/// Log ID up to which a member must have applied the log to serve the read.
pub fn read_index(read: &ReadLogId<Types>) -> LogId {
    LogId { term: **read.committed_leader_id(), index: read.index() + 1 }
}

/// Converts a log ID to openraft's. `None` for index 0.
pub fn openraft_log_id(id: LogId) -> Option<LogIdOf<Types>> {
    let index = id.index.checked_sub(1)?;
    Some(openraft::LogId::new(leader_id_std::CommittedLeaderId::new(id.term), index))
}

pub fn encode_vote(vote: &VoteOf<Types>) -> Bytes {
    let leader = vote.leader_id();
    let message = internal::Vote {
        term: leader.term,
        member_id: leader.voted_for,
        committed: vote.is_committed(),
    };
    Bytes::from(message.encode_to_vec())
}

pub fn decode_vote(bytes: &[u8]) -> Result<VoteOf<Types>, prost::DecodeError> {
    let message = internal::Vote::decode(bytes)?;
    Ok(match message.committed {
        true => openraft::vote::Vote::new_committed(message.term, message.member_id),
        false => openraft::vote::Vote::new(message.term, message.member_id),
    })
}

pub fn snapshot_meta(info: &SnapshotInfo) -> SnapshotMetaOf<Types> {
    openraft::SnapshotMeta {
        last_log_id: openraft_log_id(info.applied),
        last_membership: stored_membership(info.membership.clone()),
    }
}

/// Receiver of a proposal's result.
pub enum ProposalCallback {
    /// A client of this member. A proposal that did not get into the log returns through `retry_tx`.
    Client {
        waiter: ProposalWaiter,
        proposal: Proposal,
        retry_tx: mpsc::UnboundedSender<(Proposal, ProposalWaiter)>,
    },
    /// Another member, which is notified of a refusal only. It gets the result of an accepted
    /// proposal by applying the entry.
    Peer { sender: ForwardingMember, _window_place: Reservation },
    /// The lease task of this leader. It receives true if the proposal was applied. A refused
    /// proposal is not tried again.
    Lessor(oneshot::Sender<bool>),
}

pub type RefusalSender = mpsc::UnboundedSender<RefusedProposal>;

/// The member that has forwarded a proposal, and the position of that in its message.
pub struct ForwardingMember {
    pub position: u32,
    pub refusal_tx: RefusalSender,
}

impl ForwardingMember {
    pub fn refuse(self, reason: Reason) {
        // The receiver is gone if the other member has stopped waiting.
        let _ = self.refusal_tx.send(refused(self.position, reason));
    }
}

pub fn refused(position: u32, reason: Reason) -> RefusedProposal {
    RefusedProposal { position, reason: reason.into() }
}

/// Responder for openraft, which is generic over the result that a responder receives. The function
/// pointer binds this one to the only type of result it can get, without an allocation per
/// proposal.
pub struct ProposalResponder<T> {
    callback: ProposalCallback,
    deliver: fn(ProposalCallback, T),
}

impl ProposalResponder<ClientWriteResult<Types>> {
    pub fn new(callback: ProposalCallback) -> Self {
        Self { callback, deliver }
    }
}

impl<T: Send + 'static> Responder<Types, T> for ProposalResponder<T> {
    fn on_complete(self, result: T) {
        (self.deliver)(self.callback, result);
    }
}

fn deliver(callback: ProposalCallback, result: ClientWriteResult<Types>) {
    let refused = matches!(result, Err(ClientWriteError::ForwardToLeader(_)));
    match callback {
        ProposalCallback::Peer { sender, .. } if refused => sender.refuse(Reason::NotLeader),
        ProposalCallback::Client { waiter, proposal, retry_tx } if refused => {
            drop(retry_tx.send((proposal, waiter)))
        }
        ProposalCallback::Lessor(done) => drop(done.send(result.is_ok())),
        ProposalCallback::Peer { .. } => {}
        ProposalCallback::Client { waiter, .. } => match result {
            Ok(response) => waiter.applied(response.data),
            Err(ClientWriteError::LogEntryDiscarded(_)) => waiter.failed(Unavailable::LeaderFailed),
            Err(_) => waiter.failed(Unavailable::Stopped),
        },
    }
}
