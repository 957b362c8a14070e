//! Metrics that are read from the member when the page is requested.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::panics;
use proto::etcdserverpb::AlarmType;
use store::wal::{FLUSH_BUCKETS_US, Wal};

use crate::history::History;
use crate::ops::backup::{BackupState, lost_writes, records};
use crate::ops::join::replacement;
use crate::ops::monitor::MonitorState;
use crate::raft::Identity;
use crate::replica::Replica;
use crate::storage::standbys;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::metrics::text::MetricsPage;
use crate::versions::{KVD_VERSION, Minor};
use crate::watch::Hub;

/// Sources of these metrics.
pub struct MemberMetrics {
    pub replica: Replica,
    pub identity: Identity,
    pub wal: Wal,
    pub hub: Arc<Hub>,
    /// -1 without a quota, as in etcd. With 0, its alert for low space would always fire.
    pub quota_bytes: i64,
    pub leader_priority: i32,
    pub election_timeout: Duration,
    pub extensive: bool,
    pub compact_hash_check: bool,
    pub initial_corrupt_check: bool,
    /// True if this member connects to the others from an address that it advertises.
    pub sets_local_ip: bool,
    /// None: this member makes no backups.
    pub backup_interval: Option<Duration>,
    pub backup_state: Arc<BackupState>,
    pub history: Arc<History>,
    pub unhealthy_while_defragmenting: bool,
    pub monitor: Arc<MonitorState>,
    /// None: this member does not renew its certificate.
    pub certificate_lifetime: Option<Duration>,
}

impl MemberMetrics {
    /// Writes the Raft status, the versions and the features.
    pub fn server(&self, text: &mut MetricsPage) {
        let raft_status = self.replica.status();
        let is_leader = raft_status.leader == self.identity.member_id;
        text.gauge(
            "etcd_server_has_leader",
            "1 if this member has a leader.",
            raft_status.leader != 0,
        );
        text.gauge("etcd_server_is_leader", "1 if this member is the leader.", is_leader);
        let learner = raft_status.is_learner;
        text.gauge("etcd_server_is_learner", "1 if this member is a learner.", learner);
        let last = self.wal.last().unwrap_or_default();
        text.gauge("kvd_wal_last_term", "Term of the last entry in the WAL.", last.term);
        text.gauge("kvd_wal_last_index", "Index of the last entry in the WAL.", last.index);
        let id = format!("{:x}", self.identity.member_id);
        let versions = self.replica.versions();
        let cluster = versions.cluster().map(Minor::short);
        for (name, help, label, value) in [
            ("etcd_server_id", "Member ID in hexadecimal.", "server_id", Some(&id)),
            (
                "etcd_server_version",
                "Version of the etcd API that is reported to clients.",
                "server_version",
                Some(&versions.server),
            ),
            ("etcd_cluster_version", "Cluster version.", "cluster_version", cluster.as_ref()),
        ] {
            if let Some(value) = value {
                text.family(name, "gauge", help);
                text.series(name, &[(label, value.as_str())], 1u64);
            }
        }
        text.family("kvd_build_info", "gauge", "Version of kvd.");
        text.series("kvd_build_info", &[("version", KVD_VERSION)], 1u64);
        text.family("etcd_server_feature_enabled", "gauge", "Feature gates: 1 is enabled.");
        for (name, stage, on) in self.features() {
            let labels = [("name", name), ("stage", stage)];
            text.series("etcd_server_feature_enabled", &labels, on);
        }
        let help = "Quota of the data in bytes; -1 without one.";
        text.gauge("etcd_server_quota_backend_bytes", help, self.quota_bytes);
        let applied = self.replica.store().applied().index;
        let committed = self.wal.committed_index().max(applied);
        for (name, help, value) in [
            (
                "etcd_server_proposals_applied_total",
                "Index of the last applied log entry.",
                applied,
            ),
            (
                "etcd_server_proposals_committed_total",
                "Index of the last committed log entry.",
                committed,
            ),
            (
                "etcd_server_proposals_pending",
                "Proposals that wait to be committed and applied.",
                METRICS.raft.proposals_pending.get(),
            ),
            (
                "etcd_server_snapshot_apply_in_progress_total",
                "1 while a snapshot from another member is being installed.",
                METRICS.raft.snapshots_installing.get(),
            ),
        ] {
            text.gauge(name, help, value);
        }
    }

