//! Messages that are sent or received whole count towards the member's memory budgets.

use harness::{Client, Node, NodeOptions, Target};
use proto::etcdserverpb::{PutRequest, RangeRequest};

use super::wire::{CLOSE, FIRST_FRAGMENT, NEXT_FRAGMENT, PING, PONG, TEXT, Wire};
use super::{WATCH, start};

const MB: usize = 1_000_000;

/// Starts a member with 12 MiB for large responses, and 8 MiB for the requests of streams.
fn small_member() -> Node {
    let options = NodeOptions::new(Target::Kvd)
        .arg("--client-memory-bytes=32MiB")
        .arg("--max-request-bytes=16MiB")
        // The time limit of a request grows with it.
        .arg("--election-timeout=50000");
    start(options)
}

/// The event is larger than the socket's buffers. If it were not counted, the read would not have to
/// wait, and the watch would survive.
async fn expect_eviction(node: &Node, mut watch: Wire) {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let put = PutRequest { key: "k".into(), value: vec![7; 12 * MB], ..Default::default() };
    client.kv.put(put).await.unwrap();
    watch.read(100).unwrap();

    client.kv.range(RangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    assert!(watch.read(16 * MB).is_none());
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unread_chunk_is_dropped_if_others_need_its_memory() {
    let node = small_member();
    let mut watch = Wire::post(&node, "/v3/watch", WATCH);
    watch.chunk();
    expect_eviction(&node, watch).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unread_frame_is_dropped_if_others_need_its_memory() {
    let node = small_member();
    let mut watch = Wire::websocket(&node, "/v3/watch", &[]);
    watch.call(WATCH);
    expect_eviction(&node, watch).await;
}

#[test]
fn an_oversized_message_is_refused_at_its_header() {
    let node = small_member();
    let mut wire = Wire::websocket(&node, "/v3/watch", &[]);
    wire.send_header(TEXT, 40 * MB);
    assert_eq!(wire.close_code(), 1009);
}

#[test]
fn an_incomplete_message_counts_even_across_pings() {
    let node = small_member();
    let mut wire = Wire::websocket(&node, "/v3/watch", &[]);
    // Without this watcher, the message would be alone in its budget, and could exceed it.
    wire.call(WATCH);
    wire.send(FIRST_FRAGMENT, "{");

    let mut replies = (0..100).map(|_| {
        wire.send(NEXT_FRAGMENT, " ".repeat(MB / 10));
        wire.send(PING, "");
        wire.frame().unwrap()
    });
    let (kind, reason) = replies.find(|(kind, _)| *kind != PONG).expect("the message is refused");
    assert_eq!(kind, CLOSE);
    assert!(reason.ends_with(b"too many requests"));
}
