//! Writes the page `/metrics`, part by part.

mod member;

pub use member::MemberMetrics;

use std::sync::atomic::Ordering::Relaxed;

use base::panics::lock;

use crate::telemetry::metrics::text::MetricsPage;
use crate::telemetry::metrics::{APPLIED, METRICS, Peer, Transfers, calls, process};

/// Returns all metrics in Prometheus' text format.
pub fn page(sources: &MemberMetrics) -> String {
    let mut text = MetricsPage::default();
    sources.server(&mut text);
    sources.standbys(&mut text);
    sources.vacancies(&mut text);
    sources.other_clusters(&mut text);
    sources.lost_writes(&mut text);
    sources.repairs(&mut text);
    sources.old_copies(&mut text);
    sources.elections(&mut text);
    sources.backups(&mut text);
    sources.history(&mut text);
    consensus(&mut text);
    sources.data(&mut text);
    sources.alarms(&mut text);
    operations(&mut text);
    requests(&mut text);
    sources.watches(&mut text);
    watches(&mut text);
    leases(&mut text);
    sources.log(&mut text);
    disk(&mut text);
    sources.disk(&mut text);
    sources.monitor(&mut text);
    peers(&mut text, sources);
    health(&mut text);
    calls::write(&mut text, sources.extensive);
    process::write(&mut text);
    text.into_string()
}

fn consensus(text: &mut MetricsPage) {
    let raft = &METRICS.raft;
    for (name, help, counter) in [
        (
            "etcd_server_leader_changes_seen_total",
            "Leader changes seen by this member.",
            &raft.leader_changes,
        ),
        (
            "etcd_server_proposals_failed_total",
            "Proposals that failed or timed out.",
            &raft.proposals_failed,
        ),
        (
            "etcd_server_read_indexes_failed_total",
            "ReadIndex requests that failed.",
            &raft.read_indexes_failed,
        ),
        (
            "etcd_server_slow_read_indexes_total",
            "ReadIndex requests that timed out.",
            &raft.slow_read_indexes,
        ),
        (
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that this member has sent late as leader.",
            &raft.heartbeat_failures,
        ),
        (
            "etcd_server_learner_promote_successes",
            "Successful learner promotions.",
            &raft.promotions,
        ),
        (
            "kvd_snapshots_installed_total",
            "Snapshots from other members that were installed.",
            &raft.snapshot_installs,
        ),
    ] {
        text.counter(name, help, counter);
    }
    let failures = lock(&raft.promotion_failures);
    if !failures.is_empty() {
        let name = "etcd_server_learner_promote_failures";
        text.family(name, "counter", "Refused learner promotions, by reason.");
        for (reason, count) in &*failures {
            text.series(name, &[("Reason", reason.as_str())], *count);
        }
    }
    let name = "etcd_server_client_requests_total";
    text.family(name, "counter", "Client requests, by type and client API version.");
    for (kind, version, count) in calls::versions() {
        text.series(name, &[("client_api_version", version.as_str()), ("type", kind)], count);
    }
}

fn operations(text: &mut MetricsPage) {
    let kv = &METRICS.kv;
    for (name, help, counter) in [
        ("etcd_mvcc_put_total", "Puts applied by this member.", &kv.puts),
        (
            "etcd_mvcc_delete_total",
            "Deletions of a key or a range applied by this member.",
            &kv.deletes,
        ),
        ("etcd_mvcc_range_total", "Range requests served by this member.", &kv.ranges),
        ("etcd_mvcc_txn_total", "Transactions with more than one operation.", &kv.txns),
        (
            "etcd_server_slow_apply_total",
            "Commands that took longer to apply than the warning threshold.",
            &kv.slow_applies,
        ),
    ] {
        text.counter(name, help, counter);
    }
    let success = |index: usize| if index == 0 { "false" } else { "true" };
    let name = "etcd_server_apply_duration_seconds";
    text.family(name, "histogram", "Time to apply a command, by operation.");
    for (op, durations) in APPLIED.iter().zip(&kv.applied) {
        for (index, durations) in durations.iter().enumerate().filter(|(_, h)| h.is_used()) {
            let labels = [("op", *op), ("success", success(index)), ("version", "v3")];
            text.distribution(name, &labels, durations);
        }
    }
    let name = "etcd_server_range_duration_seconds";
    text.family(name, "histogram", "Time to serve a range request.");
    for (index, durations) in kv.range_durations.iter().enumerate().filter(|(_, h)| h.is_used()) {
        text.distribution(name, &[("success", success(index))], durations);
    }
    let name = "etcd_mvcc_hash_duration_seconds";
    text.histogram(name, "Time to hash the whole database.", &kv.hash_durations);
    let name = "etcd_mvcc_hash_rev_duration_seconds";
    text.histogram(name, "Time to hash the keys up to a revision.", &kv.hash_rev_durations);
}

