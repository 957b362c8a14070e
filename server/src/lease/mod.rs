//! Deadlines of leases. The store has the leases; only the leader decides when one expires.
//!
//! - The leader keeps the deadlines in memory and uses its monotonic clock. It proposes to revoke
//!   expired leases. The command is valid only in an entry of the leader's own term, so a deposed
//!   leader revokes nothing.
//! - A lease is renewed in the leader's memory, after a ReadIndex round has confirmed the
//!   leadership, and before the client gets the answer. Nothing is written. Its deadline also moves
//!   when the request arrives, so it does not expire while the answer waits.
//! - A new leader has no record of when a lease was last renewed. So each lease gets its full TTL
//!   again and an election timeout: it may expire late, but never early.
//! - Long leases must expire even if the leader changes often. So their remaining TTL is written to
//!   the log every few minutes, as a lease checkpoint. A client that renews such a lease waits
//!   until its checkpoint is cleared.
//! - Entries of earlier terms may be applied after the election, and they may set or clear
//!   checkpoints. Until all are applied, a new leader revokes no lease and proposes no checkpoint.
//!
//! `deadlines.rs` decides which leases are due. `task.rs` proposes commands, confirms the leadership
//! and answers requests, through the trait `LeaseConsensus` that `raft` implements.

mod deadlines;
pub mod task;

pub use deadlines::Renewal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use deadlines::Deadlines;
use proto::etcdserverpb::LeaseCheckpoint;
use proto::internal::{Command, command::Op};
use store::Refusal;
use store::mutants::{Bug, injected};
use store::mvcc::{Lease, Response};
use tokio::sync::oneshot;

use crate::consensus::Unavailable;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Request of a client about a lease, which only the leader can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    Renew(i64),
    TimeToLive(i64),
}

/// The leader's answer to a [`LeaseRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTtl {
    /// Remaining seconds; `None` if there is no such lease.
    pub ttl: Option<i64>,
    pub granted: i64,
}

/// A lease request that waits for its answer.
#[derive(Debug)]
pub struct PendingLeaseRequest {
    pub request: LeaseRequest,
    /// True if another member sent the request. This member then answers it as the leader, or
    /// answers that it does not lead.
    pub from_peer: bool,
    pub answer: oneshot::Sender<Result<LeaseTtl, Unavailable>>,
}

/// Keeps the deadlines of leases while this member leads. Shared by the state machine, the lease
/// task and the client runtimes.
pub struct Lessor {
    store_handle: Arc<StoreHandle>,
    /// `None` while this member does not lead.
    leading: Mutex<Option<LeaderState>>,
    /// Locked after `leading`, never before it.
    proposed: Mutex<PendingProposals>,
}

/// Proposals of this member as the leader that may still be applied. They are kept because a leader
/// that is without its quorum for a while leads again in the same term.
#[derive(Debug, Default)]
struct PendingProposals {
    /// Proposed checkpoints: the term, and the lease's ID.
    checkpoint_ids: BTreeSet<(u64, i64)>,
    /// Expired leases, with the term in which they expired.
    expired: BTreeMap<i64, u64>,
}

#[derive(Debug)]
struct LeaderState {
    term: u64,
    /// Added to every TTL after an election, because renewals are not replicated.
    grace: Duration,
    deadlines: Deadlines,
}

impl LeaderState {
    /// Updates a lease after a checkpoint of an earlier leader was applied.
    fn on_inherited_checkpoint(&mut self, lease: Lease, now: Instant) {
        match lease.remaining {
            // The checkpoint was cleared for a renewal, and the client may already have the answer.
            0 => self.deadlines.on_checkpoint_cleared(&lease, self.grace, now),
            _ => self.deadlines.on_checkpoint_applied(lease.id),
        }
    }
}

