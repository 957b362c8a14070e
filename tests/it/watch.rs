//! The guarantees of a watch: every change arrives once and in order, at any reading speed, across
//! compactions and crashes. A client that does not read must not affect other clients.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::{Client, Cluster, Members as _, Node, NodeOptions, Target, WAIT_TIMEOUT};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, PutRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

const WRITERS: usize = 4;
const STREAMS: usize = 50;
const WATCHERS_OF_A_STREAM: usize = 20;
/// Minimum time for which a reader stalls: hundreds of times longer than its queue lasts, and long
/// enough for checkpoints to move unread changes from memory into the engine. `KVD_STALL_SECONDS`
/// makes it longer.
const STALL: Duration = Duration::from_secs(10);
/// Minimum size of the data that a stalled reader leaves unread.
const UNREAD_BYTES: usize = 160 << 20;
/// Limits the growth of a member's peak memory while a reader stalls. The unread data would not fit
/// into it. Rows on their way into the engine alone cause differences of up to 60 MB.
const GROWTH_BYTES_MAX: usize = 80 << 20;
/// A member keeps a quarter of this for the revisions of stalled watchers.
const LITTLE_MEMORY: &str = "--client-memory-bytes=32MiB";
const BULK_BYTES: usize = 512 << 10;
/// Key of the last change of a test. A watcher that has received it has received everything.
const END_KEY: &str = "w/end";

/// The compared parts of a put: its revision, and a hash of the key and of the beginning of the
/// value. Tests write no two values with the same beginning.
type Change = (i64, u64);

fn change(revision: i64, key: &[u8], value: &[u8]) -> Change {
    let mut hasher = DefaultHasher::new();
    (key, value.len(), &value[..value.len().min(32)]).hash(&mut hasher);
    (revision, hasher.finish())
}

/// Panics at the first difference, because complete lists would be too long to read.
fn assert_same(seen: &[Change], expected: &[Change], label: &str) {
    let at = seen.iter().zip(expected).position(|(seen, expected)| seen != expected);
    let at = at.unwrap_or(seen.len().min(expected.len()));
    let (got, wanted) = (seen.get(at), expected.get(at));
    assert!(got.is_none() && wanted.is_none(), "{label}: change {at} is {got:?}, not {wanted:?}");
}

async fn put(client: &mut Client, key: &str, value: Vec<u8>) -> Result<Change, Status> {
    let request = PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
    let answer = client.kv.put(request).await?.into_inner();
    let header = answer.header.expect("an answer has a header");
    Ok(change(header.revision, key.as_bytes(), &value))
}

fn watcher_of(key: &str, range_end: &str, start_revision: i64) -> WatchCreateRequest {
    let (key, range_end) = (key.into(), range_end.into());
    WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

fn watcher_of_all(start_revision: i64) -> WatchCreateRequest {
    watcher_of("\0", "\0", start_revision)
}

/// A stream with its watchers, on a separate connection. It is read only when the test calls a
/// function for it.
struct Reader {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// Changes that each watcher has received, by watch ID.
    seen: Vec<Vec<Change>>,
    created: usize,
    ended: usize,
}

impl Reader {
    /// Returns when all watchers are created.
    async fn open(endpoint: &str, watchers: Vec<WatchCreateRequest>) -> anyhow::Result<Self> {
        let mut client = Client::connect(endpoint).await?;
        let (requests, outgoing) = mpsc::unbounded_channel();
        let seen = vec![Vec::new(); watchers.len()];
        for create in watchers {
            requests.send(create_request(create))?;
        }
        let responses = client.watch.watch(UnboundedReceiverStream::new(outgoing)).await?;
        let responses = responses.into_inner();
        let mut reader = Self { requests, responses, seen, created: 0, ended: 0 };
        while reader.created < reader.seen.len() {
            reader.next().await?;
        }
        Ok(reader)
    }

    /// Reads one response. Returns it if it cancels a watcher.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        let answer = timeout(WAIT_TIMEOUT, self.responses.message()).await;
        let response = answer.expect("the stream continues")?;
        let response = response.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        Ok(self.take(response))
    }

    fn take(&mut self, response: WatchResponse) -> Option<WatchResponse> {
        if response.canceled {
            return Some(response);
        }
        self.created += usize::from(response.created);
        let seen = &mut self.seen[usize::try_from(response.watch_id).unwrap()];
        for event in response.events {
            let kv = event.kv.unwrap().parse().unwrap();
            self.ended += usize::from(kv.key == END_KEY.as_bytes());
            seen.push(change(kv.mod_revision, &kv.key, &kv.value));
        }
        None
    }

    /// Reads until all watchers have received everything.
    async fn read_to_end(&mut self) -> Result<(), Status> {
        while self.ended < self.seen.len() {
            let canceled = self.next().await?;
            assert!(canceled.is_none(), "nothing was compacted: {canceled:?}");
        }
        Ok(())
    }

    /// Like [`Reader::read_to_end`], but reads nothing while `stalled` is true.
    async fn read_unless(mut self, mut stalled: watch::Receiver<bool>) -> Self {
        while self.ended < self.seen.len() {
            stalled.wait_for(|stalled| !stalled).await.expect("the test continues");
            tokio::select! {
                _ = stalled.changed() => {}
                canceled = self.next() => assert!(canceled.unwrap().is_none(), "canceled"),
            }
        }
        self
    }
}

