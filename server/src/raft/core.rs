//! Runs openraft on the raft thread and serves the requests of the gRPC runtimes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::vote::leader_id_std::CommittedLeaderId;
use openraft::{Config, Raft, RaftState, SnapshotPolicy};
use tokio::sync::{mpsc, oneshot, watch};

use super::corruption::{self, CorruptionCheckOptions};
use super::elections::Elections;
use super::forward::{self, ForwardedProposals};
use super::incarnation::Incarnations;
use super::leader::{LeaderLiveness, SlowLeaderDetector};
use super::lease_consensus::RaftLeaseConsensus;
use super::log::Log;
use super::log_check::LogCheck;
use super::network::PeerNetwork;
use super::peer_pool::{
    AddressBook, ConnectionTimeouts, FoundPeer, LocalIdentity, MovedTo, PeerPool,
};
use super::peer_server::PeerServices;
use super::probe::ReachablePeers;
use super::read::confirmation::Confirmations;
use super::read::{LeaderClient, ReadIndexTask, ReadService, TermRequests};
use super::service::PeerService;
use super::snapshot_transfer::SnapshotProvider;
use super::state_machine::StateMachine;
use super::types::{Node, Proposal, ProposalCallback, ProposalResponder, Types};
use super::{change, log_cache, peer_server, probe};
use crate::config::{CampaignOptions, PeerTimeouts};
use crate::consensus::RaftStatus;
use crate::lease::{self, Lessor, PendingLeaseRequest};
use crate::limits;
use crate::net::connection::{AcceptedConnection, ConnectionOptions};
use crate::net::tls::Connector;
use crate::observer;
use crate::raft::admission::AdmissionControl;
use crate::raft::peer_pages::PeerPages;
use crate::raft::requests::{
    Admin, AdminError, CompletionQueues, PendingReads, ProposalWaiter, RequestBatch,
};
use crate::storage::snapshots::Snapshots;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::logging;
use crate::telemetry::metrics::METRICS;
use crate::versions::Versions;

/// Messages of the gRPC runtimes that are served together.
const BATCHES_MAX: usize = 64;

pub type RaftNode = Raft<Types, StateMachine>;

/// Reads openraft's state after it has processed all earlier calls. Returns `None` if it has stopped.
/// The future may be dropped, for which openraft's own function logs an error.
pub async fn read_state<T: Send + 'static>(
    raft: &RaftNode,
    read: impl FnOnce(&RaftState<Types>) -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    raft.external_request(move |state| drop(sender.send(read(state)))).await.ok()?;
    result.await.ok()
}

/// Timeouts and rules of consensus.
pub struct RaftOptions {
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub request_timeout: Duration,
    pub campaigns: CampaignOptions,
    pub peer_timeouts: PeerTimeouts,
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
}

/// Parameters of [`start`].
pub struct Start {
    pub me: LocalIdentity,
    /// Members of a new cluster, the same on each of them. Ignored once the log has begun. `None`
    /// if the log has begun, or if a leader will send it.
    pub founders: Option<BTreeMap<u64, Node>>,
    pub moved_to: MovedTo,
    pub found_peers: mpsc::Receiver<FoundPeer>,
    pub options: RaftOptions,
    pub log: Log,
    pub machine: StateMachine,
    pub forwarded: Arc<ForwardedProposals>,
    pub store_handle: Arc<StoreHandle>,
    pub admission: Arc<AdmissionControl>,
    pub reachable_peers: Arc<ReachablePeers>,
    pub snapshots: Arc<Snapshots>,
    pub requests: mpsc::UnboundedReceiver<RequestBatch>,
    pub completion_queues: Arc<CompletionQueues>,
    pub status: watch::Sender<RaftStatus>,
    /// Log index up to which a snapshot file covers the log, so that it can be purged.
    pub purge: watch::Receiver<u64>,
    /// Number of snapshots requested so far.
    pub snapshot_requests: watch::Receiver<u64>,
    pub lessor: Arc<Lessor>,
    /// Lease requests. Both ends of the channel, because requests of other members enter it too.
    pub lease_requests:
        (mpsc::UnboundedSender<PendingLeaseRequest>, mpsc::UnboundedReceiver<PendingLeaseRequest>),
    pub checks: CorruptionCheckOptions,
    /// Accepted connections of peers. `pages` answers their HTTP requests that are not for
    /// consensus.
    pub peers: mpsc::UnboundedReceiver<AcceptedConnection>,
    pub connector: Arc<Connector>,
    pub peer_options: ConnectionOptions,
    pub pages: PeerPages,
}