impl Lessor {
    pub fn new(store_handle: Arc<StoreHandle>) -> Self {
        Self { store_handle, leading: Mutex::new(None), proposed: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Option<LeaderState>> {
        self.leading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn proposed(&self) -> MutexGuard<'_, PendingProposals> {
        self.proposed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called when this member leads in `term`. The time of all leases begins at this moment.
    pub fn start_leading(&self, term: u64, grace: Duration) {
        let mut leading = self.lock();
        if leading.as_ref().is_none_or(|leading| leading.term != term) {
            // Read under the lock, so that commands that are applied meanwhile wait for it.
            let leases = self.store_handle.load().leases();
            let mut now = Instant::now();
            if injected(Bug::NewLeaderEndsLeases) {
                now -= Duration::from_secs(60);
            }
            let mut deadlines = Deadlines::after_election(&leases, grace, now);
            let mut proposed = self.proposed();
            for (_, id) in proposed.checkpoint_ids.range((term, i64::MIN)..=(term, i64::MAX)) {
                deadlines.expect_checkpoint(*id);
            }
            proposed.expired.retain(|_, expired_term| *expired_term == term);
            proposed.expired.keys().for_each(|id| deadlines.expire(*id, now));
            *leading = Some(LeaderState { term, grace, deadlines });
        }
    }

    /// Called when this member does not lead.
    pub fn stop_leading(&self) {
        *self.lock() = None;
    }

    /// Updates the deadlines after a command was applied.
    pub fn applied(&self, command: &Command, outcome: &Result<Response, Refusal>) {
        match (&command.op, outcome) {
            (_, Ok(Response::LeaseGrant(granted))) => {
                if let Some(leading) = &mut *self.lock() {
                    leading.deadlines.grant(granted.id, granted.ttl, Instant::now());
                }
            }
            (Some(Op::LeaseRevoke(revoke)), Ok(Response::LeaseRevoke(_))) => {
                let mut leading = self.lock();
                self.proposed().expired.remove(&revoke.id);
                if let Some(leading) = &mut *leading {
                    leading.deadlines.remove(revoke.id);
                }
            }
            (Some(Op::LeaseCheckpoint(request)), Ok(_)) => {
                let mut leading = self.lock();
                // The leader that proposed a checkpoint in this term updates its state itself.
                let Some(leading) = leading.as_mut().filter(|it| it.term != command.only_in_term)
                else {
                    return;
                };
                let store = self.store_handle.load();
                let leases = request.checkpoints.iter().filter_map(|it| store.lease(it.id));
                leases.for_each(|lease| leading.on_inherited_checkpoint(lease, Instant::now()));
            }
            _ => {}
        }
    }

    /// Returns expired leases, and the term in which to revoke them.
    pub fn due(&self, max: usize) -> Option<(u64, Vec<i64>)> {
        self.due_at(max, Instant::now())
    }

    fn due_at(&self, max: usize, now: Instant) -> Option<(u64, Vec<i64>)> {
        let mut leading = self.lock();
        let leading = leading.as_mut().filter(|leading| self.has_caught_up(leading))?;
        let due = leading.deadlines.due(max, now);
        self.proposed().expired.extend(due.iter().map(|id| (*id, leading.term)));
        Some((leading.term, due)).filter(|(_, due)| !due.is_empty())
    }

    /// True if [`Lessor::due`] has returned the lease in this term, and it still exists.
    pub fn has_expired(&self, term: u64, id: i64) -> bool {
        self.proposed().expired.get(&id) == Some(&term)
    }

    /// Returns checkpoints for long leases, and the term in which to propose them.
    pub fn due_checkpoints(&self, max: usize) -> Option<(u64, Vec<LeaseCheckpoint>)> {
        let mut leading = self.lock();
        let leading = leading.as_mut().filter(|leading| self.has_caught_up(leading))?;
        let checkpoints = leading.deadlines.due_checkpoints(max, Instant::now());
        self.proposed().checkpoint_ids.extend(checkpoints.iter().map(|it| (leading.term, it.id)));
        Some((leading.term, checkpoints)).filter(|(_, checkpoints)| !checkpoints.is_empty())
    }

    /// True once all entries of earlier terms are applied. Until then, one of them may extend a
    /// lease.
    fn has_caught_up(&self, leading: &LeaderState) -> bool {
        self.store_handle.load().applied().term >= leading.term
    }

    /// Moves the deadline of a lease before its renewal can be answered. This needs no confirmation of
    /// the leadership, because a lease may always expire late.
    pub fn extend(&self, id: i64) {
        if let Some(leading) = &mut *self.lock()
            && let Some(lease) = self.store_handle.load().lease(id)
            && !injected(Bug::ForgetsRenewals)
        {
            leading.deadlines.extend(id, lease.ttl, Instant::now());
        }
    }

    /// Renews a lease as the leader. Returns the term, the TTL in seconds, and the result. `None`
    /// if this member does not lead.
    pub fn renew(&self, id: i64) -> Option<(u64, i64, Renewal)> {
        let mut leading = self.lock();
        let LeaderState { term, deadlines, .. } = leading.as_mut()?;
        let Some(lease) = self.store_handle.load().lease(id) else {
            return Some((*term, 0, Renewal::Unknown));
        };
        if injected(Bug::ForgetsRenewals) {
            return Some((*term, lease.ttl, Renewal::Renewed));
        }
        let renewal = deadlines.renew(id, lease.ttl, Instant::now());
        METRICS.leases.renewed.add(u64::from(renewal == Renewal::Renewed));
        Some((*term, lease.ttl, renewal))
    }

    /// Records that checkpoints proposed in this term were applied, or never will be.
    pub fn settle_checkpoints(&self, term: u64, ids: impl IntoIterator<Item = i64>) {
        let mut leading = self.lock();
        let mut leading = leading.as_mut().filter(|leading| leading.term == term);
        let mut proposed = self.proposed();
        for id in ids {
            proposed.checkpoint_ids.remove(&(term, id));
            if let Some(leading) = &mut leading {
                leading.deadlines.settle_checkpoint(id);
            }
        }
    }

    /// Records that checkpoints were cleared in this term, if that is still the term.
    pub fn on_checkpoints_cleared(&self, term: u64, ids: impl IntoIterator<Item = i64>) {
        let mut leading = self.lock();
        let Some(leading) = leading.as_mut().filter(|leading| leading.term == term) else { return };
        let store = self.store_handle.load();
        let has_checkpoint = |id: i64| store.lease(id).is_some_and(|lease| lease.remaining != 0);
        let cleared = ids.into_iter().filter(|id| !has_checkpoint(*id));
        cleared.for_each(|id| leading.deadlines.clear_checkpoint(id));
    }

    /// Remaining and granted TTL of a lease; `None` if this member does not lead.
    pub fn time_to_live(&self, id: i64) -> Option<LeaseTtl> {
        let store = self.store_handle.load();
        let remaining = self.lock().as_ref()?.deadlines.remaining_time(id, Instant::now());
        let Some((lease, remaining)) = store.lease(id).zip(remaining) else {
            return Some(LeaseTtl::default());
        };
        Some(LeaseTtl { ttl: Some(remaining.as_secs() as i64), granted: lease.ttl })
    }

    /// IDs of all leases at this member. At the leader, those that expire first come first.
    pub fn list(&self) -> Vec<i64> {
        match &*self.lock() {
            Some(leading) => leading.deadlines.in_order(),
            None => self.store_handle.load().leases().iter().map(|lease| lease.id).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::RaftStatus;
    use proto::etcdserverpb::{LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest};
    use proto::peer::{LeaseAnswer, LeaseQuestion};
    use store::LogId;
    use store::engine::MemoryEngine;
    use store::mvcc::{ApplyInput, Store, StoreOptions};
    use tokio::sync::{mpsc, watch};

    const ID: i64 = 7;
    const TTL: i64 = 1000;

    /// A member with a lease. It has applied a checkpoint of an earlier leader for that lease.
    struct Member {
        lessor: Lessor,
    }

    impl Member {
        fn new(remaining_ttl: i64) -> Self {
            let store =
                Store::open(Arc::new(MemoryEngine::default()), StoreOptions::default()).unwrap();
            let member = Self { lessor: Lessor::new(Arc::new(StoreHandle::new(store))) };
            member.apply(1, Op::LeaseGrant(LeaseGrantRequest { id: ID, ttl: TTL }));
            member.checkpoint(1, remaining_ttl);
            member
        }

        /// Applies a command that is valid in `term` only, in an entry of that term.
        fn apply(&self, term: u64, op: Op) {
            let command = Command { only_in_term: term, ..Command::from(op) };
            let outcome = self.apply_entry(term, ApplyInput::Command(&command));
            self.lessor.applied(&command, &outcome);
        }

        fn apply_entry(&self, term: u64, input: ApplyInput<'_>) -> Result<Response, Refusal> {
            let store = self.lessor.store_handle.load();
            let id = LogId { term, index: store.applied().index + 1 };
            store.apply(id, input).unwrap().outcome
        }

        fn checkpoint(&self, term: u64, remaining_ttl: i64) {
            let checkpoints = vec![LeaseCheckpoint { id: ID, remaining_ttl }];
            self.apply(term, Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }));
        }

        fn remaining(&self) -> i64 {
            self.lessor.time_to_live(ID).unwrap().ttl.unwrap()
        }

        fn renew(&self) -> Renewal {
            self.lessor.renew(ID).unwrap().2
        }
    }

    /// A leader that has its quorum, but whose proposals are never committed.
    #[derive(Clone)]
    struct StalledDisks {
        status: watch::Sender<RaftStatus>,
        proposed: mpsc::UnboundedSender<Command>,
    }

    impl task::LeaseConsensus for StalledDisks {
        fn member_id(&self) -> u64 {
            1
        }

        fn election_timeout(&self) -> Duration {
            Duration::from_secs(60)
        }

        fn watch_status(&self) -> watch::Receiver<RaftStatus> {
            self.status.subscribe()
        }

        async fn propose(&self, command: Command) -> bool {
            self.proposed.send(command).unwrap();
            std::future::pending().await
        }

        async fn confirm_leadership(&self) -> bool {
            true
        }

        async fn ask_leader(&self, _: u64, _: Vec<LeaseQuestion>) -> Vec<LeaseAnswer> {
            unreachable!("this member leads")
        }
    }

    #[tokio::test]
    async fn a_renewal_that_waits_for_the_log_does_not_delay_others() {
        let member = Member::new(5);
        member.apply(1, Op::LeaseGrant(LeaseGrantRequest { id: ID + 1, ttl: 10 }));
        let status = watch::Sender::new(RaftStatus { leader: 1, term: 1, ..RaftStatus::default() });
        let ((proposed, mut proposals), (request_tx, requests)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let consensus = StalledDisks { status, proposed };
        let lessor = Arc::new(member.lessor);
        task::start(consensus, lessor.clone(), request_tx.clone(), requests);
        let renew = |id| {
            let (answer, answered) = oneshot::channel();
            let request = LeaseRequest::Renew(id);
            request_tx.send(PendingLeaseRequest { request, from_peer: false, answer }).unwrap();
            answered
        };
        let mut with_checkpoint = renew(ID);
        assert!(matches!(proposals.recv().await.unwrap().op, Some(Op::LeaseCheckpoint(_))));
        let other = tokio::time::timeout(Duration::from_secs(30), renew(ID + 1)).await;
        assert_eq!(other.expect("it does not wait for the log").unwrap().unwrap().ttl, Some(10));
        assert!(with_checkpoint.try_recv().is_err(), "the checkpoint is still in the log");
        assert!(
            lessor.time_to_live(ID).unwrap().ttl > Some(TTL / 2),
            "it does not expire meanwhile"
        );
    }

    #[test]
    fn a_checkpoint_cleared_before_an_election_counts_after_it() {
        let member = Member::new(5);
        member.lessor.start_leading(2, Duration::ZERO);
        assert!(member.remaining() <= 5);
        // The client got the answer that the lease has its full TTL again.
        member.checkpoint(1, 0);
        assert!(member.remaining() > TTL / 2, "{}", member.remaining());
        assert_eq!(member.renew(), Renewal::Renewed);
    }

    #[test]
    fn a_checkpoint_of_the_previous_leader_can_be_cleared() {
        let member = Member::new(0);
        member.lessor.start_leading(2, Duration::ZERO);
        member.checkpoint(1, 5);
        assert_eq!(member.renew(), Renewal::HasCheckpoint);
        assert!(member.remaining() > TTL / 2, "late at most");
        member.checkpoint(2, 0);
        assert_eq!(member.renew(), Renewal::HasCheckpoint);
        member.lessor.on_checkpoints_cleared(2, [ID]);
        assert_eq!(member.renew(), Renewal::Renewed);
    }

    #[test]
    fn a_leader_that_regains_its_quorum_knows_pending_checkpoints() {
        let member = Member::new(0);
        member.lessor.start_leading(1, Duration::ZERO);
        member.lessor.proposed().checkpoint_ids.insert((1, ID));
        member.lessor.stop_leading();
        member.lessor.start_leading(1, Duration::ZERO);
        assert_eq!(member.renew(), Renewal::Undecided);
        member.checkpoint(1, 5);
        member.lessor.settle_checkpoints(1, [ID]);
        assert_eq!(member.renew(), Renewal::HasCheckpoint);
        assert!(member.lessor.proposed().checkpoint_ids.is_empty());
    }

    /// No client may get the answer that a lease was renewed if its revocation may be in the log.
    #[test]
    fn a_leader_that_regains_its_quorum_renews_no_expired_lease() {
        let member = Member::new(0);
        member.lessor.start_leading(1, Duration::ZERO);
        let ended = Instant::now() + Duration::from_secs(2 * TTL.unsigned_abs());
        assert_eq!(member.lessor.due_at(9, ended), Some((1, vec![ID])));
        member.lessor.stop_leading();
        member.lessor.start_leading(1, Duration::ZERO);
        member.lessor.extend(ID);
        assert_eq!(member.renew(), Renewal::Undecided);
        assert!(member.lessor.has_expired(1, ID));
        member.apply(1, Op::LeaseRevoke(LeaseRevokeRequest { id: ID }));
        assert_eq!(member.renew(), Renewal::Unknown);
        // Another lease may have the same ID.
        member.apply(1, Op::LeaseGrant(LeaseGrantRequest { id: ID, ttl: TTL }));
        assert!(!member.lessor.has_expired(1, ID));
        member.lessor.stop_leading();
        member.lessor.start_leading(1, Duration::ZERO);
        assert_eq!(member.renew(), Renewal::Renewed);
    }

    #[test]
    fn a_new_leader_revokes_no_lease_before_it_has_caught_up() {
        let member = Member::new(5);
        member.lessor.start_leading(2, Duration::ZERO);
        let ended = Instant::now() + Duration::from_secs(60);
        assert_eq!(member.lessor.due_at(9, ended), None);
        member.checkpoint(1, 0);
        assert_eq!(member.lessor.due_at(9, ended), None);
        member.apply_entry(2, ApplyInput::Blank).unwrap();
        assert_eq!(member.lessor.due_at(9, ended), None);
        let ended = ended + Duration::from_secs(TTL.unsigned_abs());
        assert_eq!(member.lessor.due_at(9, ended), Some((2, vec![ID])));
    }
}
