//! The proposals that wait at a follower while the leader has them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::command::Proposal;
use super::requests::ProposalWaiter;

/// Proposals that this member has forwarded to a leader, by their numbers.
pub struct ForwardedProposals {
    pub origin: u64,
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

    pub fn add(&self, proposal: Proposal, waiter: ProposalWaiter, term: u64) -> u64 {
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

    /// Removes a proposal that the leader has refused.
    pub fn take_refused(&self, number: u64) -> Option<(Proposal, ProposalWaiter)> {
        self.lock().remove(&number).map(|sent| (sent.proposal, sent.waiter))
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