/// Context that the raft loop shares with the peer service and the other tasks of its thread.
#[derive(Clone)]
pub struct RaftContext {
    pub member_id: u64,
    pub store_handle: Arc<StoreHandle>,
    pub versions: Arc<Versions>,
    pub reachable_peers: Arc<ReachablePeers>,
    pub incarnations: Arc<Incarnations>,
    pub confirmations: Arc<Confirmations>,
    pub term_requests: Arc<TermRequests>,
    pub admission: Arc<AdmissionControl>,
    pub liveness: Arc<LeaderLiveness>,
    pub elections: Arc<Elections>,
    pub status: watch::Receiver<RaftStatus>,
    pub election_timeout: Duration,
    pub request_timeout: Duration,
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    /// Held during a membership change, so that there is one at a time.
    pub membership_lock: Arc<tokio::sync::Mutex<()>>,
}

impl RaftContext {
    fn new(start: &Start, pool: &PeerPool) -> Self {
        let member_id = start.me.member_id;
        let mut elections = Elections::new(
            member_id,
            start.options.election_timeout,
            start.options.campaigns.pre_vote,
        );
        if !start.options.campaigns.initial_tick_advance {
            elections.delay_first_campaign(start.options.election_timeout);
        }
        let confirmations = Arc::<Confirmations>::default();
        let term_requests = TermRequests::new(
            pool.clone(),
            start.log.clone(),
            confirmations.clone(),
            start.options.election_timeout,
        );
        Self {
            member_id,
            store_handle: start.store_handle.clone(),
            versions: start.pages.versions.clone(),
            reachable_peers: start.reachable_peers.clone(),
            incarnations: Arc::default(),
            confirmations,
            term_requests,
            admission: start.admission.clone(),
            liveness: Arc::new(LeaderLiveness::new(start.options.election_timeout)),
            elections: Arc::new(elections),
            status: start.status.subscribe(),
            election_timeout: start.options.election_timeout,
            request_timeout: start.options.request_timeout,
            strict_reconfig_check: start.options.strict_reconfig_check,
            max_learners: start.options.max_learners,
            membership_lock: Arc::default(),
        }
    }

    pub fn status(&self) -> RaftStatus {
        *self.status.borrow()
    }
}

/// The loop of the raft thread.
struct RaftDriver {
    raft: RaftNode,
    log: Log,
    slow_leader_detector: SlowLeaderDetector,
    context: RaftContext,
    pool: PeerPool,
    forwarded: Arc<ForwardedProposals>,
    status: watch::Sender<RaftStatus>,
    /// Proposals that wait for a leader.
    proposals: Vec<(Proposal, ProposalWaiter)>,
    /// To the [`ReadIndexTask`].
    reads: mpsc::UnboundedSender<PendingReads>,
    retry_tx: mpsc::UnboundedSender<(Proposal, ProposalWaiter)>,
}

/// Channels that the raft loop reads.
struct DriverInputs {
    requests: mpsc::UnboundedReceiver<RequestBatch>,
    /// Proposals that the leader did not take.
    retries: mpsc::UnboundedReceiver<(Proposal, ProposalWaiter)>,
    purge: watch::Receiver<u64>,
    snapshot_requests: watch::Receiver<u64>,
    tick_interval: Duration,
}

