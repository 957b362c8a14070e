//! Client runtimes: each has one thread, serves a share of the connections and has all gRPC services.

use std::sync::Arc;
use std::thread::JoinHandle;

use proto::etcdserverpb::auth_server::AuthServer;
use proto::etcdserverpb::cluster_server::ClusterServer;
use proto::etcdserverpb::kv_server::KvServer;
use proto::etcdserverpb::lease_server::LeaseServer;
use proto::etcdserverpb::maintenance_server::MaintenanceServer;
use proto::healthpb::health_server::HealthServer;
use proto::internal::MemberAttributes;
use proto::kvdpb::backups_server::BackupsServer;
use proto::kvdpb::certificates_server::CertificatesServer;
use proto::kvdpb::history_server::HistoryServer;
use proto::kvdpb::join_tokens_server::JoinTokensServer;
use proto::kvdpb::usage_server::UsageServer;
use proto::v3electionpb::election_server::ElectionServer;
use proto::v3lockpb::lock_server::LockServer;
use store::mvcc::Need;
use store::wal::Wal;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, oneshot, watch};

use crate::api::watch::{Headers, LeaderLost, PermissionCheck, WatchService};
use crate::api::{
    Auth, Backups, Certificates, Cluster, Election, Health, History, JoinTokens, Kv, KvService,
    Lease, LocalClient, Lock, Maintenance, Usage,
};
use crate::config::{Config, Url};
use crate::http::pages::Pages;
use crate::http::pages::metrics::{self, MemberMetrics};
use crate::http::request_filter::RequestFilter;
use crate::http::router::Router;
use crate::http::services::Services;
use crate::limits;
use crate::maintenance::{compaction, events, slow_disk, startup};
use crate::net::connection::{self, AcceptedConnection, ConnectionOptions, Remote};
use crate::net::tls::{Connector, Stream};
use crate::ops::backup::{self, BackupState, BackupTask};
use crate::ops::join;
use crate::ops::join::replacement::Replacer;
use crate::ops::monitor::{self, Monitor, MonitorState};
use crate::raft::Identity;
use crate::raft::peer::pages::{ReplacementCall, ReportSource};
use crate::raft::proposals::requests::CompletionReceiver;
use crate::replica::{Replica, ReplicaContext, quota};
use crate::storage::defragment::Defragmenter;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::snapshots::Snapshots;
use crate::watch::Hub;

/// A client runtime that has not started yet.
pub struct ClientRuntime {
    pub identity: Identity,
    pub shared: Arc<ReplicaContext>,
    pub hub: Arc<Hub>,
    pub waker: MaintenanceWaker,
    pub compacted: watch::Receiver<i64>,
    pub wal: Wal,
    pub snapshots: Arc<Snapshots>,
    pub defragmenter: Defragmenter,
    pub history: Arc<crate::history::History>,
    pub backup_state: Arc<BackupState>,
    pub monitor: Arc<MonitorState>,
    pub config: Config,
    pub connections: mpsc::UnboundedReceiver<AcceptedConnection>,
    /// Set for one runtime only.
    pub tasks: Option<MemberTasks>,
    pub stop: watch::Receiver<bool>,
}

/// Channels of the tasks that run once per member.
pub struct MemberTasks {
    /// Notified when the member's attributes are published.
    pub done: oneshot::Sender<()>,
    /// Connections of `kvd join`, if this member admits machines.
    pub joining: Option<mpsc::Receiver<Stream>>,
    pub connector: Arc<Connector>,
    pub report: ReportSource,
    pub replacements: mpsc::Receiver<ReplacementCall>,
}

impl ClientRuntime {
    pub fn spawn(
        self,
        completions: CompletionReceiver,
    ) -> std::io::Result<(Handle, JoinHandle<()>)> {
        let runtime = runtime()?;
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("kvd-grpc".into()).spawn(move || {
            runtime.block_on(self.run(completions));
            // Limits the wait for blocking tasks, such as writing a snapshot file for a client.
            runtime.shutdown_timeout(limits::DRAIN_TIMEOUT);
        })?;
        Ok((handle, thread))
    }

