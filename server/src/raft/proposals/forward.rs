//! Forwards the proposals of a follower's clients to the leader.
//!
//! Each forwarded proposal has the ID of the follower and a number. The leader writes it to the log
//! like its own. The follower applies the entry too, recognises it by its number, and answers its
//! client with the result of its own state machine. So a lost answer of the leader loses nothing.
//!
//! No proposal is made twice: the follower tries again only what certainly did not get into the
//! log. That is what a leader refused, and what was sent to a leader that was lost and is not among
//! the entries before the first entry of a later term.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::Fatal;
use openraft::vote::leader_id_std::CommittedLeaderId;
use proto::internal::Command;
use proto::peer::refused_proposal::Reason;
use proto::peer::{ProposeRequest, ProposeResponse};
use store::mutants::{Bug, injected};
use store::thresholds;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::admission;
use super::command::Proposal;
use super::forwarded::ForwardedProposals;
use super::requests::ProposalWaiter;
use crate::consensus::{RaftStatus, Unavailable};
use crate::memory::Reservation;
use crate::raft::context::RaftContext;
use crate::raft::node::RaftNode;
use crate::raft::peer::pool::{CallError, PeerChannelKind, PeerPool, with_timeout};
use crate::raft::types::{
    ForwardingMember, ProposalCallback, ProposalResponder, RefusalSender, Types, refused,
};

/// Sends proposals to the leader in `status`. Those that could not be sent, or that the receiver
/// refused because it does not lead in this term, return through `retry_tx`.
pub fn send(
    pool: &PeerPool,
    forwarded: &Arc<ForwardedProposals>,
    retry_tx: &mpsc::UnboundedSender<(Proposal, ProposalWaiter)>,
    status: RaftStatus,
    proposals: impl IntoIterator<Item = (Proposal, ProposalWaiter)>,
    timeout: Duration,
) {
    let RaftStatus { leader, term, .. } = status;
    let mut batch = Batch::default();
    let mut batches = Vec::new();
    for (proposal, waiter) in proposals {
        batch.window_places.push(waiter.window_place.clone());
        let number = forwarded.add(proposal.clone(), waiter, term);
        let payload = proposal.forwarded(forwarded.origin, number);
        batch.bytes += payload.len();
        batch.numbers.push(number);
        batch.payloads.push(payload);
        if batch.bytes >= thresholds().forward_bytes {
            batches.push(std::mem::take(&mut batch));
        }
    }
    if !batch.numbers.is_empty() {
        batches.push(batch);
    }
    for Batch { numbers, payloads, window_places, .. } in batches {
        let mut connection = pool.to(leader, PeerChannelKind::Request);
        let (forwarded, retry_tx) = (forwarded.clone(), retry_tx.clone());
        tokio::spawn(async move {
            let identity = Some(connection.identity());
            let request = ProposeRequest { identity, term, proposals: payloads };
            let refusals = match with_timeout(timeout, connection.client.propose(request)).await {
                Ok(ProposeResponse { refused }) => refused,
                Err(error)
                    if matches!(error, CallError::NotSent(_))
                        || injected(Bug::ResendsProposals) =>
                {
                    (0..numbers.len() as u32).map(|at| refused(at, Reason::NotLeader)).collect()
                }
                // They may be in the log. The entries that are applied next will show it.
                Err(error) => {
                    tracing::debug!(%error, "cannot send proposals to the leader");
                    // Later proposals must not wait for the time limit of these.
                    window_places.iter().for_each(|place| place.resize(0));
                    return;
                }
            };
            for refusal in refusals {
                let Some(number) = numbers.get(refusal.position as usize) else { continue };
                let Some((proposal, waiter)) = forwarded.take_refused(*number) else { continue };
                match refusal.reason() {
                    // The raft thread ends only when the process stops.
                    Reason::NotLeader => drop(retry_tx.send((proposal, waiter))),
                    Reason::NoSpace => waiter.failed(Unavailable::NoSpace),
                    Reason::TooManyRequests => waiter.failed(Unavailable::TooManyRequests),
                }
            }
        });
    }
}

#[derive(Default)]
struct Batch {
    bytes: usize,
    numbers: Vec<u64>,
    payloads: Vec<Bytes>,
    /// Held until the leader responds, even if the clients give up. That limits what waits at the leader.
    window_places: Vec<Reservation>,
}

/// Error of [`accept`]. Proposals before the one that failed may already be in the log.
pub enum AcceptError {
    Malformed(&'static str),
    Stopped(Fatal<Types>),
}

/// Writes another member's proposals to the log. Refusals are sent to `refusal_tx`. All proposals are
/// decided once it is dropped.
pub async fn accept(
    raft: &RaftNode,
    context: &RaftContext,
    request: ProposeRequest,
    refusal_tx: RefusalSender,
) -> Result<(), AcceptError> {
    let (arrived, mut proposals) =
        (Instant::now(), (0..).zip(request.proposals).collect::<Vec<_>>());
    proposals.sort_by_key(|(_, payload)| !admission::is_small(payload.len()));
    for (position, payload) in proposals {
        let sender = ForwardingMember { position, refusal_tx: refusal_tx.clone() };
        // Copied, because any part of the message would keep its whole buffer in memory.
        let proposal = Proposal::decode(Bytes::copy_from_slice(&payload));
        let proposal =
            proposal.map_err(|_| AcceptError::Malformed("a proposal is not a command"))?;
        // Every member must be able to decode each log entry, or none of them can continue.
        let Ok(Command { op: Some(op), .. }) = proposal.command() else {
            return Err(AcceptError::Malformed("a proposal's command is malformed"));
        };
        let status = context.status();
        if status.leader != context.member_id || status.term != request.term {
            sender.refuse(Reason::NotLeader);
            continue;
        }
        match context.admission.admit(&op, proposal.command_len(), arrived).await {
            Err(Unavailable::NoSpace) => sender.refuse(Reason::NoSpace),
            Err(_) => sender.refuse(Reason::TooManyRequests),
            Ok(_window_place) => {
                let responder =
                    ProposalResponder::new(ProposalCallback::Peer { sender, _window_place });
                let write = raft.write(proposal).with_leader(CommittedLeaderId::new(request.term));
                write.responder(responder).await.map_err(AcceptError::Stopped)?;
            }
        }
    }
    Ok(())
}
