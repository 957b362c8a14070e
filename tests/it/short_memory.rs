//! Clients that behave well are all served, however little memory the member has for them.

use harness::{Client, Node, NodeOptions, Target};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
    TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::task::JoinSet;
use tonic::Streaming;

use crate::http2::{self, Http2Connection};

const MB: usize = 1_000_000;

/// Starts a member with 6 MiB for large requests, 12 MiB for large responses, and a ring of 1 MiB.
async fn small_member() -> (Node, Client) {
    let options = NodeOptions::new(Target::Kvd)
        .arg("--client-memory-bytes=32MiB")
        .arg("--recent-bytes-max=2MiB")
        .arg("--max-txn-ops=10000")
        // The time limit of a request grows with it.
        .arg("--election-timeout=50000");
    let node = Node::start(options).unwrap_or_else(|error| panic!("{error:#}"));
    let client = Client::connect(&node.endpoint()).await.unwrap();
    (node, client)
}

fn put(number: usize, bytes: usize) -> PutRequest {
    let key = format!("k/{number:05}").into();
    PutRequest { key, value: vec![7; bytes], ..Default::default() }
}

fn all() -> RangeRequest {
    RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

fn delete_below(number: usize) -> DeleteRangeRequest {
    DeleteRangeRequest { key: all().key, range_end: put(number, 0).key, prev_kv: false }
}

/// Returns a stream on a connection of its own, with this many watchers of all keys.
async fn watch(node: &Node, count: usize, options: WatchCreateRequest) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: all().key, range_end: all().range_end, ..options };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let responses = client.watch.watch(tokio_stream::iter(vec![request; count])).await;
    let mut responses = responses.unwrap().into_inner();
    for _ in 0..count {
        assert!(responses.message().await.unwrap().unwrap().created);
    }
    responses
}

/// They share a connection, whose window the puts that wait must not use up.
#[tokio::test]
async fn fifty_large_puts_at_once_succeed() {
    let (_node, client) = small_member().await;
    let mut puts = JoinSet::new();
    for number in 0..50 {
        let mut kv = client.kv.clone();
        puts.spawn(async move { kv.put(put(number, MB)).await.unwrap() });
    }
    puts.join_all().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn lists_above_the_budget_end_no_other_call() {
    const KEYS: usize = 20;
    let (node, mut client) = small_member().await;
    for number in 0..KEYS {
        client.kv.put(put(number, MB)).await.unwrap();
    }
    let mut events = watch(&node, 1, WatchCreateRequest::default()).await;
    let mut calls = JoinSet::new();
    for number in 0..4 {
        let mut kv = Client::connect(&node.endpoint()).await.unwrap().kv;
        calls.spawn(async move {
            assert_eq!(kv.range(all()).await.unwrap().get_ref().kvs.len(), KEYS);
            let requests = [Request::RequestPut(put(number, MB)), Request::RequestRange(all())];
            let success = requests.map(|request| RequestOp { request: Some(request) }).into();
            let written = kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
            assert!(prost::Message::encoded_len(written.get_ref()) > KEYS * MB);
        });
    }
    calls.spawn(async move {
        let blobs = client.maintenance.snapshot(SnapshotRequest {}).await;
        let (mut blobs, mut bytes) = (blobs.unwrap().into_inner(), 0);
        while let Some(response) = blobs.message().await.unwrap() {
            bytes += response.blob.len();
        }
        assert!(bytes > KEYS * MB);
    });
    let mut seen = 0;
    while seen < 4 {
        seen += events.message().await.unwrap().unwrap().events.len();
    }
    calls.join_all().await;
}

#[tokio::test]
async fn only_a_single_revision_makes_a_watch_response_larger_than_4_mib() {
    let (node, mut client) = small_member().await;
    let mut revision = 0;
    for number in 0..10 {
        revision = client.kv.put(put(number, MB)).await.unwrap().get_ref().header.unwrap().revision;
    }
    for end in [2, 5, 10] {
        client.kv.delete_range(delete_below(end)).await.unwrap();
    }
    let start_revision = revision + 1;
    let options = WatchCreateRequest { start_revision, prev_kv: true, ..Default::default() };
    let mut responses = watch(&node, 1, options).await;
    for keys in [2, 3, 5] {
        assert_eq!(responses.message().await.unwrap().unwrap().events.len(), keys);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_compaction_after_a_large_deletion_cancels_no_watcher() {
    const KEYS: usize = 30_000;
    const WATCHERS: usize = 8;
    let (node, mut client) = small_member().await;
    for first in (0..KEYS).step_by(10_000) {
        let op = |number| RequestOp { request: Some(Request::RequestPut(put(number, 0))) };
        let success = (first..first + 10_000).map(op).collect();
        client.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    let mut responses = watch(&node, WATCHERS, WatchCreateRequest::default()).await;
    client.kv.delete_range(delete_below(KEYS)).await.unwrap();
    let other = PutRequest { key: "other".into(), ..Default::default() };
    let revision = client.kv.put(other).await.unwrap().get_ref().header.unwrap().revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    for _ in 0..WATCHERS {
        assert_eq!(responses.message().await.unwrap().unwrap().events.len(), KEYS);
    }
}

/// Starts a call on a raw connection, and waits for the head of its response, which it never reads on.
fn stalled_list(node: &Node, method: &str) -> Http2Connection {
    let mut connection = Http2Connection::connect(node);
    let message = [&[0, 0, 0, 0, 8][..], &prost::Message::encode_to_vec(&all())].concat();
    let head = http2::call(1, method, b"\x0f\x10\x10application/grpc");
    connection.send(&[head, http2::frame(http2::DATA, http2::END_STREAM, 1, &message)].concat());
    while connection.receive().kind != http2::HEADERS {}
    connection
}

/// Work that waited for a stalled list would get it evicted, so the lists show whether any did.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_work_does_not_wait_behind_large_lists() {
    const NAMES: usize = 5000;
    let (node, mut client) = small_member().await;
    let mut start_revision = 0;
    for number in 0..40 {
        let written = client.kv.put(put(number, 300_000)).await.unwrap().into_inner();
        start_revision = written.header.unwrap().revision - 39;
    }
    let name = |number| PutRequest { key: format!("n/{number}").into(), ..Default::default() };
    let op = |number| RequestOp { request: Some(Request::RequestPut(name(number))) };
    let success = (0..NAMES).map(op).collect();
    client.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    for (method, count) in [("/etcdserverpb.KV/Range", 1), ("/etcdserverpb.KV/RangeStream", 5)] {
        let lists: Vec<_> = (0..count).map(|_| stalled_list(&node, method)).collect();
        let (key, range_end) = ("n/".into(), "n0".into());
        let names = RangeRequest { key, range_end, keys_only: true, ..Default::default() };
        assert_eq!(client.kv.range(names).await.unwrap().get_ref().kvs.len(), NAMES);
        client.kv.put(PutRequest { prev_kv: true, ..put(0, 300_000) }).await.unwrap();
        let options = WatchCreateRequest { start_revision, ..Default::default() };
        watch(&node, 1, options).await.message().await.unwrap().unwrap();
        for mut list in lists {
            let window = (1_u32 << 30).to_be_bytes();
            let update = |stream| http2::frame(http2::WINDOW_UPDATE, 0, stream, &window);
            list.send(&[update(0), update(1)].concat());
            let mut frames = std::iter::repeat_with(|| list.receive());
            let end = frames.find(|it| [http2::HEADERS, http2::RST_STREAM].contains(&it.kind));
            assert_eq!(end.unwrap().kind, http2::HEADERS, "{method} was evicted");
        }
    }
}
