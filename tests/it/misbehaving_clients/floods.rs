//! More and larger messages than the server has memory for.

use std::io::Read as _;
use std::net::TcpStream;

use harness::Client;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
use tokio::task::JoinSet;

use super::{AttackedMember, send, shut_down};
use crate::http2::{DATA, HEADERS, PING, SETTINGS, WINDOW_UPDATE, call, field, frame};

const ACK: u8 = 1;
const GRPC: &[u8] = b"\x0f\x10\x10application/grpc";
const STREAM_WINDOW: usize = 64 << 10;
const VALUE_BYTES: usize = 1_400_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn many_large_requests() {
    const CLIENTS: usize = 100;
    const PUTS: usize = 6;
    let member = AttackedMember::start(&[]);
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let endpoint = member.node.endpoint();
        clients.spawn(async move {
            let mut client = Client::connect(&endpoint).await.unwrap();
            let key = format!("large {number}").into_bytes();
            let mut puts = JoinSet::new();
            for _ in 0..PUTS {
                let (mut kv, key) = (client.kv.clone(), key.clone());
                puts.spawn(async move {
                    let value = vec![b'v'; VALUE_BYTES];
                    kv.put(PutRequest { key, value, ..Default::default() }).await
                });
            }
            let answers = puts.join_all().await;
            let value = vec![b'v'; VALUE_BYTES + (1 << 20)];
            let too_large = client.kv.put(PutRequest { key, value, ..Default::default() }).await;
            let message = too_large.unwrap_err().message().to_owned();
            let refused = ["larger than max", "request is too large", "too many requests"];
            assert!(refused.iter().any(|words| message.contains(words)), "{message}");
            answers
        });
    }
    member.check_serves_others().await;
    let answers: Vec<_> = clients.join_all().await.into_iter().flatten().collect();
    let refused: Vec<_> = answers.iter().filter_map(|answer| answer.as_ref().err()).collect();
    println!("{} of {} puts were refused", refused.len(), answers.len());
    for status in &refused {
        let message = status.message();
        let slow = ["timed out", "deadline", "in time"].iter().any(|words| message.contains(words));
        assert!(slow || message == "etcdserver: too many requests", "{status:?}");
    }
    assert!(answers.len() > refused.len(), "some puts succeed");
    member.check_recovery("large requests").await;
}

/// A connection with its HTTP/2 window: the number of bytes that the client may still send.
struct FlowControlledStream {
    stream: TcpStream,
    bytes: usize,
}

impl FlowControlledStream {
    /// Waits for the server's settings, and acknowledges them, after which they apply.
    fn of(stream: TcpStream) -> FlowControlledStream {
        let mut connection = FlowControlledStream { stream, bytes: 65_535 };
        while connection.receive() != Some(SETTINGS) {}
        assert!(send(&mut connection.stream, &frame(SETTINGS, ACK, 0, &[])));
        connection
    }

    /// Reads a frame and returns its type. `None` at the end of the connection.
    fn receive(&mut self) -> Option<u8> {
        let mut header = [0; 9];
        self.stream.read_exact(&mut header).ok()?;
        let [a, b, c, kind, _, id @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut payload).ok()?;
        if kind == WINDOW_UPDATE && id == [0; 4] {
            let more: [u8; 4] = payload.try_into().expect("four bytes");
            self.bytes += u32::from_be_bytes(more) as usize;
        }
        Some(kind)
    }

    /// Reads until the window has this size. Returns false if the connection ends before that.
    fn wait_for(&mut self, bytes: usize) -> bool {
        while self.bytes < bytes {
            if self.receive().is_none() {
                return false;
            }
        }
        true
    }

    /// Reads all frames that the server has sent so far.
    fn read_pending(&mut self) {
        assert!(send(&mut self.stream, &frame(PING, 0, 0, b"8 bytes.")));
        while self.receive() != Some(PING) {}
    }

    fn data(&mut self, number: u32, bytes: &[u8]) -> bool {
        let sent = self.wait_for(bytes.len());
        self.bytes = self.bytes.saturating_sub(bytes.len());
        sent && send(&mut self.stream, &frame(DATA, 0, number, bytes))
    }
}

