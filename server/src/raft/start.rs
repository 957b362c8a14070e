//! Starts openraft and the tasks of the raft thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use openraft::errors::{InitializeError, RaftError};
use openraft::{Config, Raft, SnapshotPolicy};
use tokio::sync::{mpsc, watch};

use super::context::RaftContext;
use super::driver::{DriverInputs, RaftDriver};
use super::guards::corruption::{self, CorruptionCheckOptions};
use super::guards::elections::Elections;
use super::guards::leader::LeaderLiveness;
use super::guards::log_check::LogCheck;
use super::lease_consensus::RaftLeaseConsensus;
use super::log::Log;
use super::log_cache;
use super::membership::handover::Handover;
use super::membership::request::Node;
use super::node::RaftNode;
use super::peer::channel::MovedTo;
use super::peer::network::PeerNetwork;
use super::peer::pages::PeerPages;
use super::peer::pool::{AddressBook, ConnectionTimeouts, FoundPeer, LocalIdentity, PeerPool};
use super::peer::probe;
use super::peer::reachable::ReachablePeers;
use super::peer::server::{self, PeerServices};
use super::peer::service::PeerService;
use super::peer::snapshot_transfer::SnapshotProvider;
use super::proposals::admission::AdmissionControl;
use super::proposals::forwarded::ForwardedProposals;
use super::proposals::requests::{CompletionQueues, RequestBatch};
use super::read::confirmation::Confirmations;
use super::read::{LeaderClient, ReadIndexTask, ReadService, TermRequests};
use super::state_machine::StateMachine;
use crate::config::{CampaignOptions, PeerTimeouts};
use crate::consensus::RaftStatus;
use crate::lease::{self, Lessor, PendingLeaseRequest};
use crate::net::connection::{AcceptedConnection, ConnectionOptions};
use crate::net::tls::Connector;
use crate::storage::snapshots::Snapshots;
use crate::storage::store_handle::StoreHandle;

/// Messages about committed entries that may wait for the state machine, of about 100 bytes each.
const APPLY_MESSAGES_MAX: u64 = 1 << 16;

/// Timeouts and rules of consensus.
pub struct RaftOptions {
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub request_timeout: Duration,
    pub campaigns: CampaignOptions,
    pub peer_timeouts: PeerTimeouts,
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    pub leader_priority: i32,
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
            leader_priority: start.options.leader_priority,
            is_stopping: Arc::default(),
            disk_lagged_at: Arc::default(),
            membership_lock: Arc::default(),
        }
    }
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
    let peer_server_task = server::open(services, start.peers, start.peer_options, stop.clone());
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
        handover: Handover::new(&raft, &context, &pool, log),
        raft,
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
        state_machine_channel_size: Some(APPLY_MESSAGES_MAX),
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
