//! Task that expires and renews leases on the leader. Before the leader renews a lease or returns
//! its TTL, a ReadIndex round confirms the leadership. Other members send their requests over the
//! peer service.
//!
//! One batch of requests is under way at a time; requests that arrive meanwhile share the next one.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use proto::internal::Command;
use proto::internal::Stamp;
use proto::internal::command::Op;
use proto::peer::{LeaseAnswer, LeaseQuestion};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::deadlines::{
    EXPIRED_LEASES_MAX, LEASE_CHECK_INTERVAL, LEASE_CHECKPOINTS_MAX, LEASE_REVOKES_MAX,
};
use super::{LeaseRequest, LeaseTtl, Lessor, PendingLeaseRequest, Renewal};
use crate::consensus::{RaftStatus, Unavailable};
use crate::telemetry::metrics::METRICS;
use crate::ticks;

/// Renewals that the lease task takes or answers before the other tasks of the raft thread run.
const LEASE_REQUESTS_PER_TURN: usize = 1024;
/// Delay before a lease request that the leader did not answer is sent again, as in etcd.
const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Consensus as the lease task uses it.
pub trait LeaseConsensus: Clone + Send + Sync + 'static {
    fn member_id(&self) -> u64;

    fn election_timeout(&self) -> Duration;

    fn watch_status(&self) -> watch::Receiver<RaftStatus>;

    /// Proposes a command. Returns true if it was applied.
    fn propose(&self, command: Command) -> impl Future<Output = bool> + Send;

    /// Returns true once a quorum has confirmed that this member led when this was called, and this
    /// member has applied what was committed then.
    fn confirm_leadership(&self) -> impl Future<Output = bool> + Send;

    /// Sends questions to the leader. Returns its answers in the same order, or none if it did not
    /// answer.
    fn ask_leader(
        &self,
        leader: u64,
        questions: Vec<LeaseQuestion>,
    ) -> impl Future<Output = Vec<LeaseAnswer>> + Send;
}

/// Context that the lease task shares with the tasks it spawns.
#[derive(Clone)]
struct LeaseContext<C> {
    consensus: C,
    status: watch::Receiver<RaftStatus>,
    lessor: Arc<Lessor>,
}

/// The lease task. It runs on the raft thread.
struct LeaseTask<C> {
    context: LeaseContext<C>,
    request_tx: mpsc::UnboundedSender<PendingLeaseRequest>,
    waiting: Vec<PendingLeaseRequest>,
    /// Signals that the batch under way has ended.
    batch_done_tx: mpsc::UnboundedSender<()>,
    is_batch_running: bool,
    /// Expired leases that are still to be revoked, each with the term in which it was found to
    /// have expired.
    expired_leases: VecDeque<(u64, i64)>,
    revoking: JoinSet<()>,
}

/// Starts the lease task. `request_tx` is the sending end of `requests`.
pub fn start(
    consensus: impl LeaseConsensus,
    lessor: Arc<Lessor>,
    request_tx: mpsc::UnboundedSender<PendingLeaseRequest>,
    requests: mpsc::UnboundedReceiver<PendingLeaseRequest>,
) {
    let (batch_done_tx, batch_done_rx) = mpsc::unbounded_channel();
    let status = consensus.watch_status();
    let task = LeaseTask {
        context: LeaseContext { consensus, status, lessor },
        request_tx,
        waiting: Vec::new(),
        batch_done_tx,
        is_batch_running: false,
        expired_leases: VecDeque::new(),
        revoking: JoinSet::new(),
    };
    tokio::spawn(task.run(requests, batch_done_rx));
}