    /// Writes the cluster's standbys, so that they are known as such while they are down.
    pub fn standbys(&self, text: &mut MetricsPage) {
        let store = self.replica.store();
        let mut ids = standbys::ids(&store);
        ids.retain(|id| store.is_learner(*id));

        if !ids.is_empty() {
            text.family("kvd_standby", "gauge", "1 for each standby of the cluster.");
        }
        for id in ids {
            text.series("kvd_standby", &[("member_id", &format!("{id:x}"))], 1u64);
        }
    }

    /// Writes the machines that the cluster is waiting for. kvctl relies on the order of the labels.
    pub fn vacancies(&self, text: &mut MetricsPage) {
        let store = self.replica.store();
        let word = |is_true: bool| if is_true { "true" } else { "false" };

        let name = "kvd_unfinished_replacement";
        let successors = replacement::unfinished(&store);
        if !successors.is_empty() {
            text.family(
                name,
                "gauge",
                "1 for each learner that is to take a removed member's place.",
            );
        }
        for successor in successors {
            let labels = [
                ("is_voter", word(successor.is_voter)),
                ("member_id", &format!("{:x}", successor.id)),
                ("name", &successor.name),
                ("replaces", &format!("{:x}", successor.old_id)),
            ];
            text.series(name, &labels, 1u64);
        }

        let name = "kvd_awaited_machine";
        let awaited = self.monitor.sightings.awaited(&store);
        if !awaited.is_empty() {
            text.family(name, "gauge", "1 for each machine that has not joined since a rebuild.");
        }
        for machine in awaited {
            let labels = [
                ("is_standby", word(machine.is_standby)),
                ("is_waiting", word(machine.is_waiting)),
                ("name", &machine.name),
            ];
            text.series(name, &labels, 1u64);
        }
    }

    /// Writes what scrubs and `--self-repair` have found. kvctl relies on the order of the labels.
    pub fn repairs(&self, text: &mut MetricsPage) {
        let help = "Completed checks of the WAL and the snapshot files on disk.";
        text.counter("kvd_scrubs_total", help, &METRICS.disk.scrubs);

        let recent = self.monitor.repairs.recent();
        let help = "Repairs of damaged files on this machine in the last 30 days.";
        text.gauge("kvd_recent_repairs", help, recent.len() as u64);
        if let Some(last) = recent.last() {
            let name = "kvd_last_repair_timestamp_seconds";
            text.family(name, "gauge", "Time of the last repair, with its cause and its outcome.");
            let labels = [("damage", last.damage.as_str()), ("outcome", last.outcome.as_str())];
            text.series(name, &labels, last.time().max(0).cast_unsigned());
        }
        if let Some(damage) = self.monitor.repairs.unhealed() {
            let name = "kvd_unhealed_damage";
            text.family(
                name,
                "gauge",
                "1 while a damaged file that a restart needs is not replaced.",
            );
            text.series(name, &[("damage", damage.as_str())], 1u64);
        }
    }

    /// Writes the files that were set aside. kvctl relies on the order of the labels.
    pub fn old_copies(&self, text: &mut MetricsPage) {
        let name = "kvd_old_copy_bytes";
        let copies = panics::lock(&self.monitor.old_copies);

        if !copies.is_empty() {
            text.family(name, "gauge", "Size of an old copy of the member's files in bytes.");
        }
        for (copy, bytes) in copies.iter() {
            let path = copy.name().display().to_string();
            text.series(name, &[("command", &copy.removal_command()), ("path", &path)], *bytes);
        }
    }

    /// Writes the running members of other clusters. kvctl relies on the order of the labels.
    pub fn other_clusters(&self, text: &mut MetricsPage) {
        let name = "kvd_other_cluster_member";
        let sightings = self.monitor.sightings.current(&self.replica.store());

        if !sightings.is_empty() {
            text.family(name, "gauge", "1 for each running member of a second cluster.");
        }
        for sighting in sightings {
            let cluster_id = format!("{:x}", sighting.cluster_id);
            let labels = [
                ("age", sighting.age.name()),
                ("cluster_id", cluster_id.as_str()),
                ("has_leader", if sighting.has_leader { "true" } else { "false" }),
                ("name", sighting.name.as_str()),
                ("peer_url", sighting.peer_url.as_str()),
            ];
            text.series(name, &labels, 1u64);
        }
    }

