//! Disks that need half a second for a sync, and sometimes seconds for any access, like some SD
//! cards: a start needs few syncs, and a request waits for the disk only if it needs data that is
//! nowhere else.

use std::path::{Path, PathBuf};
use std::time::Instant;

use harness::http::HttpRequest;
use harness::machine_faults::{FaultyDisk, StalledReads, StalledSync};
use harness::{Client, Node, NodeOptions, Target, WAIT_TIMEOUT, targets_kvd};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// Number of syncs of etcd's first start. A start of kvd must not need more, and a restart neither.
const SYNCS_TO_START_MAX: usize = 24;
/// Minimum number of syncs of a checkpoint, which opens, flushes and closes the engine.
const SYNCS_OF_A_CHECKPOINT_MIN: usize = 10;
/// Checkpoints with fewer syncs after which a test gives up.
const OTHER_CHECKPOINTS_MAX: usize = 20;
/// Size of new data that makes a checkpoint due.
const RECENT_BYTES: usize = 1 << 20;

fn start(options: NodeOptions) -> Node {
    Node::start(options).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Options of a member that makes checkpoints often, and reads older data from the engine.
fn member_without_caches() -> NodeOptions {
    let options = NodeOptions::new(Target::Kvd);
    options.arg(format!("--recent-bytes-max={RECENT_BYTES}"))
}

async fn put(client: &mut Client, key: &str, bytes: usize) {
    let put = PutRequest { key: key.into(), value: vec![b'.'; bytes], ..Default::default() };
    client.kv.put(put).await.unwrap();
}

/// Counts the syncs in the output of `strace`.
fn syncs(record: &Path) -> usize {
    let text = std::fs::read_to_string(record).unwrap();
    text.lines().filter(|line| line.contains("sync(")).count()
}

/// Nothing else is written before the first request, so all syncs of a start have happened when a
/// put is answered.
#[tokio::test]
async fn a_start_needs_few_syncs() {
    if !targets_kvd() || !FaultyDisk::is_possible() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::prepare(NodeOptions::new(Target::Kvd)).unwrap();
    for start in ["the first", "after a stop", "after a kill"] {
        let record = dir.path().join("syncs");
        let trace = "trace=fsync,fdatasync,sync_file_range,syncfs,sync";
        let wrapper = ["strace", "-D", "-f", "-q", "-e", trace, "-o", record.to_str().unwrap()];
        node.options_mut().wrapper = wrapper.map(str::to_owned).to_vec();
        node.start_again().unwrap_or_else(|error| panic!("{error:#}"));
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        put(&mut client, "key", 10).await;
        let syncs = syncs(&record);
        assert!((1..=SYNCS_TO_START_MAX).contains(&syncs), "{start}: {syncs} syncs");
        match start {
            "the first" => assert_eq!(node.stop().unwrap().code(), Some(0), "{}", node.log()),
            _ => node.kill().unwrap(),
        }
    }
}

fn checkpoints(node: &Node) -> u64 {
    let text = HttpRequest::get(&node.endpoint(), "/metrics").send().unwrap().text().unwrap();
    let name = "kvd_checkpoint_duration_seconds_count ";
    text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
}

/// Sends the requests that clients and probes may send.
async fn send_all_kinds(node: &Node, client: &mut Client) {
    for page in ["/health", "/livez", "/readyz", "/metrics"] {
        assert_eq!(HttpRequest::get(&node.endpoint(), page).send().unwrap().status, 200, "{page}");
    }
    client.maintenance.status(StatusRequest::default()).await.unwrap();
    for serializable in [true, false] {
        let range = RangeRequest { key: "old".into(), serializable, ..Default::default() };
        let answer = client.kv.range(range).await.unwrap().into_inner();
        assert_eq!(answer.kvs[0].parse().unwrap().value.len(), RECENT_BYTES / 2);
    }
    put(client, "small", 10).await;
}

/// Blocks each sync of a checkpoint in turn, until the member has answered all requests.
#[tokio::test]
#[ignore = "slow"]
async fn requests_do_not_wait_for_the_syncs_of_a_checkpoint() {
    if !targets_kvd() || !FaultyDisk::is_possible() {
        return;
    }
    let node = start(member_without_caches());
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    put(&mut client, "old", RECENT_BYTES / 2).await;
    let (mut stalled, mut missed) = (0, 0);
    loop {
        let before = checkpoints(&node);
        let sync = StalledSync::of(&node, "kvd-keeper", stalled + 1).unwrap();
        put(&mut client, "new", RECENT_BYTES).await;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !sync.has_begun() && checkpoints(&node) == before {
            assert!(Instant::now() < deadline, "no checkpoint is made\n{}", node.log_tail());
        }
        if checkpoints(&node) > before {
            // The checkpoint had fewer syncs. That may also be one that has begun before this round.
            missed += 1;
            if stalled >= SYNCS_OF_A_CHECKPOINT_MIN || missed == OTHER_CHECKPOINTS_MAX {
                break;
            }
            continue;
        }
        let result = tokio::time::timeout(WAIT_TIMEOUT, send_all_kinds(&node, &mut client)).await;
        assert!(result.is_ok(), "a request waits for sync {} of a checkpoint", stalled + 1);
        stalled += 1;
        drop(sync);
        while checkpoints(&node) == before {
            assert!(
                Instant::now() < deadline + WAIT_TIMEOUT,
                "the checkpoint does not end\n{}",
                node.log_tail()
            );
        }
    }
    assert!(stalled >= SYNCS_OF_A_CHECKPOINT_MIN, "only {stalled} syncs were stalled");
}

/// Threads that consensus and all connections share.
const SHARED_THREADS: [&str; 3] = ["kvd", "kvd-grpc", "kvd-raft"];

/// Starts a member whose keys "read" (revision 2) and "written" are on the disk only. Also returns the
/// files with their values.
async fn member_with_values_on_disk() -> (Node, Vec<PathBuf>) {
    let mut node = start(member_without_caches().arg("--grpc-threads=1"));
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    put(&mut client, "read", RECENT_BYTES / 2).await;
    put(&mut client, "written", RECENT_BYTES / 2).await;
    put(&mut client, "new", RECENT_BYTES).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while checkpoints(&node) == 0 {
        assert!(Instant::now() < deadline, "no checkpoint is made\n{}", node.log_tail());
    }
    // After a start, no values are in memory.
    assert_eq!(node.stop().unwrap().code(), Some(0), "{}", node.log());
    node.start_again().unwrap_or_else(|error| panic!("{error:#}"));
    let values = std::fs::read_dir(node.member_dir().join("db/values")).unwrap();
    let values = values.map(|entry| entry.unwrap().path()).collect();
    (node, values)
}

/// Returns when a thread waits for the disk, and checks that it is not a shared one.
async fn check_waiting_thread(reads: &StalledReads) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let thread = loop {
        if let Some(thread) = reads.waiting_thread() {
            break thread;
        }
        assert!(Instant::now() < deadline, "nothing was read");
        tokio::task::yield_now().await;
    };
    assert!(!SHARED_THREADS.contains(&&thread[..]), "{thread} waits for the disk");
}

