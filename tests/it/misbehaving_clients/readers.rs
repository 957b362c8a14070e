//! Clients that request much data and read little of it.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use harness::Client;
use prost::Message;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};

use super::{AttackedMember, WAIT_TIMEOUT, assert_retryable, send, shut_down, status_line};
use crate::http2::{
    DATA, END_STREAM, Http2Connection, RST_STREAM, SETTINGS, WINDOW_UPDATE, call, field, frame,
};

const GRPC: &[u8] = b"\x0f\x10\x10application/grpc";
const VALUE_BYTES: usize = 1 << 20;
const VALUES: usize = 40;
/// There is memory for four responses with all values.
const STREAMS_WITH_MEMORY: [u32; 4] = [1, 3, 5, 7];

/// Encodes SETTINGS_INITIAL_WINDOW_SIZE, the window of each stream.
fn window(bytes: u32) -> Vec<u8> {
    [&[0, 4][..], &bytes.to_be_bytes()].concat()
}

async fn fill(member: &AttackedMember) -> Client {
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    for number in 0..VALUES {
        let key = format!("value {number}").into_bytes();
        let value = vec![b'v'; VALUE_BYTES];
        client.kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
    }
    client
}

fn everything() -> RangeRequest {
    RangeRequest { key: b"value".to_vec(), range_end: b"values".to_vec(), ..Default::default() }
}

/// Sends a request on each of `count` streams, ten on a connection, and reads nothing.
fn send_unread(
    member: &AttackedMember,
    window_bytes: u32,
    count: u32,
    path: &str,
    message: &[u8],
) -> Vec<TcpStream> {
    const STREAMS: u32 = 10;
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let message = [&[0][..], &length, message].concat();
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let connection = |_| {
        let mut stream = member.connect_http2(&window(window_bytes));
        for number in (0..STREAMS).map(|nth| 2 * nth + 1) {
            let data = frame(DATA, END_STREAM, number, &message);
            assert!(send(&mut stream, &[call(number, path, &fields), data].concat()));
        }
        stream
    };
    (0..count / STREAMS).map(connection).collect()
}

/// Requests all values on each stream, and returns when their responses have begun.
fn begin_unread_ranges(member: &AttackedMember, streams: &[u32]) -> Http2Connection {
    let range = everything().encode_to_vec();
    let message = [&[0][..], &u32::try_from(range.len()).unwrap().to_be_bytes(), &range].concat();
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let mut http2 = Http2Connection::connect(&member.node);
    http2.send(&frame(SETTINGS, 0, 0, &window(1)));
    for &stream in streams {
        http2.send(&call(stream, "/etcdserverpb.KV/Range", &fields));
        http2.send(&frame(DATA, END_STREAM, stream, &message));
        while http2.receive().stream != stream {}
    }
    http2
}