impl<C: LeaseConsensus> LeaseTask<C> {
    async fn run(
        mut self,
        mut request_rx: mpsc::UnboundedReceiver<PendingLeaseRequest>,
        mut batch_done_rx: mpsc::UnboundedReceiver<()>,
    ) {
        let mut status = self.context.status.clone();
        let mut interval = ticks::interval(LEASE_CHECK_INTERVAL);
        self.update_role();
        loop {
            tokio::select! {
                biased;
                changed = status.changed() => match changed {
                    Ok(()) => self.update_role(),
                    // openraft has stopped, and the process ends.
                    Err(_) => return,
                },
                Some(()) = batch_done_rx.recv() => self.is_batch_running = false,
                Some(_) = self.revoking.join_next() => {}
                _ = interval.tick() => self.collect_expired(),
                Some(call) = request_rx.recv() => self.receive_all(call, &mut request_rx).await,
            }
            self.revoke();
            self.start_batch();
        }
    }

    /// Takes all requests that have arrived. Other tasks run meanwhile, but no lease is found expired.
    async fn receive_all(
        &mut self,
        first: PendingLeaseRequest,
        request_rx: &mut mpsc::UnboundedReceiver<PendingLeaseRequest>,
    ) {
        let others = std::iter::from_fn(|| request_rx.try_recv().ok());
        for (number, call) in (1..).zip([first].into_iter().chain(others)) {
            self.receive(call);
            if number % LEASE_REQUESTS_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Queues a request. A renewal moves the deadline at once, because its answer may wait for the
    /// disk until the old deadline has passed.
    fn receive(&mut self, call: PendingLeaseRequest) {
        if call.answer.is_closed() {
            return;
        }
        if let LeaseRequest::Renew(id) = call.request {
            self.context.lessor.extend(id);
        }
        self.waiting.push(call);
    }

    /// Starts or ends the lessor's work as the leader, according to the Raft status.
    fn update_role(&mut self) {
        let LeaseContext { consensus, lessor, .. } = &self.context;
        match self.context.leads() {
            true => lessor.start_leading(self.context.status().term, consensus.election_timeout()),
            false => {
                self.expired_leases.clear();
                lessor.stop_leading();
            }
        }
    }

    /// Drops requests whose callers have stopped waiting. Collects expired leases, if all of those
    /// found before are being revoked. Proposes lease checkpoints when they are due.
    fn collect_expired(&mut self) {
        self.waiting.retain(|call| !call.answer.is_closed());
        if self.expired_leases.is_empty()
            && let Some((term, due)) = self.context.lessor.due(EXPIRED_LEASES_MAX)
        {
            self.expired_leases.extend(due.into_iter().map(|id| (term, id)));
        }
        if let Some((term, checkpoints)) =
            self.context.lessor.due_checkpoints(LEASE_CHECKPOINTS_MAX)
        {
            let context = self.context.clone();
            tokio::spawn(async move {
                let ids: Vec<i64> = checkpoints.iter().map(|checkpoint| checkpoint.id).collect();
                let op = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
                // If these checkpoints are lost, the next ones make up for them.
                let _ = context.propose(op, term).await;
                context.lessor.settle_checkpoints(term, ids);
            });
        }
    }

    /// Revokes a few leases at a time, so that clients' writes pass between them.
    fn revoke(&mut self) {
        while self.revoking.len() < LEASE_REVOKES_MAX
            && let Some((term, id)) = self.expired_leases.pop_front()
        {
            // A client may have revoked the lease meanwhile, and granted another with its ID.
            if !self.context.lessor.has_expired(term, id) {
                continue;
            }
            let context = self.context.clone();
            self.revoking.spawn(async move {
                METRICS.leases.expired.add(1);
                let op = Op::LeaseRevoke(LeaseRevokeRequest { id });
                if !context.propose(op, term).await {
                    tracing::debug!(
                        id = format!("{id:x}"),
                        "cannot revoke an expired lease; retrying"
                    );
                }
            });
        }
    }

    /// Answers the waiting requests as the leader, or sends them to the leader.
    fn start_batch(&mut self) {
        let (leader, leads) = (self.context.status().leader, self.context.leads());
        if !leads {
            // The members that sent them try again with the leader that they have then.
            refuse(self.waiting.extract_if(.., |call| call.from_peer));
        }
        if self.is_batch_running || self.waiting.is_empty() || leader == 0 {
            return;
        }
        self.is_batch_running = true;
        let batch = std::mem::take(&mut self.waiting);
        let (context, request_tx, batch_done_tx) =
            (self.context.clone(), self.request_tx.clone(), self.batch_done_tx.clone());
        tokio::spawn(async move {
            let (mut pending, with_checkpoint) = match leads {
                true => context.answer(batch).await,
                false => (context.forward_to_leader(leader, batch).await, Vec::new()),
            };
            // The lease task ends only when the process stops.
            let _ = batch_done_tx.send(());
            let queue = |call| drop(request_tx.send(call));
            // This waits for the disks of a majority, and the next batch must not.
            if !with_checkpoint.is_empty() && context.clear_checkpoints(&with_checkpoint).await {
                with_checkpoint.into_iter().for_each(queue);
            } else {
                pending.extend(unanswered(with_checkpoint));
            }
            if !pending.is_empty() {
                tokio::time::sleep(LEASE_RETRY_INTERVAL).await;
                pending.into_iter().for_each(queue);
            }
        });
    }
}

/// Answers requests of other members with `NoLeader`.
fn refuse(requests: impl IntoIterator<Item = PendingLeaseRequest>) {
    for call in requests {
        // The caller may have stopped waiting.
        let _ = call.answer.send(Err(Unavailable::NoLeader));
    }
}

/// Returns the requests of local clients for another attempt. Those of other members are answered
/// with `NoLeader`.
fn unanswered(requests: Vec<PendingLeaseRequest>) -> Vec<PendingLeaseRequest> {
    let (peers, own): (Vec<_>, Vec<_>) = requests.into_iter().partition(|call| call.from_peer);
    refuse(peers);
    own
}

impl<C: LeaseConsensus> LeaseContext<C> {
    fn status(&self) -> RaftStatus {
        *self.status.borrow()
    }

    fn leads(&self) -> bool {
        self.status().leader == self.consensus.member_id()
    }

    /// Proposes a command that is valid in this term only. Returns true if it was applied.
    async fn propose(&self, op: Op, term: u64) -> bool {
        let stamp = Some(Stamp { time_ms: base::text::now_ms(), ..Stamp::default() });
        self.consensus.propose(Command { only_in_term: term, stamp, ..Command::from(op) }).await
    }

    /// Answers requests as the leader. Returns those of local clients that cannot be answered yet, and
    /// those for leases with a checkpoint in the log, which has to be cleared first.
    async fn answer(
        &self,
        requests: Vec<PendingLeaseRequest>,
    ) -> (Vec<PendingLeaseRequest>, Vec<PendingLeaseRequest>) {
        let (begun, timeout) = (Instant::now(), self.consensus.election_timeout());
        let confirmed = tokio::time::timeout(timeout, self.consensus.confirm_leadership()).await;
        // If the process was paused, this member may have lost the leadership after it was
        // confirmed.
        let is_confirmed = || confirmed == Ok(true) && begun.elapsed() < timeout;
        let (mut pending, mut with_checkpoint) = (Vec::new(), Vec::new());
        let mut may_answer = is_confirmed();
        for (number, call) in (1..).zip(requests) {
            if number % LEASE_REQUESTS_PER_TURN == 0 {
                tokio::task::yield_now().await;
                may_answer = is_confirmed();
            }
            let lease_ttl = match call.request {
                _ if !may_answer => None,
                LeaseRequest::TimeToLive(id) => self.lessor.time_to_live(id),
                LeaseRequest::Renew(id) => match self.lessor.renew(id) {
                    Some((_, ttl, Renewal::Renewed)) => {
                        Some(LeaseTtl { ttl: Some(ttl), granted: 0 })
                    }
                    Some((_, _, Renewal::Unknown)) => Some(LeaseTtl::default()),
                    Some((_, _, Renewal::HasCheckpoint)) => {
                        with_checkpoint.push(call);
                        continue;
                    }
                    // An expired lease will be revoked, but its client must not get that answer
                    // before watchers can see the deleted keys.
                    Some((_, _, Renewal::Undecided)) | None => None,
                },
            };
            match lease_ttl {
                // The caller may have stopped waiting.
                Some(lease_ttl) => drop(call.answer.send(Ok(lease_ttl))),
                None => pending.push(call),
            }
        }
        (unanswered(pending), with_checkpoint)
    }

    /// Clears the checkpoints of leases that are being renewed: the next leader must not use a
    /// checkpoint that is older than the renewal. Returns true if the command was applied.
    async fn clear_checkpoints(&self, requests: &[PendingLeaseRequest]) -> bool {
        let ids = || {
            requests.iter().filter_map(|call| match call.request {
                LeaseRequest::Renew(id) => Some(id),
                LeaseRequest::TimeToLive { .. } => None,
            })
        };
        let checkpoints = ids().map(|id| LeaseCheckpoint { id, remaining_ttl: 0 }).collect();
        let op = Op::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        let term = self.status().term;
        let is_applied = self.propose(op, term).await;
        if is_applied {
            self.lessor.on_checkpoints_cleared(term, ids());
        }
        is_applied
    }

    /// Sends requests to the leader. Returns those that it did not answer.
    async fn forward_to_leader(
        &self,
        leader: u64,
        mut requests: Vec<PendingLeaseRequest>,
    ) -> Vec<PendingLeaseRequest> {
        let questions = requests.iter().map(|call| question(call.request)).collect();
        let answers = self.consensus.ask_leader(leader, questions).await;
        let mut pending = Vec::new();
        let answers = answers.into_iter().map(Some).chain(none());
        for (number, (call, answer)) in (1..).zip(requests.drain(..).zip(answers)) {
            if number % LEASE_REQUESTS_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
            match answer.filter(|answer| answer.answered) {
                // The caller may have stopped waiting.
                Some(answer) => drop(call.answer.send(Ok(to_lease_ttl(answer)))),
                None => pending.push(call),
            }
        }
        pending
    }
}

fn none<T>() -> impl Iterator<Item = Option<T>> {
    std::iter::repeat_with(|| None)
}

fn question(request: LeaseRequest) -> LeaseQuestion {
    match request {
        LeaseRequest::Renew(id) => LeaseQuestion { id, renew: true },
        LeaseRequest::TimeToLive(id) => LeaseQuestion { id, renew: false },
    }
}

fn to_lease_ttl(answer: LeaseAnswer) -> LeaseTtl {
    let LeaseAnswer { ttl, granted_ttl, .. } = answer;
    LeaseTtl { ttl, granted: granted_ttl }
}

/// Answers the requests of another member. Those without an answer within `timeout` have
/// `answered: false`.
pub async fn answer(
    request_tx: &mpsc::UnboundedSender<PendingLeaseRequest>,
    questions: Vec<LeaseQuestion>,
    timeout: Duration,
) -> Vec<LeaseAnswer> {
    let receivers: Vec<_> = questions
        .into_iter()
        .map(|LeaseQuestion { id, renew }| {
            let request =
                if renew { LeaseRequest::Renew(id) } else { LeaseRequest::TimeToLive(id) };
            let (answer, answered) = oneshot::channel();
            // The lease task ends only when the process stops.
            let _ = request_tx.send(PendingLeaseRequest { request, from_peer: true, answer });
            answered
        })
        .collect();
    let deadline = Instant::now() + timeout;
    let mut answers = Vec::with_capacity(receivers.len());
    for answered in receivers {
        answers.push(match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(Ok(LeaseTtl { ttl, granted }))) => {
                LeaseAnswer { answered: true, ttl, granted_ttl: granted }
            }
            _ => LeaseAnswer::default(),
        });
    }
    answers
}