/// Each client waits only for the rows that it reads, or that its write returns.
#[tokio::test]
async fn only_requests_that_read_a_row_wait_for_the_disk() {
    if !targets_kvd() || !FaultyDisk::is_possible() {
        return;
    }
    let (node, values) = member_with_values_on_disk().await;
    for writes in [false, true] {
        let mut waiting = Client::connect(&node.endpoint()).await.unwrap();
        let mut others = Client::connect(&node.endpoint()).await.unwrap();
        let reads = StalledReads::of(&node, &values).unwrap();
        let answer = tokio::spawn(async move {
            if writes {
                let put = PutRequest { key: "written".into(), prev_kv: true, ..Default::default() };
                return waiting.kv.put(put).await.unwrap().into_inner().prev_kv;
            }
            let range = RangeRequest { key: "read".into(), ..Default::default() };
            waiting.kv.range(range).await.unwrap().into_inner().kvs.pop()
        });
        check_waiting_thread(&reads).await;
        let range = RangeRequest { key: "none".into(), serializable: true, ..Default::default() };
        others.kv.range(range).await.unwrap();
        assert_eq!(HttpRequest::get(&node.endpoint(), "/livez").send().unwrap().status, 200);
        if !writes {
            // A write that waits would delay all later commands, so this is tested with a read
            // only.
            put(&mut others, "small", 10).await;
            assert_eq!(HttpRequest::get(&node.endpoint(), "/health").send().unwrap().status, 200);
        }
        drop(reads);
        let row = answer.await.unwrap().unwrap();
        assert_eq!(row.parse().unwrap().value.len(), RECENT_BYTES / 2);
    }
}

/// The value of an old revision, and the value before a new change.
#[tokio::test]
async fn only_watchers_wait_for_the_values_that_they_read_from_the_disk() {
    if !targets_kvd() || !FaultyDisk::is_possible() {
        return;
    }
    let (node, values) = member_with_values_on_disk().await;
    const WAITS: &str = "the stream must not wait for the disk";
    let watcher = |key: &str| WatchCreateRequest { key: key.into(), ..Default::default() };
    for create in [
        WatchCreateRequest { start_revision: 2, ..watcher("read") },
        WatchCreateRequest { prev_kv: true, ..watcher("written") },
    ] {
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let reads = StalledReads::of(&node, &values).unwrap();
        let (requests, stream) = mpsc::unbounded_channel();
        let send = |request| requests.send(WatchRequest { request_union: Some(request) }).unwrap();
        send(RequestUnion::CreateRequest(create.clone()));
        let responses = client.watch.watch(UnboundedReceiverStream::new(stream));
        let responses = tokio::time::timeout(WAIT_TIMEOUT, responses).await;
        let mut responses = responses.expect(WAITS).unwrap().into_inner();
        let mut next = async || {
            let next = tokio::time::timeout(WAIT_TIMEOUT, responses.message()).await;
            next.expect(WAITS).unwrap().unwrap()
        };
        assert!(next().await.created);
        if create.prev_kv {
            put(&mut client, "written", 10).await;
        }
        check_waiting_thread(&reads).await;
        send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        send(RequestUnion::CreateRequest(watcher("other")));
        assert!(next().await.created);
        put(&mut client, "other", 10).await;
        assert_eq!(next().await.events.len(), 1, "the other watcher does not wait");

        drop(reads);
        let event = next().await.events.pop().expect("the event comes before the progress");
        let row = if create.prev_kv { event.prev_kv } else { event.kv };
        assert_eq!(row.unwrap().parse().unwrap().value.len(), RECENT_BYTES / 2);
        assert_eq!(next().await.watch_id, -1, "the progress of all watchers");
    }
}