/// Starts openraft and serves requests until `stop` is set. Returns the error that stopped it.
pub async fn start(start: Start, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    let config = raft_config(&start)?;
    let address_book =
        Arc::new(AddressBook::new(start.store_handle.clone(), start.connector.clone()));
    let timeouts =
        ConnectionTimeouts::new(start.options.election_timeout, start.options.peer_timeouts);
    let pool = PeerPool::new(start.me, address_book, timeouts, start.moved_to.clone());
    let context = RaftContext::new(&start, &pool);
    let network = peer_network(&start, &context, &pool);
    let Start { me, founders, mut log, mut machine, requests, purge, .. } = start;
    machine.replay(&mut log).await.context("applying the stored log")?;
    let raft = Raft::new(me.member_id, config, network, log.clone(), machine)
        .await
        .context("starting consensus on the stored log")?;
    context.elections.started(&raft);
    let consensus = RaftLeaseConsensus::new(&raft, &context, &pool);
    let (leases, lease_requests) = start.lease_requests;
    lease::task::start(consensus, start.lessor, leases.clone(), lease_requests);
    let log_check = LogCheck::new(log.clone(), context.store_handle.clone());
    let service = PeerService::new(&raft, &context, &pool, me, start.snapshots, leases, log_check);
    let read_service = ReadService::new(service.clone(), log.clone(), stop.clone());
    let services = PeerServices::new(service, read_service, start.pages);
    let peer_server_task =
        peer_server::open(services, start.peers, start.peer_options, stop.clone());
    corruption::start(&raft, &context, &pool, start.checks);
    tokio::spawn(pool.clone().use_found_urls(start.found_peers));
    probe::start(&context, &pool);
    log_cache::start(&raft, log.clone());
    bootstrap(&raft, me.member_id, founders).await?;

    let (retry_tx, retries) = mpsc::unbounded_channel();
    let read_index = ReadIndexTask {
        raft: raft.clone(),
        context: context.clone(),
        leader_client: LeaderClient::new(pool.clone(), log.clone(), context.election_timeout),
        completion_queues: start.completion_queues,
        retry_interval: start.options.heartbeat_interval,
    };
    let reads = read_index.spawn();
    let driver = RaftDriver {
        raft,
        log,
        slow_leader_detector: SlowLeaderDetector::default(),
        context,
        pool,
        forwarded: start.forwarded,
        status: start.status,
        proposals: Vec::new(),
        reads,
        retry_tx,
    };
    let inputs = DriverInputs {
        requests,
        retries,
        purge,
        snapshot_requests: start.snapshot_requests,
        tick_interval: start.options.heartbeat_interval,
    };
    driver.run(inputs, stop).await?;
    peer_server_task.await.context("serving peers")
}

fn peer_network(start: &Start, context: &RaftContext, pool: &PeerPool) -> PeerNetwork {
    PeerNetwork {
        pool: pool.clone(),
        elections: context.elections.clone(),
        liveness: context.liveness.clone(),
        incarnations: context.incarnations.clone(),
        confirmations: context.confirmations.clone(),
        snapshot_provider: SnapshotProvider::new(
            start.snapshots.clone(),
            start.store_handle.clone(),
        ),
        log: start.log.clone(),
        purge: start.purge.clone(),
        retry_interval: start.options.heartbeat_interval,
    }
}

/// The metrics that decide which member leads. Others change with each message of the leader.
fn leadership(metrics: &RaftServerMetrics<Types>) -> impl Copy + PartialEq + use<> {
    (metrics.vote, metrics.state, metrics.current_leader, *metrics.membership_config.log_id())
}

async fn shutdown(raft: &RaftNode) -> anyhow::Result<()> {
    logging::expect_consensus_to_stop();
    raft.shutdown().await.context("stopping consensus")
}

fn raft_config(start: &Start) -> anyhow::Result<Arc<Config>> {
    let election = start.options.election_timeout.as_millis() as u64;
    let config = Config {
        cluster_name: "kvd".into(),
        heartbeat_interval: start.options.heartbeat_interval.as_millis() as u64,
        // A member campaigns when it has received nothing from a leader for `max` and then for a
        // random time from `min` to `max`: from 1.1 to 1.4 election timeouts, where etcd takes from
        // 1 to 2.
        election_timeout_min: election * 4 / 10,
        election_timeout_max: election * 7 / 10,
        max_payload_entries: 4096,
        // Applying may wait for a slow disk. If this channel were full, openraft's core would wait
        // too, and would neither process messages nor vote. A long channel costs little: its
        // messages are small, and entries are read only when they are applied.
        state_machine_channel_size: Some(limits::APPLY_MESSAGES_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A leader that restarts campaigns like any other member.
        enable_leader_restore: Some(false),
        // On even without `--pre-vote`, because `Elections` delays campaigns at this step. Without
        // the flag, `network.rs` grants the pre-votes itself.
        enable_pre_vote: Some(true),
        // openraft would withhold heartbeats after `max` without answers, so a stall that is shorter
        // than the election timeout would cause an election. `LeaderLiveness` decides instead.
        quorum_loss_probe_interval: None,
        ..Config::default()
    };
    Ok(Arc::new(config.validate().context("heartbeat interval and election timeout")?))
}

/// Writes the first membership, unless the log has begun.
async fn bootstrap(
    raft: &RaftNode,
    member_id: u64,
    founders: Option<BTreeMap<u64, Node>>,
) -> anyhow::Result<()> {
    if let Some(founders) = founders {
        match raft.initialize(founders).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(error).context("bootstrapping the cluster"),
        }
    }
    // A single voter need not wait for an election timeout: no other member can lead.
    if raft.voter_ids().eq([member_id]) {
        raft.trigger().elect(false).await?;
    }
    Ok(())
}