    /// Writes the settings of elections, and the recent figures that show whether they suit the disk.
    pub fn elections(&self, text: &mut MetricsPage) {
        let name = "kvd_election_timeout_seconds";
        let help = "Time without a heartbeat after which this member starts an election.";
        text.gauge(name, help, self.election_timeout.as_secs_f64());
        let priority = i64::from(self.leader_priority);
        text.gauge("kvd_leader_priority", "Value of --leader-priority.", priority);
        let recent = panics::lock(&self.monitor.activity).recent(&self.wal);
        let help = "New leaders in the last 15 minutes.";
        text.gauge("kvd_recent_leader_changes", help, recent.elections);
        let help = "Percentile of the WAL's fsync time in the last five minutes, without the four slowest.";
        if let Some((p99, p999)) = recent.sync_p99.zip(recent.sync_p999) {
            text.gauge("kvd_recent_fsync_p99_seconds", help, p99);
            text.gauge("kvd_recent_fsync_p999_seconds", help, p999);
        }
        let waited = METRICS.disk.sync_wait_seconds.load(Ordering::Relaxed);
        if waited > 0 {
            text.gauge(
                "kvd_wal_stall_seconds",
                "Time for which the current fsync of the WAL has been running.",
                waited,
            );
        }
    }

    /// Writes how far back the history goes.
    pub fn history(&self, text: &mut MetricsPage) {
        let Some(reach) = self.history.reach() else { return };
        let help = "Time from which on this member's history has the changes of keys.";
        text.gauge(
            "kvd_history_oldest_timestamp_seconds",
            help,
            reach.oldest_ms.unsigned_abs() / 1000,
        );
        let help = "1 if --history-bytes limits how far back the history goes.";
        text.gauge("kvd_history_full", help, u64::from(reach.is_full));
    }

    /// Writes what the backups have and the cluster has lost. kvctl relies on the order of the labels.
    pub fn lost_writes(&self, text: &mut MetricsPage) {
        let name = "kvd_backup_lost_writes";
        let losses = lost_writes::open(&self.replica.store());

        if !losses.is_empty() {
            text.family(name, "gauge", "1 if the backups have writes that the cluster has lost.");
        }
        for lost in losses {
            let [revision, since, until] =
                [lost.revision, lost.since, lost.until].map(|it| it.to_string());
            let labels = [
                ("command", lost.command.as_str()),
                ("member", lost.member.as_str()),
                ("revision", revision.as_str()),
                ("since", since.as_str()),
                ("until", until.as_str()),
            ];
            text.series(name, &labels, 1u64);
        }
    }

    /// Writes the state of backups.
    pub fn backups(&self, text: &mut MetricsPage) {
        let store = self.replica.store();
        let is_enabled = u64::from(self.backup_interval.is_some());
        text.gauge("kvd_backup_enabled", "1 if this member makes backups.", is_enabled);
        let help = "1 if a present or former member has been set up to make backups.";
        text.gauge("kvd_backup_expected", help, u64::from(records::are_expected(&store)));
        let Some(interval) = self.backup_interval.or_else(|| records::interval(&store)) else {
            return;
        };
        text.gauge("kvd_backup_interval_seconds", "Time between two backups.", interval.as_secs());
        let newest = records::newest_backup(&store).unwrap_or(0).unsigned_abs();
        let help = "Time of the newest checked backup of any member; 0 if there is none.";
        text.gauge("kvd_backup_last_success_timestamp_seconds", help, newest);
        if let Some(stretch) = *panics::lock(&self.backup_state.stretch) {
            let help = "Start of the time of which this member's target can restore any second.";
            text.gauge(
                "kvd_backup_restorable_from_timestamp_seconds",
                help,
                stretch.from.unsigned_abs(),
            );
            let help = "End of the time of which this member's target can restore any second.";
            text.gauge(
                "kvd_backup_restorable_until_timestamp_seconds",
                help,
                stretch.until.unsigned_abs(),
            );
            let help = "1 if this member's target has a gap within --backup-window.";
            text.gauge("kvd_backup_window_gap", help, u64::from(stretch.follows_gap));
        }
        let failed = &METRICS.disk.failed_backups;
        text.counter("kvd_backup_failures_total", "Backups of this member that failed.", failed);
        let report = records::report(&store, self.identity.member_id).value;
        if let Some(reason) = report.and_then(|report| report.failure()) {
            text.family(
                "kvd_backup_failed",
                "gauge",
                "1 if the last backup of this member failed.",
            );
            text.series("kvd_backup_failed", &[("reason", reason.as_str())], 1u64);
        }
    }

