//! Starts all parts of a member, and stops them in reverse order.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use rustix::mm::{MlockAllFlags, mlockall};
use store::datadir::Replacement;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::auth::{Authorizer, Passwords, Tokens};
use crate::config::{Config, Url};
use crate::consensus::RaftStatus;
use crate::history::{History, Recorder};
use crate::http::client_runtime::{ClientRuntime, MemberTasks, runtime};
use crate::lease::Lessor;
use crate::maintenance::scrub::Scrubber;
use crate::maintenance::thread::MaintenanceThread;
use crate::net::connection::{AcceptedConnection, ConnectionOptions, Remote};
use crate::net::listeners::{BoundListeners, ConnectionDispatcher, max_client_connections};
use crate::net::tls::{self, Connector};
use crate::ops::backup::{self, BackupTask};
use crate::ops::monitor::MonitorState;
use crate::process::bootstrap;
use crate::process::member::Member;
use crate::process::peer_search::PeerSearch;
use crate::process::rejoin::replace_if_data_is_lost;
use crate::process::start::Start;
use crate::process::systemd::ServiceManager;
use crate::process::upkeep::Upkeep;
use crate::process::{ownership, repair, takeover};
use crate::raft::peer::pages::{PeerPages, Process, ReplacementCall, ReportSource};
use crate::raft::peer::pool::{PEER_PING_INTERVAL, PEER_PING_TIMEOUT};
use crate::raft::proposals::admission::{AdmissionControl, RECENT_PERCENT_MAX};
use crate::raft::proposals::requests::{Admin, CompletionQueues, CompletionReceiver, RequestBatch};
use crate::raft::{self, Identity};
use crate::replica::quota::Quota;
use crate::replica::{ReplicaContext, ReplicaOptions};
use crate::storage::defragment::Defragmenter;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::repairs::Repairs;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::spans::Exporter;
use crate::telemetry::{metrics, slow};
use crate::watch::Hub;
use crate::{limits, memory, stop};

/// Longest time for which a stop waits for the last checkpoint, the history and the file of the wear counter.
const STOP_WRITES_WAIT_MAX: Duration = Duration::from_secs(1);
/// Time for the last copy of the WAL to the backups. Docker kills a container 10 s after SIGTERM.
const STOP_BACKUP_WAIT_MAX: Duration = Duration::from_secs(5);
/// Clean shutdown: time limit for the transfer of leadership, which takes up to four syncs of a slow card.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(2500);
/// Connections of other members. Each member has a few.
const PEER_CONNECTIONS_MAX: usize = 256;
/// Requests of damaged members that wait for their turn.
const REPLACEMENT_CALLS_MAX: usize = 4;

/// Runs a member until it is stopped. Every error names what failed, and the process can exit safely.
pub fn run(config: Config) -> anyhow::Result<()> {
    let started = Instant::now();
    metrics::record_start_time();
    slow::configure(&config);
    memory::divide(config.memory.client_memory_bytes);
    memory::responses::set_bytes_max(config.memory.max_response_bytes);
    crate::remedy::configure(config.join.pki_dir.is_some());
    if config.lock_memory {
        lock_memory()?;
    }
    let _spans = config.tracing.as_ref().map(Exporter::start).transpose()?;
    let start = prepare_directory(&config).map_err(|error| ownership::explain(&config, error))?;
    crate::net::resolver::load(&config.data_dir);
    // Before the ports are bound: the others replace only a member that does not respond.
    let config = if start == Start::First { replace_if_data_is_lost(config)? } else { config };
    super::ignored_etcd::check(&config, start)?;
    // Sockets first, so that the data is not touched if a port is in use.
    let listeners = BoundListeners::bind(&config)?;
    let tls = tls::TlsContexts::open(&config)?;
    let repairs = Arc::new(Repairs::load(&config.data_dir));

    let prepared = match start {
        Start::First => bootstrap::check_list(&config),
        Start::Takeover => takeover::take_over(&config, &listeners, &tls),
        Start::Restart | Start::Resume => Ok(()),
    };
    let member = prepared
        .and_then(|()| repair::open_member(&config, &listeners, &tls, &repairs))
        .map_err(|error| ownership::explain(&config, error))?;
    member.serve(&config, listeners, tls, repairs, started)
}

