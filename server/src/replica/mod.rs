//! The replica: the interface to consensus for all services for clients.
//!
//! Clients are served on several runtimes; consensus and apply run on one of their own. Requests
//! and results pass between them in batches. All proposals and reads that became ready in one turn
//! of a gRPC runtime go to the raft thread as one message. All results of one applied batch return as
//! one message per runtime, and the waiters are woken there.

mod batcher;
pub mod quota;
pub mod records;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use prost::Message as _;
use proto::etcdserverpb::AlarmType;
use proto::internal::{Caller, Command, Stamp, command};
use store::mvcc::{Response, Store};
use tokio::sync::{mpsc, oneshot, watch};

use crate::auth::Authorizer;
use crate::consensus::{RaftStatus, Unavailable};
use crate::lease::{self, Lessor};
use crate::limits;
use crate::net::connection::Origin;
use crate::raft::ReachablePeers;
use crate::raft::proposals::admission::AdmissionControl;
use crate::raft::proposals::command::Proposal;
use crate::raft::proposals::requests::{
    Admin, AdminError, Completion, CompletionQueues, CompletionReceiver, ProposalWaiter,
    RequestBatch, deliver,
};
use crate::replica::batcher::RequestBatcher;
use crate::replica::quota::{Quota, QuotaDecision};
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::space::DiskGauge;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;
use crate::versions::Versions;

/// Time for which a learner waits to learn of its promotion. One that lags more is no voter yet.
const PROMOTION_WAIT: Duration = Duration::from_secs(1);

/// Interval at which a write at the quota is checked again.
const QUOTA_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Number of election timeouts without a leader after which streams that need one are ended, as in
/// etcd.
const LEADERLESS_TIMEOUTS: u32 = 3;

/// A lease request that waits for the leader's answer.
pub struct LeaseQuery {
    answer_rx: oneshot::Receiver<Result<lease::LeaseTtl, Unavailable>>,
    deadline: tokio::time::Instant,
}

/// Counts a failed proposal when it is dropped. As in etcd, one whose client gives up has failed.
struct ProposalOutcome {
    has_failed: bool,
}

impl Drop for ProposalOutcome {
    fn drop(&mut self) {
        if self.has_failed {
            METRICS.raft.proposals_failed.add(1);
        }
    }
}

/// Options of the replica.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    pub recent_bytes_max: usize,
    pub timeout: Duration,
    pub election_timeout: Duration,
}

/// State that the handles of all runtimes share.
pub struct ReplicaContext {
    pub member_id: u64,
    pub store_handle: Arc<StoreHandle>,
    pub versions: Arc<Versions>,
    pub admission: Arc<AdmissionControl>,
    pub quota: Quota,
    pub reachable_peers: Arc<ReachablePeers>,
    pub status: watch::Receiver<RaftStatus>,
    pub completion_queues: Arc<CompletionQueues>,
    pub options: ReplicaOptions,
    pub to_raft: mpsc::UnboundedSender<RequestBatch>,
    pub lessor: Arc<Lessor>,
    pub authorizer: Arc<Authorizer>,
    /// See [`Replica::has_caught_up`].
    pub has_caught_up: AtomicBool,
    /// Index of the last entry that was known to be committed at the start.
    pub replay_end: u64,
    pub lease_requests: mpsc::UnboundedSender<lease::PendingLeaseRequest>,
}

/// A gRPC runtime's handle. Cheap to clone within its runtime.
#[derive(Clone)]
pub struct Replica {
    shared: Arc<ReplicaContext>,
    batcher: Arc<RequestBatcher>,
    waker: MaintenanceWaker,
    compacted: watch::Receiver<i64>,
}

impl Replica {
    /// Creates the handle of one runtime. Must be called on that runtime, because it spawns two
    /// tasks.
    pub fn new(
        shared: Arc<ReplicaContext>,
        completions: CompletionReceiver,
        waker: MaintenanceWaker,
        compacted: watch::Receiver<i64>,
    ) -> Self {
        let (to_raft, timeout) = (shared.to_raft.clone(), shared.options.timeout);
        let batcher = RequestBatcher::spawn(completions.runtime, to_raft, timeout);
        tokio::spawn(deliver(completions.answers));
        Self { shared, batcher, waker, compacted }
    }