    /// Writes the state of certificates, a forced new cluster, the failure of notifications, and the wear of
    /// the disk.
    pub fn monitor(&self, text: &mut MetricsPage) {
        if let Some(lifetime) = self.certificate_lifetime {
            let help = "Time for which this member signs its certificate.";
            text.gauge("kvd_certificate_lifetime_seconds", help, lifetime.as_secs());
        }
        if let Some(reason) = self.monitor.acceptors.iter().find_map(|it| it.revocation_failure()) {
            let help = "1 if the file of a certificate revocation list cannot be read.";
            text.family("kvd_revocation_list_failed", "gauge", help);
            text.series("kvd_revocation_list_failed", &[("reason", &reason)], 1u64);
        }
        if let Some(address) = *panics::lock(&self.monitor.lost_address) {
            let help = "1 if this machine no longer has an address that the member advertises.";
            text.family("kvd_address_lost", "gauge", help);
            text.series("kvd_address_lost", &[("address", &address.to_string())], 1u64);
        }
        if self.monitor.has_force_new_cluster {
            let help = "1 if this member was started with --force-new-cluster.";
            text.gauge("kvd_force_new_cluster", help, 1u64);
        }
        if let Some(reason) = panics::lock(&self.monitor.notify_error).as_deref() {
            let help = "1 if the last notification of this member was not delivered.";
            text.family("kvd_notify_failed", "gauge", help);
            text.series("kvd_notify_failed", &[("reason", reason)], 1u64);
        }
        if self.monitor.is_log_on_btrfs {
            text.gauge("kvd_wal_on_btrfs", "1 if the WAL is on a btrfs file system.", 1u64);
        }
        let Some(written) = self.monitor.wear.read() else { return };
        let help =
            "Bytes that this member has written to disks since its data began, without backups.";
        text.count("kvd_disk_written_bytes_total", help, written.total);
        if let Some(bytes) = written.per_day {
            text.gauge(
                "kvd_disk_written_bytes_per_day",
                "Bytes written in a day, at the rate of the last one.",
                bytes,
            );
        }
        if let Some(bytes) = self.monitor.wear.endurance_bytes {
            text.gauge("kvd_disk_endurance_bytes", "Value of --card-tbw in bytes.", bytes);
        }
    }

