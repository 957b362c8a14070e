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