    pub fn store(&self) -> Arc<Store> {
        self.shared.store_handle.load()
    }

    pub fn store_handle(&self) -> Arc<StoreHandle> {
        self.shared.store_handle.clone()
    }

    /// True if another member has answered the last probe of this one.
    pub fn is_reachable(&self, member_id: u64) -> bool {
        self.shared.reachable_peers.contains(member_id)
    }

    /// The etcd versions that are reported to clients.
    pub fn versions(&self) -> &Versions {
        &self.shared.versions
    }

    pub fn status(&self) -> RaftStatus {
        *self.shared.status.borrow()
    }

    /// Receiver for changes of the Raft status.
    pub fn watch_status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.clone()
    }

    /// True if this member's data is known to differ from that of the others.
    pub fn is_diverging(&self) -> bool {
        let store = self.store();
        store.active_alarms().corrupt && store.has_alarm(AlarmType::Corrupt, self.shared.member_id)
    }

    /// Returns once there is a leader, or when consensus stopped.
    pub async fn wait_for_leader(&self) {
        let mut status = self.shared.status.clone();
        // The sender is dropped only when the process stops.
        let _ = status.wait_for(|status| status.leader != 0).await;
    }

    /// Returns after `LEADERLESS_TIMEOUTS` election timeouts without a leader. Clients should then
    /// look for another member, as etcd's clients do if they require a leader.
    pub async fn wait_leader_lost(&self) {
        let mut status = self.shared.status.clone();
        let timeout = LEADERLESS_TIMEOUTS * self.shared.options.election_timeout;
        loop {
            // The sender is dropped only when the process stops.
            if status.wait_for(|status| status.leader == 0).await.is_err() {
                return;
            }
            let has_leader = status.wait_for(|status| status.leader != 0);
            match tokio::time::timeout(timeout, has_leader).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }

    /// False until this process has had all committed entries once. It may lack the entries that enable
    /// authentication or revoke a role.
    pub fn has_caught_up(&self) -> bool {
        self.shared.has_caught_up.load(Ordering::Acquire)
    }

    /// False while the start applies the log to the last checkpoint, which may be days old.
    pub fn has_replayed(&self) -> bool {
        self.has_caught_up() || self.shared.store_handle.has_applied(self.shared.replay_end)
    }

    /// Returns true once [`Self::has_replayed`] is, or false if this member stops.
    pub async fn wait_replayed(&self) -> bool {
        self.shared.store_handle.wait_applied(self.shared.replay_end).await
    }

    /// Waits until this member has applied all committed entries.
    pub async fn catch_up(&self) -> Result<(), Unavailable> {
        self.read_barrier().await?;
        self.shared.has_caught_up.store(true, Ordering::Release);
        Ok(())
    }

    /// Authentication and authorization of clients.
    pub fn authorizer(&self) -> &Authorizer {
        &self.shared.authorizer
    }

    /// Replicates a command and returns the result of applying it. The command has no user, so it
    /// may not access keys while auth is enabled.
    pub async fn propose(
        &self,
        op: command::Op,
    ) -> Result<Result<Response, store::Refusal>, Unavailable> {
        self.propose_as(None, &Origin::default(), op).await
    }

    /// Replicates a command of a client. The rare waits are boxed, because thousands of these futures
    /// exist at a time.
    pub async fn propose_as(
        &self,
        caller: Option<Caller>,
        origin: &Origin,
        op: command::Op,
    ) -> Result<Completion, Unavailable> {
        let ReplicaContext { admission, quota, completion_queues, .. } = &*self.shared;
        let mut command = Command { caller, ..Command::from(op) };
        let op = command.op.as_ref().expect("a proposed command has an operation");
        let mut decision = quota.check(&self.store(), admission.waiting_bytes(), op);
        if matches!(decision, QuotaDecision::Full(_)) {
            decision = Box::pin(self.check_quota_again(op)).await?;
        }
        let (durations, bytes) = (METRICS.requests.of(op), command.encoded_len());
        let _pending = admission.begin(bytes)?;
        // As in etcd, a command that is too large gets that error first, even while there is an
        // alarm.
        if decision == QuotaDecision::Refused {
            return Err(Unavailable::NoSpace);
        }
        let admitted = admission.admit(op, bytes, tokio::time::Instant::now()).await;
        let window_place = admitted.map_err(|why| match (why, self.status().leader) {
            (Unavailable::TooManyRequests, 0) => Unavailable::NeverProposed,
            _ => why,
        })?;
        // Added after the checks: the limit for a request is that of etcd.
        command.stamp = Some(stamp(origin, command.caller.is_some()));
        let proposal = Proposal::new(&command);
        drop(command);

        let (begun, before) = (Instant::now(), self.status());
        let answer_rx = self.batcher.add(|turn| {
            let (answer, answer_rx) = turn.proposal_answers.channel();
            let (completion_queues, runtime) = (completion_queues.clone(), self.batcher.runtime);
            let waiter =
                ProposalWaiter { completion_queues, runtime, answer, _pending, window_place };
            turn.requests.proposals.push((proposal, waiter));
            answer_rx
        });
        let mut outcome = ProposalOutcome { has_failed: true };
        let answer = answer_rx.await;
        outcome.has_failed = answer.is_err();
        durations[usize::from(answer.is_ok())].record(begun.elapsed());
        answer.map_err(|why| match why {
            Unavailable::Timeout => self.timed_out(begun, before),
            _ => why,
        })
    }

    /// Checks a command that did not fit again, and raises the alarm if it still does not. Old
    /// versions count until the compaction has removed them. On a full disk it cannot. Proposals count
    /// until they have a result, which may add nothing. If either takes long, the client has to try again.
    async fn check_quota_again(&self, op: &command::Op) -> Result<QuotaDecision, Unavailable> {
        let ReplicaContext { admission, quota, member_id, .. } = &*self.shared;
        if !self.store().active_alarms().no_space {
            // A member that lags may lack a compaction, and its alarm would stop all members.
            self.read_barrier().await?;
        }
        let deadline = tokio::time::Instant::now() + limits::QUOTA_WAIT_MAX;
        let _ =
            tokio::time::timeout_at(deadline, self.wait_compacted(self.store().compacted())).await;
        let refused_bytes = loop {
            let decision = quota.check(&self.store(), admission.waiting_bytes(), op);
            let QuotaDecision::Full(bytes) = decision else { return Ok(decision) };
            if !quota.has_room(&self.store(), bytes) {
                break bytes;
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(Unavailable::TooManyRequests);
            }
            tokio::time::sleep(QUOTA_RETRY_INTERVAL).await;
        };
        let store = self.store();
        // Another compaction may have been applied meanwhile.
        let is_removing = *self.compacted.borrow() < store.compacted() && !admission.disk.is_full();
        if is_removing && !store.active_alarms().no_space {
            return Err(Unavailable::TooManyRequests);
        }
        drop(store);
        quota.raise(self, *member_id, refused_bytes).await;
        Err(Unavailable::NoSpace)
    }

    /// Returns etcd's error for a proposal without an answer. It depends on whether there was no
    /// leader at all, or one that was lost around the time of the proposal.
    fn timed_out(&self, begun: Instant, before: RaftStatus) -> Unavailable {
        let now = self.status();
        if (before.leader, now.leader) == (0, 0) && before.elected == now.elected {
            return Unavailable::NeverProposed;
        }
        let lost = |elected: Instant| {
            begun < elected
                && elected.duration_since(begun) < 2 * self.shared.options.election_timeout
        };
        match now.elected.is_some_and(lost) {
            true => Unavailable::LeaderFailed,
            false => Unavailable::Timeout,
        }
    }

    /// Sends a request that concerns consensus itself.
    pub async fn administer(&self, admin: Admin) -> Result<(), AdminError> {
        let (answer, answer_rx) = oneshot::channel();
        let (begun, before) = (Instant::now(), self.status());
        self.batcher.add(|turn| turn.requests.admin.push((admin, answer)));
        match tokio::time::timeout(self.shared.options.timeout, answer_rx).await {
            Ok(Ok(done)) => done,
            Ok(Err(_)) => Err(AdminError::Unavailable(Unavailable::Stopped)),
            Err(_) => Err(AdminError::Unavailable(self.timed_out(begun, before))),
        }
    }

    /// Returns once reading this member's store is linearizable: everything that was committed
    /// when this was called is applied here.
    pub async fn read_barrier(&self) -> Result<(), Unavailable> {
        let answer_rx = self.batcher.add(|turn| {
            let (answer, answer_rx) = turn.read_answers.channel();
            turn.requests.reads.waiting.push(answer);
            answer_rx
        });
        let Err(failed) = answer_rx.await else { return Ok(()) };
        METRICS.raft.read_indexes_failed.add(1);
        METRICS.raft.slow_read_indexes.add(u64::from(failed == Unavailable::Timeout));
        Err(failed)
    }

    /// A learner asks the leader first: its promotion may have been acknowledged already.
    pub async fn is_learner(&self) -> bool {
        let status = self.status();
        if status.is_learner && status.leader != 0 {
            let _ = tokio::time::timeout(PROMOTION_WAIT, self.read_barrier()).await;
        }
        status.is_learner && self.store().is_learner(self.shared.member_id)
    }

    /// Sends a lease request to the leader. [`Self::lease_response`] waits for the answer.
    pub fn query_lease(&self, request: lease::LeaseRequest) -> LeaseQuery {
        let (answer, answer_rx) = oneshot::channel();
        // The raft thread ends only when the process stops.
        let _ = self.shared.lease_requests.send(lease::PendingLeaseRequest {
            request,
            from_peer: false,
            answer,
        });
        LeaseQuery {
            answer_rx,
            deadline: tokio::time::Instant::now() + self.shared.options.timeout,
        }
    }

    /// Waits for the leader's answer. If this future is dropped, the next call still gets it.
    pub async fn lease_response(
        &self,
        query: &mut LeaseQuery,
    ) -> Result<lease::LeaseTtl, Unavailable> {
        match tokio::time::timeout_at(query.deadline, &mut query.answer_rx).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(Unavailable::Stopped),
            Err(_) if self.status().leader == 0 => Err(Unavailable::NoLeader),
            Err(_) => Err(Unavailable::Timeout),
        }
    }

    /// IDs of all leases at this member.
    pub fn leases(&self) -> Vec<i64> {
        self.shared.lessor.list()
    }

    /// The disk of this member's data directory.
    pub fn disk(&self) -> &DiskGauge {
        &self.shared.admission.disk
    }

    pub fn quota(&self) -> &Quota {
        &self.shared.quota
    }

    /// Returns once the rows that a compaction has dropped are removed from the engine.
    pub async fn wait_compacted(&self, revision: i64) -> Result<(), Unavailable> {
        self.waker.wake();
        let mut compacted = self.compacted.clone();
        let result = compacted.wait_for(|finished| *finished >= revision).await;
        result.map(|_| ()).map_err(|_| Unavailable::Stopped)
    }
}

fn stamp(origin: &Origin, has_caller: bool) -> Stamp {
    let name = origin.certificate_name.as_deref().filter(|_| !has_caller);
    let address = match origin.address {
        Some(IpAddr::V4(address)) => address.octets().to_vec(),
        Some(IpAddr::V6(address)) => address.octets().to_vec(),
        None => Vec::new(),
    };
    Stamp {
        time_ms: base::text::now_ms(),
        certificate_name: name.unwrap_or_default().to_owned(),
        address,
    }
}
