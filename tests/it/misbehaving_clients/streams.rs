//! Streams that are opened and left, streams above the limit, and streams that are reset at once.

use std::cell::Cell;
use std::io::Read as _;
use std::net::TcpStream;

use harness::Client;
use proto::etcdserverpb::StatusRequest;

use super::{AttackedMember, has_goaway, send, shut_down, wait_closed};
use crate::http2::{
    CONTINUATION, END_HEADERS, HEADERS, RST_STREAM, WINDOW_UPDATE, call, field, frame,
};

const GRPC: &[u8] = b"\x0f\x10\x10application/grpc";
/// `H2_STREAMS_MAX` and `STREAMS_MAX` of `server/src/limits.rs`.
const STREAMS_PER_CONNECTION_MAX: u32 = 8 << 10;
const STREAMS_MAX: u32 = 16 << 10;

fn open(number: u32) -> Vec<u8> {
    call(number, "/etcdserverpb.KV/Put", &[&field(0, 1, "a")[..], GRPC].concat())
}

fn streams(count: u32) -> Vec<u8> {
    (0..count).flat_map(|nth| open(2 * nth + 1)).collect()
}

/// Reads until a frame has the wanted type and stream ID; returns its payload.
fn read_until(stream: &mut TcpStream, wanted: impl Fn(u8, u32) -> bool) -> Vec<u8> {
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header).expect("the server sends a frame");
        let [a, b, c, kind, _, id @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        stream.read_exact(&mut payload).unwrap();
        if wanted(kind, u32::from_be_bytes(id)) {
            return payload;
        }
    }
}

/// Requests without a body. Their number is limited for each connection, and for all connections
/// together.
#[tokio::test]
#[ignore = "slow"]
async fn half_open_streams() {
    let member = AttackedMember::start(&[]);
    let mut connections = Vec::new();
    for _ in 0..STREAMS_MAX / STREAMS_PER_CONNECTION_MAX {
        let mut stream = member.connect_http2(&[]);
        assert!(send(&mut stream, &streams(STREAMS_PER_CONNECTION_MAX + 1)));
        let refused = 2 * STREAMS_PER_CONNECTION_MAX + 1;
        let code = read_until(&mut stream, |kind, id| kind == RST_STREAM && id == refused);
        assert_eq!(code, [0, 0, 0, 7], "REFUSED_STREAM");
        connections.push(stream);
    }
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let refusal = client.maintenance.status(StatusRequest {}).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: too many requests");
    println!("{STREAMS_MAX} half-open streams: {} MB", member.peak_bytes() >> 20);
    shut_down(connections);
    member.check_recovery("half-open streams").await;
}

/// Calls that wait for memory do not read their data. They would block the other calls of their connection,
/// if its window were smaller than theirs together.
#[test]
fn the_window_of_a_connection_grows_with_its_calls() {
    const STREAMS: u32 = 200;
    const STREAM_WINDOW: u32 = 64 << 10;
    let member = AttackedMember::start(&[]);
    let mut stream = member.connect_http2(&[]);
    assert!(send(&mut stream, &streams(STREAMS)));
    let mut window = 0;
    while window < STREAMS * STREAM_WINDOW {
        let increment = read_until(&mut stream, |kind, id| kind == WINDOW_UPDATE && id == 0);
        window += u32::from_be_bytes(increment.try_into().unwrap());
    }
}