fn requests(text: &mut MetricsPage) {
    let requests = &METRICS.requests;
    let proposals = APPLIED.into_iter().zip(&requests.proposals);
    let reads = [
        ("Range", &requests.ranges),
        ("ReadonlyTxn", &requests.reads),
        ("AuthStatus", &requests.auth_status),
    ];
    let name = "etcd_server_request_duration_seconds";
    text.family(name, "histogram", "Time to serve a request, by type.");
    for (kind, durations) in proposals.chain(reads) {
        for (success, durations) in ["false", "true"].into_iter().zip(durations) {
            if durations.is_used() {
                text.distribution(name, &[("success", success), ("type", kind)], durations);
            }
        }
    }
}

fn watches(text: &mut MetricsPage) {
    let watches = &METRICS.watches;
    for (what, help, durations) in [
        ("watch_stream_duration", "Time to send a watch response with events.", &watches.events),
        (
            "watch_stream_duration_per_event",
            "Time to send a watch response, divided by its events.",
            &watches.event,
        ),
        (
            "control_stream_duration",
            "Time to send a watch response without events.",
            &watches.control,
        ),
        (
            "progress_duration",
            "Time to find the watchers that get a progress notification.",
            &watches.progress,
        ),
    ] {
        let name = format!("etcd_debugging_server_watch_send_loop_{what}_seconds");
        text.histogram(&name, help, durations);
    }
}

fn leases(text: &mut MetricsPage) {
    let leases = &METRICS.leases;
    for (name, help, counter) in [
        ("etcd_debugging_lease_granted_total", "Granted leases.", &leases.granted),
        ("etcd_debugging_lease_revoked_total", "Revoked leases.", &leases.revoked),
        (
            "etcd_debugging_lease_renewed_total",
            "Leases renewed by this member as the leader.",
            &leases.renewed,
        ),
        ("etcd_debugging_server_lease_expired_total", "Expired leases.", &leases.expired),
    ] {
        text.counter(name, help, counter);
    }
    text.histogram(
        "etcd_debugging_lease_ttl_total",
        "Granted TTLs of leases in seconds.",
        &leases.ttls,
    );
}

fn disk(text: &mut MetricsPage) {
    let disk = &METRICS.disk;
    let name = "etcd_disk_backend_commit_duration_seconds";
    text.histogram(name, "Time to apply a batch of commands and make it visible.", &disk.runs);
    let name = "kvd_checkpoint_duration_seconds";
    let help = "Time to write a checkpoint to the storage engine, in the background.";
    text.histogram(name, help, &disk.checkpoints);
    let name = "etcd_disk_backend_snapshot_duration_seconds";
    text.histogram(name, "Time to write a snapshot file.", &disk.snapshots);
    let name = "etcd_disk_backend_defrag_duration_seconds";
    text.histogram(name, "Time to defragment the storage engine.", &disk.defragmentations);
    let name = "etcd_disk_defrag_inflight";
    text.gauge(name, "1 while the storage engine is being defragmented.", disk.defragmenting.get());
}