    /// Writes sizes, revisions and the known members.
    pub fn data(&self, text: &mut MetricsPage) {
        let store = self.replica.store();
        let (sizes, engine) = (store.sizes(), store.engine_stats());
        let in_use = store.used_bytes().max(1);
        let all = engine.physical_bytes.max(in_use);
        for (name, help, value) in [
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Size of the storage engine's files in bytes, without the WAL.",
                all,
            ),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Bytes of live keys, their history and leases.",
                in_use,
            ),
            ("etcd_debugging_mvcc_keys_total", "Number of live keys.", sizes.keys),
            (
                "kvd_history_bytes",
                "Bytes of old versions that no compaction has removed.",
                sizes.history_bytes,
            ),
            ("kvd_recent_bytes", "Bytes of rows that wait for a checkpoint.", sizes.recent_bytes),
            ("kvd_row_cache_bytes", "Always 0: kvd has no row cache.", 0),
            (
                "kvd_engine_dirty_bytes",
                "Bytes that the storage engine has not flushed.",
                engine.dirty_bytes,
            ),
            (
                "kvd_engine_physical_bytes",
                "Bytes of the storage engine's files.",
                engine.physical_bytes,
            ),
        ] {
            text.gauge(name, help, value);
        }
        for name in ["kvd_row_cache_hits_total", "kvd_row_cache_misses_total"] {
            text.count(name, "Always 0: kvd has no row cache.", 0_u64);
        }
        let revision = store.revision();
        text.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", revision);
        let compacted = store.compacted();
        text.gauge(
            "etcd_debugging_mvcc_compact_revision",
            "Revision of the last compaction.",
            compacted,
        );
        let put_bytes = METRICS.kv.put_bytes.get();
        let name = "etcd_debugging_mvcc_total_put_size_in_bytes";
        text.gauge(name, "Bytes of keys and values that were put.", put_bytes);
        let auth_revision = store.auth().revision();
        text.gauge("etcd_debugging_auth_revision", "Revision of the auth store.", auth_revision);
        let name = "etcd_network_known_peers";
        text.family(name, "gauge", "Known members of the cluster.");
        let own = format!("{:x}", self.identity.member_id);
        for member in store.members() {
            let remote = format!("{:x}", member.id);
            let labels = [("Local", own.as_str()), ("Remote", remote.as_str())];
            text.series(name, &labels, 1u64);
        }
    }

    /// Writes the space on the data directory's disk, as it was measured within the last second.
    pub fn disk(&self, text: &mut MetricsPage) {
        let gauge = self.replica.disk();
        let disk = gauge.disk();
        for (name, help, value) in [
            ("kvd_disk_free_bytes", "Free bytes of the data directory's disk.", disk.free),
            ("kvd_disk_size_bytes", "Size of the data directory's disk in bytes.", disk.size),
            (
                "kvd_disk_reserve_bytes",
                "Free bytes below which writes that grow the data are refused.",
                gauge.reserve(),
            ),
        ] {
            text.gauge(name, help, value);
        }
    }

    /// Writes the active alarms of all members, if there are any.
    pub fn alarms(&self, text: &mut MetricsPage) {
        let alarms = self.replica.store().alarms(AlarmType::None.into());
        if alarms.is_empty() {
            return;
        }
        let name = "etcd_debugging_server_alarms";
        text.family(name, "gauge", "Active alarms, by member and type.");
        for alarm in alarms {
            let (id, kind) = (format!("{:x}", alarm.member_id), alarm.alarm().as_str_name());
            text.series(name, &[("alarm_type", kind), ("server_id", id.as_str())], 1u64);
        }
    }

    /// Returns the feature gates of etcd 3.7, with the behaviour of kvd: it always writes lease
    /// checkpoints, revocations have priority, and a keepalive does not wait until an entry is applied.
    fn features(&self) -> [(&'static str, &'static str, bool); 11] {
        [
            ("AllAlpha", "ALPHA", false),
            ("AllBeta", "BETA", false),
            ("CompactHashCheck", "ALPHA", self.compact_hash_check),
            ("FastLeaseKeepAlive", "BETA", true),
            ("InitialCorruptCheck", "ALPHA", self.initial_corrupt_check),
            ("LeaseCheckpoint", "ALPHA", true),
            ("LeaseCheckpointPersist", "ALPHA", true),
            ("PriorityRequest", "ALPHA", true),
            ("SetMemberLocalAddr", "ALPHA", self.sets_local_ip),
            ("StopGRPCServiceOnDefrag", "ALPHA", self.unhealthy_while_defragmenting),
            ("TxnModeWriteWithSharedBuffer", "BETA", false),
        ]
    }

    pub fn watches(&self, text: &mut MetricsPage) {
        let stats = self.hub.stats();
        for (name, help, value) in [
            (
                "etcd_debugging_mvcc_watch_stream_total",
                "Number of open watch streams.",
                stats.streams,
            ),
            ("etcd_debugging_mvcc_watcher_total", "Number of watchers.", stats.watchers),
            (
                "etcd_debugging_mvcc_slow_watcher_total",
                "Number of watchers that are behind the current revision.",
                stats.lagging,
            ),
        ] {
            text.gauge(name, help, value);
        }
        let name = "etcd_debugging_mvcc_events_total";
        text.count(name, "Number of events sent to watchers.", stats.events as u64);
    }

    pub fn log(&self, text: &mut MetricsPage) {
        let stats = self.wal.stats();
        let name = "etcd_disk_wal_write_bytes_total";
        text.gauge(name, "Bytes written to the WAL.", stats.bytes);
        let bounds: Vec<f64> = FLUSH_BUCKETS_US.iter().map(|bound| *bound as f64 / 1e6).collect();
        let sum = stats.flush_latency.sum.as_secs_f64();
        // Below one millisecond, the log's histogram has more buckets than etcd's.
        let fine = FLUSH_BUCKETS_US.partition_point(|bound| *bound < 1000);
        let counts = &stats.flush_latency.counts;
        let mut coarse = counts[fine..].to_vec();
        coarse[0] += counts[..fine].iter().sum::<u64>();
        let name = "etcd_disk_wal_fsync_duration_seconds";
        text.family(name, "histogram", "WAL fsync latency.");
        text.buckets(name, &[], &bounds[fine..], &coarse, sum);
        let name = "kvd_wal_flush_duration_seconds";
        text.family(name, "histogram", "WAL fsync latency, with sub-millisecond buckets.");
        text.buckets(name, &[], &bounds, counts, sum);
        for (name, help, value) in [
            ("kvd_wal_flushes_total", "Number of WAL fsyncs.", stats.flushes),
            ("kvd_wal_writes_total", "Number of WAL writes.", stats.writes),
            ("kvd_wal_segments_total", "Number of WAL segments created.", stats.segments),
            (
                "kvd_wal_segments_recycled_total",
                "Number of WAL segments written to recycled files.",
                stats.segments_recycled,
            ),
        ] {
            text.count(name, help, value);
        }
        let retained = self.wal.retained_bytes();
        text.gauge("kvd_wal_retained_bytes", "Size of the WAL on disk in bytes.", retained);
    }
}
