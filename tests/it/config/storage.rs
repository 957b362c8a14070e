//! etcd's options for snapshots, log files, compactions and defragmentation.

use std::time::{Duration, Instant};

use harness::{Client, Cluster, ClusterOptions, Members, Target};
use proto::etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest};
use proto::healthpb::HealthCheckRequest;
use proto::healthpb::health_check_response::ServingStatus;

async fn start(args: &[&str]) -> (Cluster, Client) {
    let options = args.iter().fold(ClusterOptions::new(Target::Kvd, 1), |all, arg| all.arg(*arg));
    let cluster = Cluster::start_with(options).unwrap();
    let client = cluster.client(0).await.unwrap();
    (cluster, client)
}

async fn put(client: &mut Client, key: &str, bytes: usize) -> i64 {
    // Random values do not compress.
    let mut value = vec![0; bytes];
    rand::fill(&mut value[..]);
    let request = PutRequest { key: key.into(), value, ..PutRequest::default() };
    client.kv.put(request).await.unwrap().into_inner().header.unwrap().revision
}

async fn compact(client: &mut Client, revision: i64) {
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
}

/// Returns the names of the files in a folder of the member, in order.
fn files(cluster: &Cluster, folder: &str, extension: &str) -> Vec<String> {
    let entries = std::fs::read_dir(cluster.node(0).member_dir().join(folder)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(extension)).collect();
    names.sort();
    names
}

/// Returns the last log index in each snapshot file, oldest first.
fn snapshots(cluster: &Cluster) -> Vec<u64> {
    let index = |name: &String| u64::from_str_radix(name.split('-').next().unwrap(), 16).unwrap();
    files(cluster, "snap", ".db").iter().map(index).collect()
}

/// Puts `count` values and waits for a snapshot that has some of them.
async fn write_until_snapshot(cluster: &Cluster, client: &mut Client, count: usize, bytes: usize) {
    let before = snapshots(cluster).pop();
    for _ in 0..count {
        let revision = put(client, "key", bytes).await;
        client.kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    }
    let written = async || (snapshots(cluster).pop() > before).then_some(());
    cluster.wait("a snapshot is written", written).await.unwrap();
}