    /// Serves clients until the member stops. Returns what the last copy of the WAL to the backups needs.
    pub async fn run(mut self, completions: CompletionReceiver) -> Option<BackupTask> {
        tokio::spawn(crate::allocator::keep_collecting_free_memory());
        let (waker, compacted) = (self.waker.clone(), self.compacted.clone());
        let replica = Replica::new(self.shared.clone(), completions, waker, compacted);
        let tasks = self.tasks.take();
        let Self { identity, config, .. } = &self;
        let maintenance = Arc::new(self.maintenance(&replica));
        let pages = self.pages(&replica, maintenance.clone());
        if let Some(tasks) = tasks {
            spawn_monitor_tasks(&pages.monitor, config, &self.wal, &tasks.report, &self.history);
            spawn_member_tasks(&replica, config, *identity, &self.wal, tasks);
            tokio::spawn(join::keep_renewing(config.clone(), self.monitor.clone()));
            self.spawn_storage_tasks(&replica);
        }
        let backup_task = self.backup_task(&replica);
        let router =
            Router { services: self.services(replica, maintenance), pages: Arc::new(pages) };
        let options = connection_options(config);
        connection::serve(self.connections, router, options, self.stop).await;
        backup_task
    }

    /// Starts the tasks that make backups, and that defragment at the start, if they are configured.
    fn spawn_storage_tasks(&self, replica: &Replica) {
        if let Some(bytes) = self.config.defragment_threshold {
            tokio::spawn(self.defragmenter.clone().run_if_unused(bytes));
        }
        if let Some(task) = self.backup_task(replica) {
            tokio::spawn(backup::log::follow(task.clone()));
            tokio::spawn(task.run());
        }
    }

    fn backup_task(&self, replica: &Replica) -> Option<BackupTask> {
        Some(BackupTask {
            config: self.config.backup.clone()?,
            member: Arc::new(self.config.clone()),
            replica: replica.clone(),
            identity: self.identity,
            snapshots: self.snapshots.clone(),
            wal: self.wal.clone(),
            state: self.backup_state.clone(),
        })
    }

    fn maintenance(&self, replica: &Replica) -> Maintenance {
        let (identity, config) = (self.identity, &self.config);
        let quota = reported_quota(config);
        let (wal, snapshots) = (self.wal.clone(), self.snapshots.clone());
        Maintenance::new(
            replica.clone(),
            identity,
            wal,
            snapshots,
            self.defragmenter.clone(),
            quota,
        )
    }

    fn pages(&self, replica: &Replica, maintenance: Arc<Maintenance>) -> Pages {
        let (identity, config) = (self.identity, &self.config);
        let sources = Arc::new(self.member_metrics(replica));
        Pages {
            sources: sources.clone(),
            monitor: Monitor {
                state: self.monitor.clone(),
                replica: replica.clone(),
                identity,
                status: Arc::new(move || maintenance.own_status()),
                metrics_page: Arc::new(move || metrics::page(&sources)),
            },
            access: RequestFilter {
                hosts: config.http.host_whitelist.clone(),
                origins: config.http.cors.clone(),
            },
            history: History::new(replica.clone(), identity, self.history.clone()),
            gateway: config.http.gateway,
            profiles: config.http.profiles,
        }
    }

    fn member_metrics(&self, replica: &Replica) -> MemberMetrics {
        let config = &self.config;
        MemberMetrics {
            replica: replica.clone(),
            identity: self.identity,
            wal: self.wal.clone(),
            hub: self.hub.clone(),
            monitor: self.monitor.clone(),
            quota_bytes: reported_quota(config),
            leader_priority: config.leader_priority,
            extensive: config.http.extensive_metrics,
            election_timeout: config.election_timeout,
            compact_hash_check: config.compact_hash_check.is_some(),
            initial_corrupt_check: config.initial_corrupt_check,
            unhealthy_while_defragmenting: config.unhealthy_while_defragmenting,
            backup_interval: config.backup.as_ref().map(|backup| backup.interval),
            backup_state: self.backup_state.clone(),
            history: self.history.clone(),
            certificate_lifetime: config
                .join
                .pki_dir
                .as_ref()
                .map(|_| config.join.certificate_lifetime),
            sets_local_ip: config.wants_local_ip,
        }
    }