/// Writes the traffic of clients, and the metrics of the other members.
fn peers(text: &mut MetricsPage, sources: &MemberMetrics) {
    let clients = &METRICS.clients;
    let name = "etcd_network_client_grpc_received_bytes_total";
    text.counter(name, "Bytes received from gRPC clients.", &clients.received);
    let name = "etcd_network_client_grpc_sent_bytes_total";
    text.counter(name, "Bytes sent to gRPC clients.", &clients.sent);
    let peers = lock(&METRICS.raft.peers);
    if peers.is_empty() {
        return;
    }
    let peers: Vec<(String, &Peer)> =
        peers.iter().map(|(id, peer)| (format!("{id:x}"), *peer)).collect();
    type Read = fn(&Peer) -> u64;
    let series: [(&str, &str, &str, Read); 3] = [
        ("etcd_network_peer_received_bytes_total", "From", "Bytes received from a peer.", |peer| {
            peer.traffic.received.get()
        }),
        ("etcd_network_peer_sent_bytes_total", "To", "Bytes sent to a peer.", |peer| {
            peer.traffic.sent.get()
        }),
        ("etcd_network_peer_sent_failures_total", "To", "Failed calls to a peer.", |peer| {
            peer.send_failures.get()
        }),
    ];
    for (name, label, help, read) in series {
        text.family(name, "counter", help);
        for (id, peer) in &peers {
            text.series(name, &[(label, id.as_str())], read(peer));
        }
    }
    let name = "etcd_network_peer_round_trip_time_seconds";
    text.family(name, "histogram", "Round-trip time of probes to a peer.");
    for (id, peer) in &peers {
        text.distribution(name, &[("To", id.as_str())], &peer.round_trips);
    }
    transfers(text, &SENT_SNAPSHOTS, &peers);
    transfers(text, &RECEIVED_SNAPSHOTS, &peers);
    let own = format!("{:x}", sources.identity.member_id);
    let name = "etcd_network_active_peers";
    text.family(name, "gauge", "1 if the peer is reachable.");
    for (id, peer) in &peers {
        let labels = [("Local", own.as_str()), ("Remote", id.as_str())];
        text.series(name, &labels, peer.active.get());
    }
    let name = "etcd_network_disconnected_peers_total";
    text.family(name, "counter", "Number of times that a peer became unreachable.");
    for (id, peer) in &peers {
        let labels = [("Local", own.as_str()), ("Remote", id.as_str())];
        text.series(name, &labels, peer.disconnected.get());
    }
    let failures: Vec<String> =
        peers.iter().filter_map(|(_, peer)| lock(&peer.failure).clone()).collect();
    if !failures.is_empty() {
        let name = "kvd_network_peer_unreachable";
        text.family(name, "gauge", "1 for each member that has not answered its last probe.");
        failures.iter().for_each(|reason| text.series(name, &[("reason", reason)], 1u64));
    }
    let name = "kvd_network_peer_lost_data";
    text.family(
        name,
        "gauge",
        "1 if the member stopped because its disk lost acknowledged writes.",
    );
    for (id, peer) in &peers {
        text.series(name, &[("Remote", id.as_str())], peer.lost_data.get());
    }
    let name = "kvd_network_peer_diverged_revision";
    let help = "Revision of a member that stopped because it has writes that this one has lost, or else 0.";
    text.family(name, "gauge", help);
    for (id, peer) in &peers {
        text.series(name, &[("Remote", id.as_str())], peer.diverged_revision.load(Relaxed));
    }
}

/// Names and source of the metrics for snapshot transfers in one direction.
struct TransferMetrics {
    /// Part of the metrics' names.
    verb: &'static str,
    /// Label with the ID of the other member.
    label: &'static str,
    help: &'static str,
    of: fn(&Peer) -> &Transfers,
}

const SENT_SNAPSHOTS: TransferMetrics = TransferMetrics {
    verb: "send",
    label: "To",
    help: "Snapshots sent",
    of: |peer| &peer.snapshots_sent,
};

const RECEIVED_SNAPSHOTS: TransferMetrics = TransferMetrics {
    verb: "receive",
    label: "From",
    help: "Snapshots received",
    of: |peer| &peer.snapshots_received,
};

/// Writes the snapshot transfers in one direction, for members that had any.
fn transfers(text: &mut MetricsPage, metrics: &TransferMetrics, peers: &[(String, &Peer)]) {
    let TransferMetrics { verb, label, help, of } = *metrics;
    let peers = peers.iter().map(|(id, peer)| (id, of(peer)));
    let used: Vec<_> = peers.filter(|(_, transfers)| transfers.is_used()).collect();
    if used.is_empty() {
        return;
    }
    type Read = fn(&Transfers) -> u64;
    let series: [(&str, &str, Read); 3] = [
        ("success", "counter", |transfers| transfers.successes.get()),
        ("failures", "counter", |transfers| transfers.failures.get()),
        ("inflights_total", "gauge", |transfers| transfers.running.get()),
    ];
    for (what, kind, read) in series {
        let name = format!("etcd_network_snapshot_{verb}_{what}");
        text.family(&name, kind, &format!("{help}: {}.", what.replace("s_total", "")));
        for (id, transfers) in &used {
            text.series(&name, &[(label, id.as_str())], read(transfers));
        }
    }
    let name = format!("etcd_network_snapshot_{verb}_total_duration_seconds");
    text.family(&name, "histogram", &format!("{help}: time of a transfer."));
    for (id, transfers) in &used {
        text.distribution(&name, &[(label, id.as_str())], &transfers.durations);
    }
}

fn health(text: &mut MetricsPage) {
    let health = &METRICS.health;
    text.counter("etcd_server_health_success", "Successful /health checks.", &health.success);
    text.counter("etcd_server_health_failures", "Failed /health checks.", &health.failures);
    let checks = lock(&health.checks);
    if checks.is_empty() {
        return;
    }
    let name = "etcd_server_healthcheck";
    text.family(name, "gauge", "Result of the last health check: 1 is healthy.");
    for it in &*checks {
        text.series(name, &[("name", it.check), ("type", it.page)], it.ok);
    }
    let name = "etcd_server_healthchecks_total";
    text.family(name, "counter", "Health checks, by result.");
    for it in &*checks {
        for (status, count) in [("success", it.successes), ("error", it.errors)] {
            if count > 0 {
                let labels = [("name", it.check), ("status", status), ("type", it.page)];
                text.series(name, &labels, count);
            }
        }
    }
}