/// Finishes an interrupted replacement, and decides how the member starts.
fn prepare_directory(config: &Config) -> anyhow::Result<Start> {
    let start = Start::decide(config)?;
    if start != Start::Resume {
        return Ok(start);
    }
    tracing::warn!("finishing an interrupted replacement of this member's files");
    if let Some(etcd_files) = Replacement::resume(&config.data_dir)? {
        takeover::log_rollback_command(&config.data_dir, &etcd_files);
    }
    Start::decide(config)
}

/// Locks the memory of the process. Pages are locked when they are first used, not when they are reserved.
fn lock_memory() -> anyhow::Result<()> {
    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    mlockall(flags).context(
        "cannot lock the memory; leave --memory-mlock out, or allow it (LimitMEMLOCK=infinity in \
         the unit, or the capability IPC_LOCK)",
    )
}

impl Member {
    fn serve(
        self,
        config: &Config,
        listeners: BoundListeners,
        mut tls: tls::TlsContexts,
        repairs: Arc<Repairs>,
        started: Instant,
    ) -> anyhow::Result<()> {
        let (stop_clients, clients_stopping) = watch::channel(false);
        let (stop_raft, raft_stopping) = watch::channel(false);
        let (peer_sender, peer_connections) = mpsc::unbounded_channel();
        let (found_sender, found) = mpsc::channel(1);
        let (replacement_sender, replacements) = mpsc::channel(REPLACEMENT_CALLS_MAX);
        let inputs = PeerInputs { connections: peer_connections, found, replacement_sender };
        let mut parts = self.start(config, inputs, &tls, repairs, raft_stopping.clone())?;

        // The next leader must reach this member until the last client has its response.
        let peers = ConnectionDispatcher {
            runtimes: vec![peer_sender],
            permits: Arc::new(Semaphore::new(PEER_CONNECTIONS_MAX)),
            stop: raft_stopping,
        };
        let (done, published) = oneshot::channel();
        let tasks = MemberTasks {
            done,
            joining: tls.joining.take(),
            connector: tls.to_members.clone(),
            report: parts.report.clone(),
            replacements,
        };
        let (mut client_runtimes, clients) =
            self.client_runtimes(config, &mut parts, tasks, &clients_stopping);
        // One of them runs on this thread.
        let (own_runtime, completions) =
            client_runtimes.pop().expect("there is at least one gRPC runtime");
        let threads =
            client_runtimes.into_iter().map(|(runtime, completions)| runtime.spawn(completions));
        let threads = threads.collect::<std::io::Result<Vec<_>>>()?;
        let (mut runtimes, threads): (Vec<_>, Vec<_>) = threads.into_iter().unzip();
        runtimes.push(parts.raft_runtime.clone());
        let clients_runtime = runtime()?;
        let stopped = clients_runtime.block_on(async {
            let serving = tokio::spawn(own_runtime.run(completions));
            tokio::spawn(Upkeep::new(config, self.store_handle.clone()).run());
            let open = listeners.configure(config, &tls);
            let manager = ServiceManager::from_environment();
            let ready = async {
                peers.accept_all(open.peers)?;
                tokio::spawn(self.announce_move(config, &parts, tls.to_members.clone()));
                tokio::spawn(self.search_peers(config, &parts, &tls, found_sender));
                // Monitoring must be able to see that the member still waits.
                clients.with_own_limit(limits::METRICS_CONNECTIONS_MAX).accept_all(open.metrics)?;
                let mut published = published;
                let is_published = wait_published(config, &mut published, &parts.shared).await;
                clients.accept_all(open.clients)?;
                if !is_published {
                    manager.wait_for("waiting for a leader", published).await;
                }
                log_ready(config, started);
                manager.ready();
                manager.watch(&runtimes).await;
                anyhow::Ok(())
            };
            let reason = tokio::select! {
                biased;
                reason = wait_for_stop() => reason?,
                ended = ready => return ended.map(|()| None),
            };
            manager.stopping();
            tracing::info!("{reason}: stopping");
            transfer_leadership(&parts.shared).await;
            stop_clients.send_replace(true);
            serving.await.context("serving clients")
        });
        // Also after an error, or the threads would not end.
        stop_clients.send_replace(true);
        clients_runtime.shutdown_timeout(limits::DRAIN_TIMEOUT);
        join_client_threads(threads)?;
        let stopped = stopped.map(|backups| ship_rest_of_log(backups, config));
        stop_raft.send_replace(true);
        parts.join(&self.history)?;
        self.wal.close();
        stopped?;
        stop::exit_if_removed();
        tracing::info!("stopped");
        Ok(())
    }

