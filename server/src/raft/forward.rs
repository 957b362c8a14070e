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
use proto::peer::refused_proposal::Reason;
use proto::peer::{ProposeRequest, ProposeResponse, RefusedProposal};
use store::mutants::{Bug, injected};
use store::thresholds;
use tokio::sync::mpsc;

use super::admission::ForwardedReservation;
use super::core::{RaftContext, RaftNode};
use super::peer_pool::{CallError, PeerChannelKind, PeerPool, with_timeout};
use super::types::{Proposal, ProposalCallback, ProposalResponder, Types};
use crate::consensus::{RaftStatus, Unavailable};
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

    /// Called for proposals that may be lost, so that later ones do not wait for their timeout.
    fn leave_bulk_window(&self, numbers: &[u64]) {
        let mut waiting = self.lock();
        for number in numbers {
            if let Some(sent) = waiting.get_mut(number) {
                sent.waiter.reservation.leave_bulk_window();
            }
        }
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
    for Batch { numbers, payloads, .. } in batches {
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
                    forwarded.leave_bulk_window(&numbers);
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
    refusal_tx: mpsc::UnboundedSender<RefusedProposal>,
) -> Result<(), AcceptError> {
    let status = context.status();
    let leads = status.leader == context.member_id && status.term == request.term;
    let bytes = request.proposals.iter().map(Bytes::len).sum();
    let Some(_reservation) = context.admission.claim_forwarded(bytes) else {
        let reason = if leads { Reason::TooManyRequests } else { Reason::NotLeader };
        for position in 0..request.proposals.len() as u32 {
            // The receiver is gone if the other member has stopped waiting.
            let _ = refusal_tx.send(refused(position, reason));
        }
        return Ok(());
    };
    let message = Arc::new(ForwardedMessage { refusal_tx, _reservation });
    if leads {
        // Once for all proposals. If it was not enough, each is refused below.
        let _ = context.admission.wait_for_checkpoint().await;
    }
    for (position, payload) in (0..).zip(request.proposals) {
        // Copied, because any part of the message would keep its whole buffer in memory.
        let proposal = Proposal::decode(Bytes::copy_from_slice(&payload));
        let proposal =
            proposal.map_err(|_| AcceptError::Malformed("a proposal is not a command"))?;
        // Every member must be able to decode each log entry, or none of them can continue.
        if proposal.command().is_err() {
            return Err(AcceptError::Malformed("a proposal's command is malformed"));
        }
        let reason = match context.admission.accept(&proposal) {
            _ if !leads => Reason::NotLeader,
            Err(Unavailable::NoSpace) => Reason::NoSpace,
            Err(_) => Reason::TooManyRequests,
            Ok(()) => {
                let callback = ProposalCallback::Peer { position, message: message.clone() };
                let write = raft.write(proposal).with_leader(CommittedLeaderId::new(request.term));
                write
                    .responder(ProposalResponder::new(callback))
                    .await
                    .map_err(AcceptError::Stopped)?;
                continue;
            }
        };
        message.refuse(position, reason);
    }
    Ok(())
}

/// A message from another member with proposals that have no result yet.
pub struct ForwardedMessage {
    refusal_tx: mpsc::UnboundedSender<RefusedProposal>,
    _reservation: ForwardedReservation,
}

impl ForwardedMessage {
    pub fn refuse(&self, position: u32, reason: Reason) {
        // The receiver is gone if the other member has stopped waiting.
        let _ = self.refusal_tx.send(refused(position, reason));
    }
}

fn refused(position: u32, reason: Reason) -> RefusedProposal {
    RefusedProposal { position, reason: reason.into() }
}
