//! Clusters of several members under faults and maintenance. With `TARGET=etcd` the tests run
//! against etcd.

mod admission;
mod corruption;
mod deletions;
mod disks;
mod elections;
mod events;
mod faults;
mod installing;
mod leases;
mod locks;
mod maintenance;
mod network;
mod peer_timeouts;
mod peers;
mod priorities;
mod reads;
mod snapshots;
mod stalls;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use harness::history::check::Summary;
use harness::history::cluster_test::ClusterTest;
use harness::history::write_generator::ClientOptions;
use harness::{Client, Cluster, ClusterOptions, Members, Target, WAIT_TIMEOUT, random_seed};
use proto::etcdserverpb::{PutRequest, RangeRequest};
use tonic::{Request, Status};

/// Default of `--election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of writes that must succeed between two steps of a test.
const WRITES_PER_STEP: usize = 100;

/// Clients without a pause would take all cores from the other tests while this one waits for an election.
fn paced_clients() -> ClientOptions {
    ClientOptions { pause: Duration::from_millis(40), ..ClientOptions::default() }
}

fn three_members() -> ClusterOptions {
    ClusterOptions::stable(Target::from_env().unwrap(), 3)
}

/// Three members for a test that waits for an election or for a timeout.
fn default_timers() -> ClusterOptions {
    ClusterOptions::new(Target::from_env().unwrap(), 3)
}

fn start_test() -> ClusterTest {
    start_test_with(three_members())
}

fn start_test_with(options: ClusterOptions) -> ClusterTest {
    let cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    ClusterTest::new(cluster, random_seed())
}

/// Waits until [`WRITES_PER_STEP`] writes that are sent after the call are acknowledged. Returns
/// the time to the first acknowledgement.
async fn wait_for_writes(test: &ClusterTest) -> Duration {
    match test.client_pool().wait_writes(WRITES_PER_STEP, Instant::now()).await {
        Ok(first) => first,
        Err(error) => {
            panic!("{error}\n{}\n{}", test.cluster.describe().await, test.cluster.log_tails())
        }
    }
}

async fn check(test: &mut ClusterTest) -> Summary {
    match test.check().await {
        Ok(summary) => summary,
        Err(error) => {
            let dirs = test.cluster.keep_dirs();
            panic!("{error:#}\n{}\n{dirs:?}", test.cluster.log_tails())
        }
    }
}

/// Options for snapshots as often as possible, and a log that keeps as little as possible.
fn small_log() -> ClusterOptions {
    let target = Target::from_env().unwrap();
    let options = ClusterOptions::stable(target, 3);
    match target {
        Target::Etcd => {
            options.arg("--snapshot-count=100").arg("--experimental-snapshot-catchup-entries=10")
        }
        Target::Kvd => options
            .arg("--recent-bytes-max=1MiB")
            .arg("--snapshot-log-bytes=1MiB")
            .arg("--log-retention-bytes=0"),
    }
}

/// Returns the snapshot files of a member, oldest first.
fn snapshots(cluster: &Cluster, member: usize) -> Vec<PathBuf> {
    let dir = cluster.node(member).member_dir().join("snap");
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "db"));
    files.sort();
    files
}

/// Returns the log index of a snapshot file, which is in its name.
fn snapshot_index(path: &Path) -> u64 {
    let name = path.file_name().unwrap().to_str().unwrap();
    u64::from_str_radix(name.split('-').next().unwrap(), 16).unwrap()
}

fn start() -> Cluster {
    start_with(three_members())
}

fn start_with(options: ClusterOptions) -> Cluster {
    Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Limits a call that may get no answer.
async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(3 * ELECTION_TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

async fn put_once(client: &mut Client, key: &str, value: &str) -> Result<i64, Status> {
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    Ok(client.kv.put(put).await?.into_inner().header.unwrap().revision)
}

/// Puts a key with a timeout.
async fn try_put(client: &mut Client, key: &str, value: &str) -> Result<i64, Status> {
    with_timeout(put_once(client, key, value)).await
}

/// Puts a key at one member, and retries until it succeeds. Returns the revision.
async fn put(cluster: &Cluster, member: usize, key: &str, value: &str) -> i64 {
    let put = async || {
        let mut client = cluster.client(member).await.ok()?;
        try_put(&mut client, key, value).await.ok()
    };
    cluster.wait("a put succeeds", put).await.unwrap()
}

/// Reads a key by a linearizable read with a timeout.
async fn try_get(client: &mut Client, key: &str) -> Result<Option<String>, Status> {
    with_timeout(get_once(client, key)).await
}

async fn get_once(client: &mut Client, key: &str) -> Result<Option<String>, Status> {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let answer = client.kv.range(request).await?.into_inner();
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
    Ok(answer.kvs.first().map(|kv| text(&kv.parse().unwrap().value)))
}

async fn get(cluster: &Cluster, member: usize, key: &str) -> Option<String> {
    let get = async || {
        let mut client = cluster.client(member).await.ok()?;
        try_get(&mut client, key).await.ok()
    };
    cluster.wait("a read succeeds", get).await.unwrap()
}