/// Each stream sends most of a message, and then nothing more: 750 MB in total.
#[tokio::test]
#[ignore = "slow"]
async fn incomplete_messages() {
    const CONNECTIONS: usize = 25;
    const STREAMS: u32 = 30;
    const PART: usize = 16_000;
    const PARTS: usize = 62;
    let member = AttackedMember::start(&[]);
    let message_length = u32::try_from(VALUE_BYTES).unwrap().to_be_bytes();
    let first = [&[0][..], &message_length, &[0; 8_000]].concat();
    let rest = vec![0; PART];
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut connection = FlowControlledStream::of(member.connect_http2(&[]));
        for number in (0..STREAMS).map(|nth| 2 * nth + 1) {
            let opened = call(number, "/etcdserverpb.KV/Put", &fields);
            // The server resets a refused stream, and ignores the rest of its data.
            assert!(send(&mut connection.stream, &opened) && connection.data(number, &first));
            let sent = (0..PARTS).take_while(|_| connection.data(number, &rest)).count();
            assert_eq!(sent, PARTS, "the connection stays open");
        }
        connections.push(connection.stream);
    }
    member.check_serves_others().await;
    shut_down(connections);
    member.check_recovery("unfinished messages").await;
}

/// The member has memory for four such messages.
#[tokio::test]
async fn a_client_that_stops_sending_loses_its_memory_to_one_that_waits() {
    let member = AttackedMember::start(&["--client-memory-bytes=32MiB"]);
    let start = [&[0][..], &u32::try_from(VALUE_BYTES).unwrap().to_be_bytes()].concat();
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let mut stalled = FlowControlledStream::of(member.connect_http2(&[]));
    for number in [1, 3, 5, 7] {
        assert!(send(&mut stalled.stream, &call(number, "/etcdserverpb.KV/Put", &fields)));
        assert!(stalled.data(number, &start));
    }
    stalled.read_pending();
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let put = PutRequest { key: "k".into(), value: vec![7; VALUE_BYTES], ..Default::default() };
    client.kv.put(put).await.unwrap();
    while stalled.receive().expect("a stalled call gets its error") != HEADERS {}
}

/// A watch reads requests only as fast as its client reads responses. These clients read nothing,
/// so their requests wait in the flow-control windows.
#[tokio::test]
#[ignore = "slow"]
async fn watches_with_unread_responses() {
    const CONNECTIONS: usize = 1200;
    const PART: usize = 16_000;
    const NO_ANSWERS: &[u8] = &[0, 4, 0, 0, 0, 0];
    let member = AttackedMember::start(&[]);
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    let (mut connections, mut sent) = (Vec::new(), 0);
    for _ in 0..CONNECTIONS {
        let mut connection = FlowControlledStream::of(member.connect_http2(NO_ANSWERS));
        connection.read_pending();
        for number in [1, 3, 5, 7] {
            assert!(send(
                &mut connection.stream,
                &call(number, "/etcdserverpb.Watch/Watch", &fields)
            ));
            let mut left = STREAM_WINDOW;
            while left > 0 {
                let part = left.min(PART);
                assert!(connection.data(number, &vec![0; part]));
                left -= part;
            }
        }
        sent += 4 * STREAM_WINDOW;
        connections.push(connection.stream);
    }
    println!("{CONNECTIONS} clients sent {} MB ahead", sent >> 20);
    member.check_serves_others().await;
    shut_down(connections);
    member.check_recovery("watches that are not read").await;
}

/// The transactions change nothing, so no checkpoint has them, and the start applies all again.
#[tokio::test]
#[ignore = "slow"]
async fn a_start_does_not_hold_many_large_entries_at_once() {
    let mut member = AttackedMember::start(&["--snapshot-log-bytes=1GiB"]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let empty_bytes = member.peak_bytes();
    let put = PutRequest { key: "k".into(), value: vec![7; VALUE_BYTES], ..Default::default() };
    let failure = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    for _ in 0..70 {
        client.kv.txn(TxnRequest { failure: failure.clone(), ..Default::default() }).await.unwrap();
    }
    member.node.kill().unwrap();
    member.node.start_again().unwrap();
    member.check_serves_others().await;
    let added_bytes = member.peak_bytes().saturating_sub(empty_bytes);
    assert!(added_bytes < 45 * VALUE_BYTES as u64, "{added_bytes}");
}