/// Checks that another client gets all the data in the end, at the cost of the clients that do not
/// read.
async fn reads_everything(client: &mut Client) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match client.kv.range(everything()).await {
            Ok(answer) => {
                assert_eq!(answer.get_ref().kvs.len(), VALUES);
                return;
            }
            Err(status) => {
                assert_retryable(&status);
                assert!(Instant::now() < deadline, "the request is still refused");
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_ranges() {
    let member = AttackedMember::start(&[]);
    let mut client = fill(&member).await;
    let range = everything();
    let within_txn = RequestOp { request: Some(Request::RequestRange(range.clone())) };
    let txn = TxnRequest { success: vec![within_txn], ..Default::default() };
    let put = PutRequest { key: "put".into(), ..Default::default() };
    let put = RequestOp { request: Some(Request::RequestPut(put)) };
    let writing = TxnRequest { success: [&txn.success[..], &[put]].concat(), ..Default::default() };
    let calls = [
        ("/etcdserverpb.KV/Range", 100, range.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", 100, txn.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", 30, writing.encode_to_vec()),
    ];
    for window_bytes in [0, 1, 100_000] {
        for (path, count, message) in &calls {
            // These have all memory. One client waits for it, and then the many others.
            let _first = begin_unread_ranges(&member, &STREAMS_WITH_MEMORY);
            let mut kv = client.kv.clone();
            let everything = RangeRequest { serializable: true, ..everything() };
            let one_value = RangeRequest { key: "value 0".into(), ..Default::default() };
            let others = async {
                assert_eq!(client.kv.range(one_value).await.unwrap().get_ref().count, 1);
                let streams = send_unread(&member, window_bytes, *count, path, message);
                member.check_serves_others().await;
                streams
            };
            let (all, streams) = tokio::join!(biased; kv.range(everything), others);
            assert_eq!(all.unwrap().get_ref().kvs.len(), VALUES);
            shut_down(streams);
        }
    }
    member.check_recovery("ranges unread").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dropped_response_ends_with_resource_exhausted() {
    const ENHANCE_YOUR_CALM: [u8; 4] = [0, 0, 0, 11];
    let member = AttackedMember::start(&[]);
    let mut client = fill(&member).await;
    let mut http2 = begin_unread_ranges(&member, &STREAMS_WITH_MEMORY);
    reads_everything(&mut client).await;
    for stream in [0].into_iter().chain(STREAMS_WITH_MEMORY) {
        http2.send(&frame(WINDOW_UPDATE, 0, stream, &(1_u32 << 30).to_be_bytes()));
    }
    let reset = std::iter::repeat_with(|| http2.receive()).find(|it| it.kind == RST_STREAM);
    assert_eq!(reset.unwrap().payload, ENHANCE_YOUR_CALM);
}

/// One response exceeds the memory for all. Kubernetes needs the current value if its update fails.
#[tokio::test]
async fn a_write_returns_a_value_while_a_range_has_all_memory() {
    let member = AttackedMember::start(&["--client-memory-bytes=32MiB"]);
    let mut client = fill(&member).await;
    let _unread = begin_unread_ranges(&member, &[1]);
    let put = PutRequest { key: "value 0".into(), prev_kv: true, ..Default::default() };
    let previous = client.kv.put(put).await.unwrap().into_inner().prev_kv.unwrap();
    assert_eq!(previous.parse().unwrap().value.len(), VALUE_BYTES);
}

/// Many streams with the largest possible windows. The responses only wait because the clients do
/// not read their sockets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn unread_ranges_on_many_streams() {
    const STREAMS: u32 = 3000;
    const CONNECTIONS: u32 = 4;
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let value = vec![b'v'; 300 << 10];
    let put = PutRequest { key: b"medium".to_vec(), value, ..Default::default() };
    client.kv.put(put).await.unwrap();
    let range = RangeRequest { key: b"medium".to_vec(), ..Default::default() }.encode_to_vec();
    let length = u32::try_from(range.len()).unwrap().to_be_bytes();
    let message = [&[0][..], &length, &range].concat();
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let connections: Vec<_> = (0..CONNECTIONS)
        .map(|_| {
            let mut stream = member.connect_http2(&window(i32::MAX as u32));
            let more = (i32::MAX as u32 - u32::from(u16::MAX)).to_be_bytes();
            assert!(send(&mut stream, &frame(WINDOW_UPDATE, 0, 0, &more)));
            stream
        })
        .collect();
    // Send the calls gradually, so that there is memory for each response.
    for number in (0..STREAMS).map(|nth| 2 * nth + 1) {
        for mut stream in &connections {
            let data = frame(DATA, END_STREAM, number, &message);
            let call = call(number, "/etcdserverpb.KV/Range", &fields);
            assert!(send(&mut stream, &[call, data].concat()));
        }
    }
    member.check_serves_others().await;
    let range = RangeRequest { key: b"medium".to_vec(), ..Default::default() };
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while let Err(status) = client.kv.range(range.clone()).await {
        assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status:?}");
        assert!(Instant::now() < deadline, "the request is still refused");
    }
    shut_down(connections);
    member.check_recovery("medium ranges unread").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_leases() {
    // The member copies the keys in steps of 4096.
    const KEYS: usize = 8192;
    const KEY_BYTES: usize = 5 << 10;
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let grant = LeaseGrantRequest { ttl: 3600, id: 7 };
    client.lease.lease_grant(grant).await.unwrap();
    let put = |number| {
        let mut key = format!("{number}/").into_bytes();
        key.resize(KEY_BYTES, b'k');
        let put = PutRequest { key, lease: 7, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    for first in (0..KEYS).step_by(64) {
        let success = (first..first + 64).map(put).collect();
        client.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    let request = LeaseTimeToLiveRequest { id: 7, keys: true };
    for window_bytes in [0, 100_000] {
        let path = "/etcdserverpb.Lease/LeaseTimeToLive";
        let streams = send_unread(&member, window_bytes, 100, path, &request.encode_to_vec());
        member.check_serves_others().await;
        shut_down(streams);
    }
    let mut client = client.lease.max_decoding_message_size(usize::MAX);
    let response = client.lease_time_to_live(request).await.unwrap().into_inner();
    assert_eq!(response.keys.len(), KEYS);
    member.check_recovery("leases unread").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_range_streams() {
    let member = AttackedMember::start(&[]);
    let mut client = fill(&member).await;
    for window_bytes in [1, 100_000] {
        let range = everything().encode_to_vec();
        let streams =
            send_unread(&member, window_bytes, 100, "/etcdserverpb.KV/RangeStream", &range);
        member.check_serves_others().await;
        reads_everything(&mut client).await;
        shut_down(streams);
    }
    member.check_recovery("range streams unread").await;
}

/// The budget has room for two chunks. Each stream waits for one, and then gets all of its keys.
#[tokio::test]
#[ignore = "slow"]
async fn range_streams_that_have_begun_are_completed() {
    let member = AttackedMember::start(&["--client-memory-bytes=32MiB"]);
    fill(&member).await;
    let read = async |mut client: Client| {
        let mut chunks = client.kv.range_stream(everything()).await.unwrap().into_inner();
        let mut keys = 0;
        while let Some(chunk) = chunks.message().await.unwrap() {
            keys += chunk.range_response.unwrap().kvs.len();
        }
        keys
    };
    let mut reads = tokio::task::JoinSet::new();
    for _ in 0..10 {
        reads.spawn(read(Client::connect(&member.node.endpoint()).await.unwrap()));
    }
    assert_eq!(reads.join_all().await, [VALUES; 10]);
}

#[tokio::test]
async fn a_response_above_its_limit_is_an_error() {
    let member = AttackedMember::start(&["--max-response-bytes=8MiB"]);
    let mut client = fill(&member).await;
    let in_txn = RequestOp { request: Some(Request::RequestRange(everything())) };
    let txn = TxnRequest { success: vec![in_txn], ..Default::default() };
    for status in
        [client.kv.range(everything()).await.unwrap_err(), client.kv.txn(txn).await.unwrap_err()]
    {
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(status.message().contains("--max-response-bytes (8388608)"), "{status:?}");
    }
    let page = client.kv.range(RangeRequest { limit: 7, ..everything() }).await.unwrap();
    assert_eq!(page.get_ref().kvs.len(), 7);
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Value.into());
    let largest = RangeRequest { limit: 1, sort_order, sort_target, ..everything() };
    assert_eq!(client.kv.range(largest).await.unwrap().get_ref().kvs.len(), 1);

    let RangeRequest { key, range_end, .. } = everything();
    let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
    let status = client.kv.delete_range(delete).await.unwrap_err();
    assert!(status.message().contains("was applied, but its response needs more"), "{status:?}");
    assert_eq!(client.kv.range(everything()).await.unwrap().get_ref().count, 0);
}

#[tokio::test]
async fn a_watcher_is_canceled_if_the_previous_values_of_a_revision_exceed_the_limit() {
    let member = AttackedMember::start(&["--max-response-bytes=8MiB"]);
    let mut client = fill(&member).await;
    let RangeRequest { key, range_end, .. } = everything();
    let mut watchers = Vec::new();
    // The last range has the keys 1 and 10 to 12.
    for (key, range_end, prev_kv) in [
        (key.clone(), range_end.clone(), true),
        (key.clone(), range_end.clone(), false),
        ("value 1".into(), "value 13".into(), true),
    ] {
        let create = WatchCreateRequest { key, range_end, prev_kv, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let responses = client.watch.watch(tokio_stream::iter([request])).await;
        let mut responses = responses.unwrap().into_inner();
        assert!(responses.message().await.unwrap().unwrap().created);
        watchers.push(responses);
    }
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    let revision = client.kv.delete_range(delete).await.unwrap().get_ref().header.unwrap().revision;

    let canceled = watchers[0].message().await.unwrap().unwrap();
    assert_eq!((canceled.canceled, canceled.compact_revision), (true, revision + 1));
    assert!(canceled.cancel_reason.contains("--max-response-bytes (8388608)"), "{canceled:?}");
    assert_eq!(watchers[1].message().await.unwrap().unwrap().events.len(), VALUES);
    let events = watchers[2].message().await.unwrap().unwrap().events;
    assert_eq!(events.iter().filter(|event| event.prev_kv.is_some()).count(), 4);
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_snapshots() {
    let member = AttackedMember::start(&[]);
    fill(&member).await;
    let streams = send_unread(&member, 1, 50, "/etcdserverpb.Maintenance/Snapshot", &[]);
    member.check_serves_others().await;
    shut_down(streams);
    member.check_recovery("snapshots unread").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_watches() {
    let member = AttackedMember::start(&[]);
    let create = WatchCreateRequest {
        key: b"value".to_vec(),
        range_end: b"values".to_vec(),
        prev_kv: true,
        start_revision: 1,
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let message = request.encode_to_vec();
    let streams = send_unread(&member, 100, 200, "/etcdserverpb.Watch/Watch", &message);
    let mut client = fill(&member).await;
    fill(&member).await;
    member.check_serves_others().await;
    reads_everything(&mut client).await;
    shut_down(streams);
    member.check_recovery("watches unread").await;
}

/// The memory of large responses goes back to the kernel soon after they were sent, even if no
/// further request arrives.
#[tokio::test]
#[ignore = "slow"]
async fn an_idle_member_releases_memory() {
    const SPARE_KIB: u64 = 32 << 10;
    let member = AttackedMember::start(&[]);
    let client = fill(&member).await;
    let before = status_line(&member.node, "RssAnon:");
    let read = || {
        let mut kv = client.kv.clone();
        async move { kv.range(everything()).await.map(drop) }
    };
    let read = (0..8).map(|_| tokio::spawn(read())).collect::<Vec<_>>();
    for read in read {
        read.await.unwrap().unwrap();
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while status_line(&member.node, "RssAnon:") > before + SPARE_KIB {
        assert!(Instant::now() < deadline, "{}", status_line(&member.node, "RssAnon:"));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    member.check_recovery("large answers").await;
}