    fn services(&self, replica: Replica, maintenance: Arc<Maintenance>) -> Services {
        let (identity, config) = (self.identity, &self.config);
        let message_bytes_max = config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES;
        let kv = Kv::new(replica.clone(), identity, config.max_txn_ops, config.max_request_bytes);
        let kv = Arc::new(kv);
        let is_busy = config.unhealthy_while_defragmenting.then(|| self.defragmenter.is_running());
        let header = headers(&replica, identity);
        let lease = Lease::new(
            replica.clone(),
            identity,
            config.heartbeat_interval,
            config.election_timeout,
            self.stop.clone(),
        );
        let watch = WatchService::new(
            &self.hub,
            header.clone(),
            leader_lost(&replica),
            permission_check(&replica),
            config.max_request_bytes,
        );
        let local_client = LocalClient::new(kv.clone(), lease.clone(), watch.clone(), header);
        let tokens = JoinTokens::new(replica.clone(), identity, config.join.pki_dir.clone());
        let devices = Certificates::new(replica.clone(), identity, config.join.pki_dir.clone());
        Services {
            kv: KvServer::new(KvService(kv))
                .max_decoding_message_size(message_bytes_max)
                .max_encoding_message_size(usize::MAX),
            watch,
            lease: LeaseServer::new(lease).max_decoding_message_size(message_bytes_max),
            cluster: ClusterServer::new(Cluster::new(replica.clone(), identity))
                .max_decoding_message_size(message_bytes_max),
            maintenance: MaintenanceServer::from_arc(maintenance)
                .max_decoding_message_size(message_bytes_max),
            auth: AuthServer::new(Auth::new(replica.clone(), identity))
                .max_decoding_message_size(message_bytes_max),
            lock: LockServer::new(Lock::new(local_client.clone()))
                .max_decoding_message_size(message_bytes_max),
            election: ElectionServer::new(Election::new(local_client, self.stop.clone()))
                .max_decoding_message_size(message_bytes_max),
            health: HealthServer::new(Health::new(is_busy, self.stop.clone())),
            usage: UsageServer::new(Usage::new(replica.clone(), identity)),
            history: HistoryServer::new(History::new(
                replica.clone(),
                identity,
                self.history.clone(),
            )),
            backups: BackupsServer::new(Backups::new(
                replica.clone(),
                identity,
                self.backup_task(&replica),
            )),
            certificates: CertificatesServer::new(devices),
            join_tokens: JoinTokensServer::new(tokens),
            replica,
            message_bytes_max,
            client_cert_auth: config.client_tls.client_cert_auth,
            extensive_metrics: config.http.extensive_metrics,
        }
    }
}

fn reported_quota(config: &Config) -> i64 {
    config.quota_backend_bytes.map_or(-1, u64::cast_signed)
}

fn headers(replica: &Replica, identity: Identity) -> Headers {
    let replica = replica.clone();
    Arc::new(move |revision| replica.header(identity, revision))
}

/// Returns futures that complete when this member has had no leader for three election timeouts.
fn leader_lost(replica: &Replica) -> LeaderLost {
    let replica = replica.clone();
    Arc::new(move || {
        let replica = replica.clone();
        Box::pin(async move { replica.wait_leader_lost().await })
    })
}

