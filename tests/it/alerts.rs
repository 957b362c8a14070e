//! The conditions of the alerts that etcd publishes hold for kvd in the situations in which they hold for etcd.
//! Alerts on a rate or a quantile are checked by the counters that they are computed from.

use std::time::Duration;

use harness::http::HttpRequest;
use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Cluster, ClusterOptions, Members, NetworkFault, Target};
use proto::etcdserverpb::{PutRequest, RangeRequest};

/// Codes that `etcdHighNumberOfFailedGRPCRequests` counts.
const FAILURES: [&str; 7] = [
    "Unknown",
    "FailedPrecondition",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
    "DeadlineExceeded",
];

/// The page `/metrics` of a member at one moment.
struct Metrics(String);

impl Metrics {
    fn of(cluster: &Cluster, member: usize) -> Self {
        let endpoint = cluster.node(member).endpoint();
        Self(HttpRequest::get(&endpoint, "/metrics").send().unwrap().text().unwrap())
    }

    /// Returns the sum of the series of a metric that have this text in their labels.
    fn sum(&self, name: &str, label: &str) -> f64 {
        let series = self.0.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
        let chosen = series.filter(|(labels, _)| {
            labels.is_empty() || labels.starts_with('{') && labels.contains(label)
        });
        chosen.map(|(_, value)| value.parse::<f64>().unwrap()).sum()
    }

    /// Returns the number of times in a histogram that are longer than one of its bounds.
    fn above(&self, name: &str, bound: &str) -> f64 {
        self.sum(&format!("{name}_count"), "")
            - self.sum(&format!("{name}_bucket"), &format!("le=\"{bound}\""))
    }

    fn failed_calls(&self) -> f64 {
        FAILURES
            .iter()
            .map(|code| self.sum("grpc_server_handled_total", &format!("\"{code}\"")))
            .sum()
    }

    /// `etcdDatabaseQuotaLowSpace`.
    fn is_low_on_space(&self) -> bool {
        self.sum("etcd_mvcc_db_total_size_in_bytes", "")
            / self.sum("etcd_server_quota_backend_bytes", "")
            > 0.95
    }
}

fn start(target: Target, members: usize, arg: &str) -> Cluster {
    Cluster::start_with(ClusterOptions::new(target, members).arg(arg)).unwrap()
}

async fn put(cluster: &Cluster, member: usize, bytes: usize) -> Result<(), tonic::Status> {
    let key = rand::random::<u64>().to_string().into_bytes();
    let request = PutRequest { key, value: vec![0; bytes], ..PutRequest::default() };
    cluster.client(member).await.unwrap().kv.put(request).await.map(drop)
}

/// Waits until a figure of a member is higher than `before`.
async fn wait_above(
    cluster: &Cluster,
    member: usize,
    before: &Metrics,
    what: &str,
    figure: impl Fn(&Metrics) -> f64,
) {
    let has_risen = async || (figure(&Metrics::of(cluster, member)) > figure(before)).then_some(());
    cluster.wait(what, has_risen).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn space_is_low_at_the_quota_and_never_without_one() {
    for target in Target::both() {
        let unlimited = start(target, 1, "--quota-backend-bytes=-1");
        assert!(!Metrics::of(&unlimited, 0).is_low_on_space(), "{target:?}");

        // etcd's file grows only when a batch of writes is committed.
        let options = ClusterOptions::new(target, 1).arg("--backend-batch-limit=1");
        let cluster = Cluster::start_with(options.arg("--quota-backend-bytes=4000000")).unwrap();
        assert!(!Metrics::of(&cluster, 0).is_low_on_space(), "{target:?}");
        while put(&cluster, 0, 50_000).await.is_ok() {}
        let metrics = Metrics::of(&cluster, 0);
        assert!(metrics.is_low_on_space() && metrics.failed_calls() == 1.0, "{target:?}");
        // `etcdDatabaseHighFragmentationRatio`.
        let size = |name| metrics.sum(&format!("etcd_mvcc_db_total_size_{name}_bytes"), "");
        assert!(size("in_use_in") / size("in") > 0.5, "{target:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn dead_members_show_as_failures_to_send_a_new_leader_and_then_no_leader() {
    for target in Target::both() {
        let mut cluster = start(target, 3, "--metrics=extensive");
        let old = cluster.leader().await.unwrap();
        let before = [0, 1, 2].map(|member| Metrics::of(&cluster, member));
        cluster.kill(old).unwrap();
        let new = cluster.leader().await.unwrap();
        for name in
            ["etcd_server_leader_changes_seen_total", "etcd_network_peer_sent_failures_total"]
        {
            wait_above(&cluster, new, &before[new], name, |it| it.sum(name, "")).await;
        }

        cluster.kill(3 - old - new).unwrap();
        put(&cluster, new, 1).await.unwrap_err();
        let failed = "etcd_server_proposals_failed_total";
        wait_above(&cluster, new, &before[new], failed, |it| it.sum(failed, "")).await;
        wait_above(&cluster, new, &before[new], "failed calls", Metrics::failed_calls).await;
        let slow = |it: &Metrics| it.above("grpc_server_handling_seconds", "0.25");
        wait_above(&cluster, new, &before[new], "slow calls", slow).await;
        let has_none = async || {
            (Metrics::of(&cluster, new).sum("etcd_server_has_leader", "") == 0.0).then_some(())
        };
        cluster.wait("the member has no leader", has_none).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_slow_link_shows_in_the_round_trips_of_a_follower() {
    for target in Target::both() {
        let cluster = start(target, 3, "--election-timeout=4000");
        let follower = (cluster.leader().await.unwrap() + 1) % 3;
        let before = Metrics::of(&cluster, follower);
        cluster.add_fault(follower, NetworkFault::Delay(Duration::from_millis(250)));
        let slow = |it: &Metrics| it.above("etcd_network_peer_round_trip_time_seconds", "0.2048");
        wait_above(&cluster, follower, &before, "slow round trips", slow).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_shows_in_the_sync_times() {
    for target in Target::both().filter(|_| FaultyDisk::is_possible()) {
        let cluster = start(target, 1, "--election-timeout=4000");
        let before = Metrics::of(&cluster, 0);
        let _disk =
            FaultyDisk::of(cluster.node(0), DiskFault::Slow(Duration::from_millis(600))).unwrap();
        put(&cluster, 0, 1).await.unwrap();
        let slow = |it: &Metrics| it.above("etcd_disk_wal_fsync_duration_seconds", "0.512");
        wait_above(&cluster, 0, &before, "slow syncs", slow).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stalls_counts_late_heartbeats() {
    for target in Target::both() {
        let mut cluster = start(target, 3, "--election-timeout=4000");
        let leader = cluster.leader().await.unwrap();
        // etcd measures the time since the previous heartbeat, and a new leader may not have sent
        // one yet. A linearizable read makes it send one.
        let read = RangeRequest { key: b"key".to_vec(), ..RangeRequest::default() };
        cluster.client(leader).await.unwrap().kv.range(read).await.unwrap();
        let before = Metrics::of(&cluster, leader);
        cluster.pause(leader).unwrap();
        // Five heartbeats.
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.resume(leader).unwrap();
        let name = "etcd_server_heartbeat_send_failures_total";
        wait_above(&cluster, leader, &before, name, |it| it.sum(name, "")).await;
    }
}