    /// Creates the client runtimes, and the dispatcher of their connections. One of the runtimes
    /// runs the member's tasks.
    fn client_runtimes(
        &self,
        config: &Config,
        parts: &mut MemberParts,
        tasks: MemberTasks,
        stop: &watch::Receiver<bool>,
    ) -> (Vec<(ClientRuntime, CompletionReceiver)>, ConnectionDispatcher) {
        let mut tasks = Some(tasks);
        let permits = Arc::new(Semaphore::new(max_client_connections()));
        let mut dispatcher =
            ConnectionDispatcher { runtimes: Vec::new(), permits, stop: stop.clone() };
        let defragmenter = Defragmenter::new(
            self.store_handle.clone(),
            self.snapshots.clone(),
            self.wal.clone(),
            parts.waker.clone(),
        );
        let backup_state = Arc::new(backup::BackupState::new(self.was_forced));
        let receivers = std::mem::take(&mut parts.completion_receivers).into_iter();
        let runtimes = receivers.map(|completions| {
            let (sender, connections) = mpsc::unbounded_channel();
            dispatcher.runtimes.push(sender);
            let runtime = ClientRuntime {
                identity: self.identity,
                shared: parts.shared.clone(),
                hub: parts.hub.clone(),
                waker: parts.waker.clone(),
                compacted: parts.compacted.clone(),
                wal: self.wal.clone(),
                snapshots: self.snapshots.clone(),
                history: self.history.clone(),
                defragmenter: defragmenter.clone(),
                backup_state: backup_state.clone(),
                monitor: parts.monitor.clone(),
                config: config.clone(),
                connections,
                tasks: tasks.take(),
                stop: stop.clone(),
            };
            (runtime, completions)
        });
        (runtimes.collect(), dispatcher)
    }