/// Calls with long headers and without an end. The memory of the headers is limited to 128 MiB.
#[tokio::test]
#[ignore = "slow"]
async fn half_open_streams_with_long_headers() {
    const HEAD_BYTES: usize = 60_000;
    const STREAMS: u32 = 2_500;
    let member = AttackedMember::start(&[]);
    let mut stream = member.connect_http2(&[]);
    // Name `x`, and the length of its value: 127, and the rest in groups of seven bits.
    let rest = HEAD_BYTES - 127;
    let length = [0x7f, rest as u8 | 0x80, (rest >> 7) as u8 | 0x80, (rest >> 14) as u8];
    let token = [&[0, 1, b'x'], &length[..], &[b't'; HEAD_BYTES]].concat();
    for number in (0..STREAMS).map(|nth| 2 * nth + 1) {
        let head = [&open(number)[9..], &token].concat();
        let (first, more) = head.split_at(16_000);
        let mut frames = frame(HEADERS, 0, number, first);
        let more: Vec<&[u8]> = more.chunks(16_000).collect();
        for (nth, part) in more.iter().enumerate() {
            let flags = if nth + 1 == more.len() { END_HEADERS } else { 0 };
            frames.extend(frame(CONTINUATION, flags, number, part));
        }
        assert!(send(&mut stream, &frames));
    }
    let last = 2 * STREAMS - 1;
    // Only refused calls have a response yet.
    let refused = Cell::new(None);
    read_until(&mut stream, |kind, id| {
        if kind == HEADERS && refused.get().is_none() {
            refused.set(Some(id));
        }
        kind == HEADERS && id == last
    });
    assert!(refused.get() > Some(2 * 2000), "{refused:?} is the first refused stream");
    shut_down(vec![stream]);
    member.check_recovery("long heads").await;
}

/// Streams that are reset right after their request. The server may close the connection.
#[tokio::test]
#[ignore = "slow"]
async fn streams_that_are_reset_at_once() {
    let member = AttackedMember::start(&[]);
    let resets = |first: u32| -> Vec<u8> {
        let streams = (first..first + 1000).map(|nth| 2 * nth + 1);
        let pair = |id| [open(id), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat();
        streams.flat_map(pair).collect()
    };
    for _ in 0..20 {
        let mut stream = member.connect_http2(&[]);
        let sent = (0..100).all(|round| send(&mut stream, &resets(1000 * round)));
        // The kernel takes data that the server may never read, so the connection may end here, too.
        if sent && send(&mut stream, &open(400_001)) {
            shut_down(vec![stream]);
        } else {
            wait_closed(stream);
        }
        member.check_serves_others().await;
    }
    member.check_recovery("streams reset").await;
}

/// Sends so many frames without reading the answers that the server has to close the connection.
#[tokio::test]
#[ignore = "slow"]
async fn unread_answers_to_pings_and_settings() {
    const PING: u8 = 6;
    const SETTINGS: u8 = 4;
    let member = AttackedMember::start(&[]);
    for kind in [PING, SETTINGS] {
        let payload: &[u8] = if kind == PING { b"8 bytes." } else { &[] };
        let many = frame(kind, 0, 0, payload).repeat(10_000);
        let mut stream = member.connect_http2(&[]);
        stream.set_write_timeout(Some(std::time::Duration::from_secs(2))).unwrap();
        let batches_sent = (0..200).take_while(|_| send(&mut stream, &many)).count();
        member.check_serves_others().await;
        if kind == PING {
            let received = wait_closed(stream);
            assert!(batches_sent < 200 || has_goaway(&received), "the server does not limit pings");
        } else {
            shut_down(vec![stream]);
        }
    }
    member.check_recovery("pings and settings").await;
}

/// Each header is one byte on the wire, and 147 KB in a stream's map together.
#[tokio::test]
#[ignore = "slow"]
async fn half_open_streams_with_many_short_headers() {
    let member = AttackedMember::start(&["--client-memory-bytes=32MiB"]);
    let (mut stream, before) = (member.connect_http2(&[]), member.peak_bytes());
    let head = |number, more: &[u8]| {
        frame(HEADERS, END_HEADERS, number, &[&open(number)[9..], more].concat())
    };
    // The first call puts the header into the table, where 0xbe is its index.
    assert!(send(&mut stream, &head(1, b"\x40\x01a\0")));
    // Frames of an unknown type make the kernel's buffers grow, so that the member finds all calls at once.
    assert!(send(&mut stream, &frame(0xee, 0, 0, &[0; 16_000]).repeat(3000)));
    let calls: Vec<u8> = (1..1000).flat_map(|nth| head(2 * nth + 1, &[0xbe; 1900])).collect();
    assert!(send(&mut stream, &calls));
    read_until(&mut stream, |kind, id| kind == HEADERS && id == 1999);
    assert!(member.peak_bytes() - before < 64 << 20, "{before} and {}", member.peak_bytes());
    shut_down(vec![stream]);
    member.check_recovery("many short headers").await;
}