/// Checks the permission for each new watcher of a device, or while authentication is enabled.
fn permission_check(replica: &Replica) -> PermissionCheck {
    let replica = replica.clone();
    Arc::new(move |client, create| {
        if !replica.authorizer().is_limited(client) {
            return None;
        }
        let (replica, client, create) = (replica.clone(), client.clone(), create.clone());
        Some(Box::pin(async move {
            let authorizer = replica.authorizer();
            let authorized_at = authorizer.authorize(&client, &[Need::of_watch(&create)]).await?;
            Ok(authorizer.recheck(authorized_at)?)
        }))
    })
}

/// Starts the tasks that run once per member. They publish the member's attributes and then notify
/// `done`, admit machines, replace damaged members, log cluster events,
/// watch the quota, and compact or warn that nothing compacts.
fn spawn_member_tasks(
    replica: &Replica,
    config: &Config,
    identity: Identity,
    wal: &Wal,
    MemberTasks { done, joining, connector, replacements, .. }: MemberTasks,
) {
    let Identity { member_id, .. } = identity;
    let attributes = MemberAttributes {
        id: member_id,
        name: config.name.clone(),
        client_urls: config.advertise_client_urls.iter().map(Url::to_string).collect(),
        log: wal.id(),
    };
    tokio::spawn(crate::memory::keep_evicting_stalled_readers());
    tokio::spawn(events::watch_leader(replica.clone()));
    tokio::spawn(slow_disk::watch_disk(wal.clone()));
    let replacer = Replacer {
        replica: replica.clone(),
        cluster_id: identity.cluster_id,
        wal: wal.clone(),
        connector: connector.clone(),
    };
    tokio::spawn(replacer.serve(replacements));
    let (publisher, settings) = (replica.clone(), config.clone());
    tokio::spawn(async move {
        startup::publish(publisher.clone(), attributes).await;
        // Before `done`: after a restart for a new password, it must be valid once the member is ready.
        startup::reset_root_password(&publisher, &settings.data_dir).await;
        join::update_peer_urls(&publisher, &settings, member_id).await;
        join::start(&publisher, &settings, identity, connector, joining).await;
        if settings.backup.is_none() {
            tokio::spawn(backup::records::remove_own(publisher.clone(), member_id));
        }
        // The receiver is dropped only when the member stops.
        let _ = done.send(());
        events::watch_tables(publisher).await;
    });
    tokio::spawn(quota::watch(replica.clone(), member_id));
    match config.auto_compaction {
        Some(mode) => tokio::spawn(compaction::run(replica.clone(), mode, member_id)),
        None => tokio::spawn(compaction::watch_growth(replica.clone(), config.quota_backend_bytes)),
    };
}

/// Starts the tasks that report on the member's health, count its wear, and send notifications.
fn spawn_monitor_tasks(
    monitor: &Monitor,
    config: &Config,
    wal: &Wal,
    report: &ReportSource,
    history: &Arc<crate::history::History>,
) {
    monitor.publish_report(report);
    tokio::spawn(monitor::activity::keep_sampling(monitor.clone(), wal.clone()));
    tokio::spawn(monitor::old_copies::keep_listing(
        monitor.state.clone(),
        config.data_dir.clone(),
        config.wal_dir.clone(),
    ));
    tokio::spawn(monitor::other_clusters::keep_searching(monitor.clone()));
    tokio::spawn(monitor::wear::keep_saving(monitor.state.clone()));
    if let Some(notify) = config.monitor.notify.clone() {
        tokio::spawn(monitor::notify::run(monitor.clone(), notify, history.clone()));
    }
}

fn connection_options(config: &Config) -> ConnectionOptions {
    ConnectionOptions {
        remote: Remote::Client { ping_interval_min: config.grpc_keepalive.min_time },
        streams_max: config.max_concurrent_streams.min(limits::H2_STREAMS_MAX),
        keepalive_interval: config.grpc_keepalive.interval,
        keepalive_timeout: config.grpc_keepalive.timeout,
    }
}

/// Builds a runtime that runs on the thread that calls `block_on`. That keeps the normal scheduling policy:
/// `SCHED_BATCH` saves CPU time, but beside busy processes it makes a put take 13 ms instead of 1.
pub fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