fn create_request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Counters of writers, which continue until they are stopped or their member ends.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    puts: AtomicUsize,
    bulk_bytes: AtomicUsize,
    progress: Notify,
}

impl Load {
    /// Starts the writers. With `bulk`, every other put is large, and outside of the range `w/`.
    fn start(self: &Arc<Self>, node: &Node, bulk: bool) -> Vec<JoinHandle<Vec<Change>>> {
        let writers = (0..WRITERS).map(|writer| {
            let (load, endpoint) = (self.clone(), node.endpoint());
            tokio::spawn(async move { load.write(&endpoint, writer, bulk).await })
        });
        writers.collect()
    }

    async fn write(&self, endpoint: &str, writer: usize, bulk: bool) -> Vec<Change> {
        let mut client = Client::connect(endpoint).await.unwrap();
        let mut written = Vec::new();
        for number in 0.. {
            let large = bulk && number % 2 == 1;
            let mut value = format!("{writer}:{number} ").into_bytes();
            value.resize(if large { BULK_BYTES } else { 64 }, b'.');
            let folder = if large { "bulk" } else { "w" };
            let key = format!("{folder}/{writer}/{}", number % 16);
            match put(&mut client, &key, value.clone()).await {
                Ok(change) => written.push(change),
                Err(status) if bulk => panic!("{status}"),
                Err(_) => break,
            }
            self.puts.fetch_add(1, Ordering::Relaxed);
            self.bulk_bytes.fetch_add(if large { BULK_BYTES } else { 0 }, Ordering::Relaxed);
            self.progress.notify_one();
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
        }
        written
    }

    async fn progress(&self) {
        timeout(WAIT_TIMEOUT, self.progress.notified()).await.expect("the writers make progress");
    }

    /// Lets the writers continue for a while. Returns the member's peak memory.
    async fn phase(&self, node: &Node, at_least: Duration) -> usize {
        let bulk = &self.bulk_bytes;
        let (begin, enough) = (Instant::now(), bulk.load(Ordering::Relaxed) + UNREAD_BYTES);
        let mut peak = 0;
        while begin.elapsed() < at_least || bulk.load(Ordering::Relaxed) < enough {
            self.progress().await;
            peak = peak.max(resident_bytes(node));
        }
        peak
    }
}