    /// Starts the raft thread and the maintenance thread.
    fn start(
        &self,
        config: &Config,
        peers: PeerInputs,
        tls: &tls::TlsContexts,
        repairs: Arc<Repairs>,
        stop: watch::Receiver<bool>,
    ) -> anyhow::Result<MemberParts> {
        let (completion_queues, completion_receivers) = CompletionQueues::new(config.grpc_threads);
        let (to_raft, requests) = mpsc::unbounded_channel::<RequestBatch>();
        let (status_sender, status) = watch::channel(RaftStatus::default());
        let (waker, signals) = MaintenanceWaker::new();
        let hub = self.hub(config);
        let forwarded = Arc::new(raft::ForwardedProposals::new(self.identity.member_id));
        let lessor = Arc::new(Lessor::new(self.store_handle.clone()));
        let lease_requests = mpsc::unbounded_channel();
        let admission = Arc::new(admission(config, &self.store_handle));
        let shared = Arc::new(ReplicaContext {
            member_id: self.identity.member_id,
            quota: Quota::new(config.quota_backend_bytes, config.strict_etcd_quota),
            store_handle: self.store_handle.clone(),
            reachable_peers: Arc::default(),
            versions: self.versions.clone(),
            admission: admission.clone(),
            status,
            completion_queues: completion_queues.clone(),
            options: replica_options(config),
            to_raft,
            lessor: lessor.clone(),
            authorizer: Arc::new(self.authorizer(config)?),
            has_caught_up: false.into(),
            // After a takeover, the cluster's data is in the first entry, and an empty store is not an old state.
            replay_end: self.wal.committed_index().max(self.takeover.is_some().into()),
            lease_requests: lease_requests.0.clone(),
        });
        let maintenance = self.maintenance_thread(config, shared.clone());
        let compacted = maintenance.compacted.subscribe();
        let start = raft::Start {
            me: self.local_identity(),
            founders: self.founders.clone(),
            moved_to: self.announced_urls.clone(),
            found_peers: peers.found,
            options: raft_options(config),
            log: self.log.clone(),
            machine: self.state_machine(config, &shared, &hub, &waker, &forwarded),
            forwarded,
            store_handle: self.store_handle.clone(),
            admission,
            reachable_peers: shared.reachable_peers.clone(),
            snapshots: self.snapshots.clone(),
            requests,
            completion_queues,
            status: status_sender,
            purge: maintenance.purge.subscribe(),
            snapshot_requests: maintenance.request_snapshot.subscribe(),
            lessor,
            lease_requests,
            checks: corruption_check_options(config, &compacted),
            peers: peers.connections,
            connector: tls.to_members.clone(),
            peer_options: peer_options(config),
            pages: self.peer_pages(peers.replacement_sender),
        };
        let report = start.pages.report.clone();
        let (raft_runtime, raft) = spawn_raft(start, stop)?;
        if let Some(interval) = config.scrub_interval {
            self.scrubber(repairs.clone()).spawn(interval)?;
        }
        Ok(MemberParts {
            monitor: Arc::new(MonitorState::open(config, tls, repairs)),
            report,
            shared,
            completion_receivers,
            hub,
            compacted,
            raft_runtime,
            raft,
            maintenance: maintenance.spawn(signals)?,
            recorder: self.spawn_recorder(&waker)?,
            waker,
        })
    }

    fn spawn_recorder(&self, waker: &MaintenanceWaker) -> std::io::Result<JoinHandle<()>> {
        Recorder::spawn(self.history.clone(), self.store_handle.clone(), waker.clone())
    }

    fn hub(&self, config: &Config) -> Arc<Hub> {
        let limits = watch_limits(config);
        Hub::new(self.store_handle.clone(), limits, Box::new(|fatal| stop::fatal(&fatal)))
    }

    fn state_machine(
        &self,
        config: &Config,
        shared: &ReplicaContext,
        hub: &Arc<Hub>,
        waker: &MaintenanceWaker,
        forwarded: &Arc<raft::ForwardedProposals>,
    ) -> raft::StateMachine {
        let backlog_bytes_max = config.memory.recent_bytes_max * RECENT_PERCENT_MAX / 100;
        let half_of_memory =
            usize::try_from(crate::config::memory::available_bytes() / 2).unwrap_or(usize::MAX);
        raft::StateMachine {
            store_handle: self.store_handle.clone(),
            hub: hub.clone(),
            history: self.history.clone(),
            lessor: shared.lessor.clone(),
            authorizer: shared.authorizer.clone(),
            completion_queues: shared.completion_queues.clone(),
            forwarded: forwarded.clone(),
            snapshots: self.snapshots.clone(),
            waker: waker.clone(),
            backlog_bytes_max,
            fatal_backlog_bytes: half_of_memory,
            written_bytes: 0,
            changes: 0,
        }
    }