impl RaftDriver {
    /// Serves requests until `stop` is set, and then stops openraft.
    async fn run(
        mut self,
        inputs: DriverInputs,
        mut stop: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let DriverInputs { mut requests, mut retries, mut purge, mut snapshot_requests, .. } =
            inputs;
        let liveness = self.context.liveness.clone();
        let mut server_metrics = self.raft.server_metrics();
        let mut tick = tokio::time::interval(inputs.tick_interval);
        let (mut batches, mut known) = (Vec::new(), None);
        loop {
            tokio::select! {
                // Poll rare events first, or client requests would starve them.
                biased;
                changed = server_metrics.changed() => {
                    changed.context("consensus stopped")?;
                    let seen = leadership(&server_metrics.borrow_and_update());
                    if known.replace(seen) != Some(seen) {
                        self.refresh_leader().await?;
                    }
                }
                () = liveness.wait_new_leader() => self.refresh_leader().await?,
                Some(proposal) = retries.recv() => self.proposals.push(proposal),
                _ = tick.tick() => self.tick().await?,
                Ok(()) = purge.changed() => {
                    let upto = *purge.borrow_and_update();
                    self.purge(upto).await?;
                }
                Ok(()) = snapshot_requests.changed() => self.raft.trigger().snapshot().await?,
                _ = stop.wait_for(|stop| *stop) => break,
                1.. = requests.recv_many(&mut batches, BATCHES_MAX) => self.serve(&mut batches).await?,
            }
        }
        shutdown(&self.raft).await
    }

    /// The proposals of all batches go to the leader together, because each call costs more than a proposal.
    async fn serve(&mut self, batches: &mut Vec<RequestBatch>) -> anyhow::Result<()> {
        let (mut proposals, mut admin) = (Vec::new(), Vec::new());
        for batch in batches.drain(..) {
            if !batch.reads.is_empty() {
                // The task ends only when this loop does.
                let _ = self.reads.send(batch.reads);
            }
            proposals.extend(batch.proposals);
            admin.extend(batch.admin);
        }
        self.propose(proposals).await?;
        for (admin, answer) in admin {
            self.administer(admin, answer);
        }
        Ok(())
    }

    /// Writes proposals to the log as the leader, sends them to the leader, or keeps them until
    /// there is one.
    async fn propose(&mut self, proposals: Vec<(Proposal, ProposalWaiter)>) -> anyhow::Result<()> {
        let status = *self.status.borrow();
        let RaftStatus { leader, term, .. } = status;
        if leader == self.context.member_id {
            for (proposal, waiter) in proposals {
                let retry_tx = self.retry_tx.clone();
                let callback =
                    ProposalCallback::Client { waiter, proposal: proposal.clone(), retry_tx };
                let write = self.raft.write(proposal).with_leader(CommittedLeaderId::new(term));
                write.responder(ProposalResponder::new(callback)).await?;
            }
        } else if leader == 0 {
            self.proposals.extend(proposals);
        } else if !proposals.is_empty() {
            let timeout = self.context.request_timeout;
            forward::send(&self.pool, &self.forwarded, &self.retry_tx, status, proposals, timeout);
        }
        Ok(())
    }