pub(crate) fn resident_bytes(node: &Node) -> usize {
    let path = format!("/proc/{}/status", node.pid().unwrap());
    let status = fs::read_to_string(path).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

async fn all(tasks: Vec<JoinHandle<Vec<Change>>>) -> Vec<Change> {
    let mut changes = Vec::new();
    for task in tasks {
        changes.extend(task.await.unwrap());
    }
    changes.sort_unstable();
    changes
}

fn stall_duration() -> Duration {
    let seconds = std::env::var("KVD_STALL_SECONDS").ok();
    seconds.map_or(STALL, |text| Duration::from_secs(text.parse().expect("a number of seconds")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_stalled_watcher_delays_no_other_and_misses_no_event() {
    // In a minute, a fast machine writes more than the default quota permits.
    let options = NodeOptions::new(Target::Kvd).arg("--quota-backend-bytes=100GiB");
    let node = Node::start(options.arg(LITTLE_MEMORY)).unwrap();
    let (switch, stalled) = watch::channel(false);
    let (_never, others) = watch::channel(false);
    let mut readers = Vec::new();
    for stream in 0..STREAMS {
        let mut watchers = vec![watcher_of("w/", "w0", 0); WATCHERS_OF_A_STREAM];
        // The first stream stalls, and only it watches the large values.
        let stalled = if stream == 0 {
            watchers.push(watcher_of_all(0));
            stalled.clone()
        } else {
            others.clone()
        };
        let reader = Reader::open(&node.endpoint(), watchers).await.unwrap();
        readers.push(tokio::spawn(reader.read_unless(stalled)));
    }
    let load = Arc::new(Load::default());
    let writers = load.start(&node, true);
    let peak = load.phase(&node, Duration::ZERO).await;
    switch.send(true).unwrap();
    let peak_while_stalled = load.phase(&node, stall_duration()).await;
    let growth = peak_while_stalled.saturating_sub(peak);
    switch.send(false).unwrap();
    load.stop.store(true, Ordering::Relaxed);
    let mut written = all(writers).await;
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    written.push(put(&mut client, END_KEY, Vec::new()).await.unwrap());

    let revisions: Vec<i64> = written.iter().map(|change| change.0).collect();
    assert!(revisions.iter().copied().eq(2..2 + written.len() as i64), "each put has one revision");
    let mut narrow = None;
    for (stream, reader) in readers.into_iter().enumerate() {
        let reader = reader.await.unwrap();
        for (watcher, seen) in reader.seen.iter().enumerate() {
            let label = format!("watcher {watcher} of stream {stream}");
            if watcher == WATCHERS_OF_A_STREAM {
                assert_same(seen, &written, &label);
                continue;
            }
            assert_same(seen, narrow.get_or_insert_with(|| seen.clone()), &label);
        }
    }
    let narrow = narrow.unwrap();
    assert!(narrow.iter().all(|change| written.binary_search(change).is_ok()));
    let bulk_puts = load.bulk_bytes.load(Ordering::Relaxed) / BULK_BYTES;
    assert_eq!(narrow.len(), written.len() - bulk_puts, "all but the bulk is in the range");
    assert!(growth < GROWTH_BYTES_MAX, "grown by {} MB while a reader stalled", growth >> 20);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_watcher_that_stalls_beyond_its_memory_is_canceled_after_a_compaction() {
    const PUTS: usize = 120;
    const COMPACTED: usize = 100;
    let node = Node::start(NodeOptions::new(Target::Kvd).arg(LITTLE_MEMORY)).unwrap();
    let mut reader = Reader::open(&node.endpoint(), vec![watcher_of_all(0)]).await.unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let mut written = Vec::new();
    // Far more than queues and connections hold, so that the next change to be read is compacted.
    for number in 0..PUTS {
        let mut value = format!("{number} ").into_bytes();
        value.resize(BULK_BYTES, b'.');
        let key = format!("w/{}", number % 7);
        written.push(put(&mut client, &key, value).await.unwrap());
        if number == COMPACTED {
            let request = CompactionRequest { revision: written[number].0, ..Default::default() };
            client.kv.compact(request).await.unwrap();
        }
    }
    written.push(put(&mut client, END_KEY, Vec::new()).await.unwrap());
    let canceled = loop {
        if let Some(response) = reader.next().await.unwrap() {
            break response;
        }
        assert_eq!(reader.ended, 0, "not all that is compacted can have been queued");
    };
    let (before, compacted) = (reader.seen[0].len(), written[COMPACTED].0);
    assert_eq!((canceled.compact_revision, canceled.events.len()), (compacted, 0));
    assert_same(&reader.seen[0], &written[..before], "events before the cancellation");
    assert!(before > 0 && written[before].0 < compacted, "the next one was not compacted");
    // Continue like a client: on the same stream, from the oldest remaining revision.
    reader.requests.send(create_request(watcher_of_all(compacted))).unwrap();
    reader.seen.push(Vec::new());
    while reader.ended == 0 {
        assert!(reader.next().await.unwrap().is_none(), "nothing else is compacted");
    }
    assert_same(&reader.seen[1], &written[COMPACTED..], "events after the cancellation");
}

/// Watches all keys across the crashes of the member, and continues after the last revision
/// received. `starts` counts the starts of the member.
async fn follow(endpoint: String, mut starts: watch::Receiver<usize>) -> Vec<Change> {
    let mut seen: Vec<Change> = Vec::new();
    loop {
        starts.borrow_and_update();
        let next = seen.last().map_or(2, |change| change.0 + 1);
        if let Ok(mut reader) = Reader::open(&endpoint, vec![watcher_of_all(next)]).await {
            let end = reader.read_to_end().await;
            seen.append(&mut reader.seen[0]);
            if end.is_ok() {
                return seen;
            }
        }
        starts.changed().await.expect("the test continues");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_resume_at_their_revision_after_a_crash() {
    const CRASHES: usize = 3;
    const FOLLOWERS: usize = 8;
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let (starts, started) = watch::channel(1);
    let followers: Vec<_> =
        (0..FOLLOWERS).map(|_| tokio::spawn(follow(node.endpoint(), started.clone()))).collect();
    let mut answered = Vec::new();
    for crash in 1..=CRASHES {
        let load = Arc::new(Load::default());
        let writers = load.start(&node, false);
        while load.puts.load(Ordering::Relaxed) < 150 * crash {
            load.progress().await;
        }
        node.kill().unwrap();
        answered.extend(all(writers).await);
        node.start_again().unwrap();
        starts.send(1 + crash).unwrap();
    }
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    answered.push(put(&mut client, END_KEY, Vec::new()).await.unwrap());
    let mut history = Reader::open(&node.endpoint(), vec![watcher_of_all(2)]).await.unwrap();
    history.read_to_end().await.unwrap();
    let history = &history.seen[0];
    assert!(history.iter().map(|change| change.0).eq(2..2 + history.len() as i64));
    let lost = answered.iter().find(|change| history.binary_search(change).is_err());
    assert_eq!(lost, None, "every acknowledged put is in the history");
    for (follower, seen) in all_of(followers).await.iter().enumerate() {
        assert_same(seen, history, &format!("follower {follower}"));
    }
}

async fn all_of(tasks: Vec<JoinHandle<Vec<Change>>>) -> Vec<Vec<Change>> {
    let mut results = Vec::new();
    for task in tasks {
        results
            .push(timeout(WAIT_TIMEOUT, task).await.expect("the watchers finish in time").unwrap());
    }
    results
}

/// Watch ID in the answer to a request for the progress.
const ALL_WATCHERS: i64 = -1;

impl Reader {
    /// Opens a stream with one watcher that wants progress notifications, of a key that does not change.
    async fn of_quiet_key(endpoint: &str) -> Self {
        let quiet = WatchCreateRequest { progress_notify: true, ..watcher_of("quiet", "", 0) };
        Self::open(endpoint, vec![quiet]).await.unwrap()
    }

    /// Its event shows that the member has published a write to its streams.
    async fn of_other_key(endpoint: &str) -> Self {
        Self::open(endpoint, vec![watcher_of("other", "", 0)]).await.unwrap()
    }

    /// Asks for the progress. Returns the revisions of the notifications that come before the answer.
    async fn notified_before_progress(&mut self) -> Vec<i64> {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        self.requests.send(WatchRequest { request_union }).unwrap();
        let mut revisions = Vec::new();
        loop {
            let response = self.responses.message().await.unwrap().expect("the stream continues");
            if response.watch_id == ALL_WATCHERS {
                return revisions;
            }
            revisions.push(response.header.unwrap().revision);
        }
    }
}

#[tokio::test]
async fn each_member_reports_the_writes_at_another_after_a_request_for_the_progress() {
    let cluster = Cluster::start(Target::Kvd, 3).unwrap();
    for member in cluster.member_indices() {
        let mut writer = Client::connect(&cluster.endpoint((member + 1) % 3)).await.unwrap();
        let mut reader = Reader::of_quiet_key(&cluster.endpoint(member)).await;
        let mut of_writes = Reader::of_other_key(&cluster.endpoint(member)).await;
        // On a busy machine, a write may take longer than the second after a request.
        let notified = async {
            while reader.notified_before_progress().await.is_empty() {
                put(&mut writer, "other", Vec::new()).await.unwrap();
                of_writes.next().await.unwrap();
            }
        };
        timeout(WAIT_TIMEOUT, notified).await.expect("a notification follows a write");
    }
}

#[tokio::test]
async fn no_notification_follows_a_write_without_early_progress() {
    let options = NodeOptions::new(Target::Kvd).arg("--watch-early-progress=false");
    let node = Node::start(options).unwrap();
    let mut writer = Client::connect(&node.endpoint()).await.unwrap();
    let mut reader = Reader::of_quiet_key(&node.endpoint()).await;
    let mut of_writes = Reader::of_other_key(&node.endpoint()).await;
    for _ in 0..100 {
        assert_eq!(reader.notified_before_progress().await, [0; 0]);
        put(&mut writer, "other", Vec::new()).await.unwrap();
        of_writes.next().await.unwrap();
    }
}