    /// Announces the configured peer URLs if the member table has others and they lead to this process.
    fn announce_move(
        &self,
        config: &Config,
        parts: &MemberParts,
        connector: Arc<Connector>,
    ) -> impl Future<Output = ()> + use<> {
        let shared = parts.shared.clone();
        let (config, announced) = (config.clone(), self.announced_urls.clone());
        let own = Process { member_id: self.identity.member_id, incarnation: self.incarnation };
        async move {
            // The last checkpoint may have an older member table, or none.
            shared.store_handle.wait_applied(shared.replay_end).await;
            let members = shared.store_handle.load().members();
            let Some(listed) = members.into_iter().find(|it| it.id == own.member_id) else {
                return;
            };
            let compare = move || bootstrap::new_peer_urls(&config, &listed);
            let urls = tokio::task::spawn_blocking(compare).await.unwrap_or_default();
            if let Ok(header) = http::HeaderValue::from_str(&urls.join(","))
                && bootstrap::reaches_this_process(own, urls, connector).await
            {
                // Set only here, so this cannot fail.
                let _ = announced.set(header);
            }
        }
    }

    fn search_peers(
        &self,
        config: &Config,
        parts: &MemberParts,
        tls: &tls::TlsContexts,
        found: mpsc::Sender<raft::FoundPeer>,
    ) -> impl Future<Output = ()> + use<> {
        let (shared, connector) = (parts.shared.clone(), tls.to_members.clone());
        let search = PeerSearch { identity: self.identity, shared, connector, found };
        let data_dir = config.data_dir.clone();
        async move { search.run(&data_dir).await }
    }

    fn local_identity(&self) -> raft::LocalIdentity {
        let Identity { cluster_id, member_id } = self.identity;
        raft::LocalIdentity {
            cluster_id,
            member_id,
            log: self.wal.id(),
            incarnation: self.incarnation,
        }
    }

    fn authorizer(&self, config: &Config) -> anyhow::Result<Authorizer> {
        let restarted_at = self.wal.last().unwrap_or_default();
        let tokens = Tokens::new(&config.auth_token, config.auth_token_ttl, restarted_at)
            .context("--auth-token")?;
        Ok(Authorizer::new(self.store_handle.clone(), tokens, Passwords::new(config.bcrypt_cost)))
    }

    fn maintenance_thread(
        &self,
        config: &Config,
        shared: Arc<ReplicaContext>,
    ) -> MaintenanceThread {
        let owned_config = config.clone();
        MaintenanceThread {
            wal: self.wal.clone(),
            shared,
            snapshots: self.snapshots.clone(),
            history: self.history.clone(),
            disk_reserve: Box::new(move |disk_bytes| owned_config.disk_reserve_bytes(disk_bytes)),
            retention: config.retention.clone(),
            compaction_pause: config.compaction_pause,
            request_snapshot: watch::Sender::new(0),
            purge: watch::Sender::new(0),
            compacted: watch::Sender::new(self.store_handle.load().compaction_finished()),
        }
    }

    fn scrubber(&self, repairs: Arc<Repairs>) -> Scrubber {
        Scrubber {
            wal: self.wal.clone(),
            snapshots: self.snapshots.clone(),
            store_handle: self.store_handle.clone(),
            repairs,
        }
    }

    fn peer_pages(&self, replacements: mpsc::Sender<ReplacementCall>) -> PeerPages {
        PeerPages {
            replacements,
            versions: self.versions.clone(),
            identity: self.identity,
            incarnation: self.incarnation,
            store_handle: self.store_handle.clone(),
            report: ReportSource::default(),
            takeover: self.takeover.clone(),
        }
    }
}

fn spawn_raft(
    start: raft::Start,
    stop: watch::Receiver<bool>,
) -> std::io::Result<(Handle, JoinHandle<anyhow::Result<()>>)> {
    let runtime = runtime()?;
    runtime.spawn(crate::allocator::keep_collecting_free_memory());
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("kvd-raft".into()).spawn(move || {
        let result = runtime.block_on(raft::start(start, stop));
        if let Err(error) = &result {
            stop::abort_process(&format!("{error:#}"));
        }
        result
    })?;
    Ok((handle, thread))
}