#[tokio::test]
async fn snapshots_follow_the_count_of_entries_and_of_files() {
    let (cluster, mut client) = start(&["--snapshot-count=20", "--max-snapshots=4"]).await;
    for _ in 0..5 {
        write_until_snapshot(&cluster, &mut client, 10, 10).await;
    }
    let four = async || Some(snapshots(&cluster)).filter(|found| found.len() == 4);
    let found = cluster.wait("four snapshots are kept", four).await.unwrap();
    assert!(found.windows(2).all(|pair| pair[1] - pair[0] >= 20), "{found:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_log_keeps_the_entries_for_members_that_lag() {
    const KEPT: u64 = 70;
    let kept = format!("--snapshot-catchup-entries={KEPT}");
    let (mut cluster, mut client) = start(&["--snapshot-count=20", &kept]).await;
    for _ in 0..6 {
        write_until_snapshot(&cluster, &mut client, 10, 64 << 10).await;
        let (purged, newest) = (cluster.purged(0), snapshots(&cluster).pop().unwrap());
        assert!(purged <= newest.saturating_sub(KEPT), "purged up to {purged} of {newest}");
    }
    let purged = async || (cluster.purged(0) > 0).then_some(());
    cluster.wait("the log is purged", purged).await.unwrap();
    cluster.kill(0).unwrap();
    cluster.start_again(0).unwrap();
    assert!(!cluster.node(0).log().contains("before the log begins"), "the engine was rebuilt");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_log_keeps_the_given_number_of_files() {
    // The log grows by 40 MiB, in files of 16 MiB.
    let write = async |max_wals| {
        let (cluster, mut client) = start(&["--snapshot-count=2", max_wals]).await;
        for _ in 0..4 {
            write_until_snapshot(&cluster, &mut client, 10, 1 << 20).await;
        }
        for _ in 0..3 {
            write_until_snapshot(&cluster, &mut client, 1, 10).await;
        }
        cluster
    };
    let (two, all) = tokio::join!(write("--max-wals=2"), write("--max-wals=0"));
    let written = files(&all, "wal", ".wal");
    assert_eq!(all.purged(0), 0);
    let first_is_gone = async || Some(files(&two, "wal", ".wal")).filter(|it| it[0] != written[0]);
    let kept = two.wait("the first file is removed", first_is_gone).await.unwrap();
    assert_eq!(kept[..2], written[1..3]);
}

#[tokio::test]
async fn a_start_purges_the_log_that_the_snapshot_files_replace() {
    let (mut cluster, mut client) = start(&["--snapshot-count=2", "--max-wals=0"]).await;
    for _ in 0..3 {
        write_until_snapshot(&cluster, &mut client, 1, 10).await;
    }
    assert_eq!(cluster.purged(0), 0);
    cluster.kill(0).unwrap();
    let args = &mut cluster.node_mut(0).options_mut().args;
    args.retain(|arg| !arg.starts_with("--snapshot-count") && !arg.starts_with("--max-wals"));
    args.push("--log-retention-bytes=0".into());
    cluster.start_again(0).unwrap();
    let purged = async || (cluster.purged(0) > 0).then_some(());
    cluster.wait("the log is purged", purged).await.unwrap();
}

/// Only a lower bound of the time is checked, which a slow machine cannot break.
#[tokio::test]
async fn a_compaction_pauses_after_each_batch() {
    const PAUSE: Duration = Duration::from_millis(20);
    const REMOVED: u32 = 60;
    let args = ["--compaction-batch-limit=1", &format!("--compaction-sleep-interval={PAUSE:?}")];
    let (_cluster, mut client) = start(&args).await;
    let mut revision = 0;
    for number in 0..REMOVED + 5 {
        revision = put(&mut client, &format!("key{}", number % 5), 10).await;
    }
    let started = Instant::now();
    compact(&mut client, revision).await;
    assert!(started.elapsed() >= PAUSE * (REMOVED - 1), "{:?}", started.elapsed());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_start_defragments_above_the_threshold() {
    let (mut cluster, mut client) = start(&[]).await;
    for number in 0..40 {
        put(&mut client, &format!("key{number:02}"), 256 << 10).await;
    }
    client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    // Too few for the member to free their space by itself.
    let some = DeleteRangeRequest {
        key: "key00".into(),
        range_end: "key10".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv.delete_range(some).await.unwrap();
    let revision = put(&mut client, "later", 10).await;
    compact(&mut client, revision).await;
    let mut sizes = Vec::new();
    for (mib, line, lines) in [(100, "needs no defragmentation", 1), (2, "defragmented the", 2)] {
        cluster.stop(0).unwrap();
        let threshold = format!("--bootstrap-defrag-threshold-megabytes={mib}");
        cluster.node_mut(0).options_mut().args.push(threshold);
        cluster.start_again(0).unwrap();
        let logged = async || (cluster.node(0).log().matches(line).count() == lines).then_some(());
        cluster.wait(line, logged).await.unwrap();
        sizes.push(cluster.wait_status(0).await.unwrap().db_size);
    }
    assert!(sizes[1] <= sizes[0] - (2 << 20), "{sizes:?}");
}

#[tokio::test]
async fn the_health_service_reports_a_defragmentation() {
    let (_cluster, mut client) = start(&["--feature-gates=StopGRPCServiceOnDefrag=true"]).await;
    let watch = client.health.watch(HealthCheckRequest::default()).await;
    let mut statuses = watch.unwrap().into_inner();
    let mut next = async || statuses.message().await.unwrap().unwrap().status();
    assert_eq!(next().await, ServingStatus::Serving);
    // The stream has the newest status only, so it may miss a short defragmentation.
    let defragment = async {
        loop {
            client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
        }
    };
    let not_serving = async { while next().await != ServingStatus::NotServing {} };
    let seen = tokio::time::timeout(harness::WAIT_TIMEOUT, async {
        tokio::select! {
            () = defragment => {}
            () = not_serving => {}
        }
    });
    seen.await.expect("the status is NOT_SERVING during a defragmentation");
    while next().await != ServingStatus::Serving {}
}
