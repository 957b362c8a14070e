//! Forwards the proposals of a follower's clients to the leader.
//!
//! Each forwarded proposal has the ID of the follower and a number. The leader writes it to the log
//! like its own. The follower applies the entry too, recognises it by its number, and answers its
//! client with the result of its own state machine. So a lost answer of the leader loses nothing.
//!
//! No proposal is made twice: the follower tries again only what certainly did not get into the
//! log. That is what a leader refused, and what was sent to a leader that was lost and is not among
//! the entries before the first entry of a later term.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
use super::core::{RaftContext, RaftNode};
use super::peer_pool::{CallError, PeerChannelKind, PeerPool, with_timeout};
use super::types::{
    ForwardingMember, Proposal, ProposalCallback, ProposalResponder, RefusalSender, Types, refused,
};
use crate::consensus::{RaftStatus, Unavailable};
use crate::memory::Reservation;
use crate::raft::requests::ProposalWaiter;

/// Proposals that this member has forwarded to a leader, by their numbers.
pub struct ForwardedProposals {
    origin: u64,
    next: AtomicU64,
    waiting: Mutex<HashMap<u64, ForwardedProposal>>,
}

/// A forwarded proposal that has no result yet.
struct ForwardedProposal {
    proposal: Proposal,
    waiter: ProposalWaiter,
    /// Term of the leader, which writes the proposal to the log in this term or never. `None` if a
    /// snapshot was installed that may contain it.
    term: Option<u64>,
}

impl ForwardedProposals {
    /// `origin` is the ID of this member.
    pub fn new(origin: u64) -> ForwardedProposals {
        // Entries that an earlier process forwarded may be applied again, so their numbers must not
        // be reused.
        ForwardedProposals {
            origin,
            next: AtomicU64::new(rand::random()),
            waiting: Mutex::default(),
        }
    }

    fn add(&self, proposal: Proposal, waiter: ProposalWaiter, term: u64) -> u64 {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(number, ForwardedProposal { proposal, waiter, term: Some(term) });
        number
    }

    /// True if this member has forwarded the proposal, and its caller may still wait.
    pub fn has_waiter(&self, origin: u64, number: u64) -> bool {
        origin == self.origin && self.lock().contains_key(&number)
    }

    /// Removes a proposal that is being applied and returns its waiter. `None` if another member
    /// forwarded it, or if its caller has stopped waiting.
    pub fn take(&self, proposal: &Proposal) -> Option<ProposalWaiter> {
        let (origin, number) = proposal.origin()?;
        if origin != self.origin {
            return None;
        }
        self.lock().remove(&number).map(|sent| sent.waiter)
    }

    /// Removes and returns the proposals that were sent to leaders of terms before `applied`, the
    /// term of an entry applied here. If they had got into the log, they would have been applied
    /// before that entry.
    pub fn take_stale(&self, applied: u64) -> Vec<(Proposal, ProposalWaiter)> {
        let mut waiting = self.lock();
        let lost = waiting.extract_if(|_, sent| sent.term.is_some_and(|term| term < applied));
        lost.map(|(_, sent)| (sent.proposal, sent.waiter)).collect()
    }

    /// Marks that a snapshot may contain any of the proposals: it replaces entries that this member
    /// has not seen. Must be called before the snapshot's store is in use.
    pub fn on_snapshot_installed(&self) {
        self.lock().values_mut().for_each(|sent| sent.term = None);
    }

    /// Drops proposals whose callers have stopped waiting.
    pub fn sweep(&self) {
        self.lock().retain(|_, sent| sent.waiter.is_waiting());
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, ForwardedProposal>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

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
                let Some(sent) = forwarded.lock().remove(number) else { continue };
                let ForwardedProposal { proposal, waiter, .. } = sent;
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