fn admission(config: &Config, store_handle: &Arc<StoreHandle>) -> AdmissionControl {
    let (store_handle, recent_bytes_max) = (store_handle.clone(), config.memory.recent_bytes_max);
    AdmissionControl::new(
        store_handle,
        config.max_request_bytes,
        recent_bytes_max,
        request_timeout(config),
    )
}

fn corruption_check_options(
    config: &Config,
    compacted: &watch::Receiver<i64>,
) -> raft::CorruptionCheckOptions {
    raft::CorruptionCheckOptions {
        compactions: config.compact_hash_check,
        all: config.corrupt_check,
        at_start: config.initial_corrupt_check,
        compacted: compacted.clone(),
    }
}

fn request_timeout(config: &Config) -> Duration {
    limits::REQUEST_TIMEOUT_BASE + 2 * config.election_timeout
}

fn raft_options(config: &Config) -> raft::RaftOptions {
    raft::RaftOptions {
        heartbeat_interval: config.heartbeat_interval,
        election_timeout: config.election_timeout,
        request_timeout: request_timeout(config),
        campaigns: config.campaigns,
        peer_timeouts: config.peer_timeouts,
        strict_reconfig_check: config.strict_reconfig_check,
        max_learners: config.max_learners,
        leader_priority: config.leader_priority,
    }
}

fn replica_options(config: &Config) -> ReplicaOptions {
    ReplicaOptions {
        recent_bytes_max: config.memory.recent_bytes_max,
        timeout: request_timeout(config),
        election_timeout: config.election_timeout,
    }
}

/// Connection options for members. The options for clients do not apply to them.
fn peer_options(config: &Config) -> ConnectionOptions {
    ConnectionOptions {
        remote: Remote::Member,
        streams_max: limits::H2_STREAMS_MAX,
        keepalive_interval: Some(PEER_PING_INTERVAL),
        keepalive_timeout: Some(config.peer_timeouts.read.unwrap_or(PEER_PING_TIMEOUT)),
    }
}

/// Transfers the leadership to another member before this one stops, if possible.
async fn transfer_leadership(shared: &ReplicaContext) {
    let (sender, result) = oneshot::channel();
    let admin = vec![(Admin::PrepareStop, sender)];
    // The raft thread may have stopped already.
    let _ = shared.to_raft.send(RequestBatch { admin, ..RequestBatch::default() });
    match tokio::time::timeout(LEADER_TRANSFER_TIMEOUT, result).await {
        Ok(Ok(Ok(()))) => {}
        _ => tracing::warn!(
            "the transfer of the leadership was not confirmed before the shutdown; if it failed, \
             the other members elect a new leader"
        ),
    }
}

/// The channels between the raft thread and the rest of the member that concern other members.
struct PeerInputs {
    connections: mpsc::UnboundedReceiver<AcceptedConnection>,
    found: mpsc::Receiver<raft::FoundPeer>,
    replacement_sender: mpsc::Sender<ReplacementCall>,
}

/// Threads and shared state behind the client runtimes.
struct MemberParts {
    shared: Arc<ReplicaContext>,
    completion_receivers: Vec<CompletionReceiver>,
    hub: Arc<Hub>,
    compacted: watch::Receiver<i64>,
    raft_runtime: Handle,
    raft: JoinHandle<anyhow::Result<()>>,
    maintenance: JoinHandle<()>,
    recorder: JoinHandle<()>,
    /// Wakes and stops the maintenance thread.
    waker: MaintenanceWaker,
    monitor: Arc<MonitorState>,
    report: ReportSource,
}