    fn administer(&self, admin: Admin, mut answer: oneshot::Sender<Result<(), AdminError>>) {
        let (raft, context, pool) = (self.raft.clone(), self.context.clone(), self.pool.clone());
        tokio::spawn(async move {
            let work = async {
                match admin {
                    Admin::Change(change) => change::change(&raft, &context, &pool, change).await,
                    Admin::MoveLeader(to) => change::move_leader(&raft, &context, to).await,
                    Admin::TransferToAny => change::transfer_to_any(&raft, &context).await,
                }
            };
            let result = tokio::select! {
                biased;
                // Cancel when the caller has stopped waiting: a change reported as failed must not
                // be made later.
                () = answer.closed() => return,
                result = work => result,
            };
            // The caller may have stopped waiting.
            let _ = answer.send(result);
        });
    }

    /// Promotes a member that was added as a voter and has caught up, if this member leads.
    fn promote_next(&self) {
        if self.status.borrow().leader != self.context.member_id {
            return;
        }
        if let Some(id) = change::next_to_promote(&self.raft, &self.context) {
            let (raft, context) = (self.raft.clone(), self.context.clone());
            tokio::spawn(async move { change::promote_caught_up(&raft, &context, id).await });
        }
    }

    async fn purge(&self, upto: u64) -> anyhow::Result<()> {
        if let Some(upto) = upto.checked_sub(1) {
            self.raft.trigger().purge_log(upto).await?;
        }
        Ok(())
    }

    async fn tick(&mut self) -> anyhow::Result<()> {
        self.check_running()?;
        self.refresh_leader().await?;
        self.promote_next();
        self.transfer_if_disk_is_slow();
        Ok(())
    }

    /// Returns an error, which ends the process, if openraft has stopped. Also drops forwarded
    /// proposals whose callers have stopped waiting.
    fn check_running(&self) -> anyhow::Result<()> {
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        state.map_err(|fatal| anyhow::anyhow!("consensus stopped: {fatal}"))?;
        self.forwarded.sweep();
        Ok(())
    }

    /// Transfers leadership to another member if this one leads and its disk lags behind the
    /// commits.
    fn transfer_if_disk_is_slow(&mut self) {
        if self.context.status().leader != self.context.member_id {
            return self.slow_leader_detector.reset();
        }
        let metrics = self.raft.data_metrics();
        let committed = metrics.borrow_watched().cluster_committed.map_or(0, |id| id.index + 1);
        if self.slow_leader_detector.add_sample(self.log.flushed(), committed) {
            tracing::warn!(
                "this member's disk is slower than that of the other members; transferring the \
                 leadership"
            );
            let (raft, context) = (self.raft.clone(), self.context.clone());
            tokio::spawn(async move { change::transfer_to_any(&raft, &context).await });
        }
    }

    /// Determines the current leader, and submits the proposals that waited for one.
    async fn refresh_leader(&mut self) -> anyhow::Result<()> {
        let (leader, term) = self.context.liveness.leader(&self.raft);
        let vote = self.raft.metrics().borrow_watched().vote.leader_id.voted_for;
        let store = self.context.store_handle.load();
        if store.is_removed(self.context.member_id) {
            crate::stop::stop_removed_member();
        }
        if let Some(observer) = observer::get().filter(|_| leader == self.context.member_id) {
            observer.leads(term);
        }
        let is_learner = store.is_learner(self.context.member_id);
        self.status.send_if_modified(|status| {
            let elected = match leader {
                _ if leader == status.leader => status.elected,
                0 => status.elected,
                _ => {
                    METRICS.raft.leader_changes.add(1);
                    Some(Instant::now())
                }
            };
            let is_lost = leader == 0 && status.leader != 0;
            let leader_lost_at = if is_lost { Some(Instant::now()) } else { status.leader_lost_at };
            let new_status = RaftStatus { term, leader, vote, elected, leader_lost_at, is_learner };
            std::mem::replace(status, new_status) != new_status
        });
        self.proposals.extend(self.forwarded.take_stale(store.applied().term));
        // Callers may have stopped waiting.
        self.proposals.retain(|(_, waiter)| waiter.is_waiting());
        if leader == 0 {
            return Ok(());
        }
        let waiting = std::mem::take(&mut self.proposals);
        self.propose(waiting).await
    }
}