impl MemberParts {
    /// Waits for the raft thread, which is stopping, and for a short time for the disk.
    fn join(self, history: &History) -> anyhow::Result<()> {
        self.raft.join().map_err(|_| anyhow!("the raft thread panicked"))??;
        history.stop();
        self.waker.stop();
        let monitor = self.monitor;
        let saving = std::thread::Builder::new().spawn(move || monitor.wear.save());
        let began = Instant::now();
        for thread in [self.maintenance, self.recorder].into_iter().chain(saving) {
            wait_bounded(thread, STOP_WRITES_WAIT_MAX.saturating_sub(began.elapsed()));
        }
        Ok(())
    }
}

fn join_client_threads(threads: Vec<JoinHandle<()>>) -> anyhow::Result<()> {
    let joined = threads.into_iter().try_for_each(JoinHandle::join);
    joined.map_err(|_| anyhow!("a gRPC thread panicked"))
}

fn ship_rest_of_log(backups: Option<BackupTask>, config: &Config) {
    let (Some(task), is_forced) = (backups, config.force_new_cluster) else { return };
    let shipping =
        std::thread::Builder::new().spawn(move || backup::log::ship_rest(&task, is_forced));
    if let Ok(thread) = shipping {
        wait_bounded(thread, STOP_BACKUP_WAIT_MAX);
    }
}

fn watch_limits(config: &Config) -> crate::watch::Limits {
    let defaults = crate::watch::Limits::default();
    let lane_bytes = memory::scaled(defaults.lane_bytes, config.memory.client_memory_bytes);
    crate::watch::Limits {
        progress_interval: config.watch_progress_notify_interval,
        early_progress_time: defaults.early_progress_time.filter(|_| config.watch_early_progress),
        // The ring shares most of its events with the rows that wait for a checkpoint.
        ring_bytes: config.memory.recent_bytes_max / 2,
        held_ring_bytes: memory::watcher_bytes(config.memory.client_memory_bytes),
        previous_bytes: config.memory.max_response_bytes,
        lane_bytes,
        ..defaults
    }
}

/// Returns true if the attributes are published within [`limits::READY_TIMEOUT`]. If not, the log
/// says why, and clients get health pages, status and serializable reads only.
async fn wait_published(
    config: &Config,
    published: &mut oneshot::Receiver<()>,
    shared: &ReplicaContext,
) -> bool {
    if tokio::time::timeout(limits::READY_TIMEOUT, published).await.is_ok() {
        return true;
    }
    let why = match shared.status.borrow().leader {
        0 => "no leader elected: a quorum of members must run, and requests wait for it",
        _ => {
            "this member is still catching up with the leader, or cannot connect to it; serializable \
             reads may return stale data"
        }
    };
    tracing::warn!(name = config.name, "{why}");
    false
}

/// Logs that the member is ready, with its URLs and the duration of the start.
fn log_ready(config: &Config, started: Instant) {
    let urls = |urls: &[Url]| urls.iter().map(|url| url.to_string()).collect::<Vec<_>>().join(",");
    tracing::info!(
        name = config.name,
        clients = urls(&config.listen_client_urls),
        peers = urls(&config.listen_peer_urls),
        data_dir = %config.data_dir.display(),
        took_ms = started.elapsed().as_millis() as u64,
        "ready to serve client requests"
    );
}

pub async fn wait_for_stop() -> std::io::Result<&'static str> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (signal, name) = tokio::select! {
        _ = terminate.recv() => (SignalKind::terminate(), "SIGTERM"),
        _ = interrupt.recv() => (SignalKind::interrupt(), "SIGINT"),
        () = stop::wait_removed() => return Ok("removed from the cluster"),
    };
    stop::on_signal(signal.as_raw_value());
    Ok(name)
}

/// Waits for a thread, for `timeout` at most. The next start replays from the log what is not finished.
fn wait_bounded(thread: JoinHandle<()>, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    while !thread.is_finished() && Instant::now() < deadline {
        std::thread::park_timeout(Duration::from_millis(5));
    }
}
