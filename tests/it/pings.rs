//! Clients that ping too often are disconnected, by the rules and with the error of grpc-go.

use harness::{Node, NodeOptions, Target, targets_kvd};
use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use crate::http2::{DATA, GOAWAY, Http2Connection, PING, call, field, frame, request};

const GRPC: &[u8] = b"\x0f\x10\x10application/grpc";

fn node(args: &[&str]) -> Node {
    let mut options = NodeOptions::new(Target::from_env().unwrap());
    options.args.extend(args.iter().map(ToString::to_string));
    Node::start(options).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Opens a watch, and waits for the response.
fn watch(connection: &mut Http2Connection, stream: u32) {
    let create = WatchCreateRequest { key: b"a".to_vec(), ..Default::default() };
    let message =
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let data = frame(DATA, 0, stream, &[&[0], &length[..], &message].concat());
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    connection.send(&[call(stream, "/etcdserverpb.Watch/Watch", &fields), data].concat());
    assert!(WatchResponse::decode(&connection.answer(stream)[..]).unwrap().created);
}

/// Sends a Status request, and waits for the response.
fn status(connection: &mut Http2Connection, stream: u32) {
    let fields = [&field(0, 1, "a")[..], GRPC].concat();
    connection.send(&request(stream, "/etcdserverpb.Maintenance/Status", &fields));
    connection.answer(stream);
}

/// Sends a ping, and waits for the answer. The error is the payload of the server's GOAWAY.
fn ping(connection: &mut Http2Connection) -> Result<(), Vec<u8>> {
    connection.send(&frame(PING, 0, 0, b"8 bytes."));
    loop {
        let frame = connection.receive();
        match frame.kind {
            PING if frame.flags == 1 => {
                assert_eq!(frame.payload, b"8 bytes.");
                return Ok(());
            }
            GOAWAY => return Err(frame.payload),
            _ => {}
        }
    }
}

/// Pings until the server closes the connection. Returns the number of answered pings.
fn pings_until_goaway(mut connection: Http2Connection, last_stream: u8) -> usize {
    let mut answered = 0;
    loop {
        match ping(&mut connection) {
            Ok(()) => answered += 1,
            Err(goaway) => {
                let last_stream = [0, 0, 0, last_stream];
                let expected = [&last_stream, &[0, 0, 0, 11], &b"too_many_pings"[..]].concat();
                assert_eq!(goaway.escape_ascii().to_string(), expected.escape_ascii().to_string());
                connection.end();
                return answered;
            }
        }
        assert!(answered < 20, "the server does not limit pings");
    }
}

#[test]
fn the_fourth_consecutive_ping_closes_the_connection() {
    let node = node(&[]);
    assert_eq!(pings_until_goaway(Http2Connection::connect(&node), 0), 4);
    let mut connection = Http2Connection::connect(&node);
    watch(&mut connection, 1);
    assert_eq!(pings_until_goaway(connection, 1), 4);
}

#[test]
fn a_response_resets_the_ping_limit() {
    let node = node(&[]);
    let mut connection = Http2Connection::connect(&node);
    for stream in [1, 3, 5] {
        status(&mut connection, stream);
        for _ in 0..3 {
            ping(&mut connection).unwrap();
        }
    }
    status(&mut connection, 7);
    assert_eq!(pings_until_goaway(connection, 7), 4);
}

#[test]
fn an_open_stream_permits_pings_at_the_minimum_interval() {
    let node = node(&["--grpc-keepalive-min-time=1ms"]);
    let mut connection = Http2Connection::connect(&node);
    watch(&mut connection, 1);
    for _ in 0..20 {
        ping(&mut connection).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    // Without an open stream there is no reason to ping.
    let mut connection = Http2Connection::connect(&node);
    status(&mut connection, 1);
    assert_eq!(pings_until_goaway(connection, 1), 4);
}

/// Tests the timeout of pings, and all other options that are durations, at their largest value.
/// The timeout is also tested at 0.
#[test]
fn clients_need_not_answer_pings() {
    const LONGEST: &str = "2562047h";
    for timeout in ["0s", LONGEST] {
        let timeout = format!("--grpc-keepalive-timeout={timeout}");
        let mut args = vec!["--grpc-keepalive-interval=1s", &timeout];
        let longest = [
            "grpc-keepalive-min-time",
            "watch-progress-notify-interval",
            "auto-compaction-retention",
            "corrupt-check-time",
            "compact-hash-check-time",
            "warning-apply-duration",
            "warning-unary-request-duration",
        ]
        .map(|option| format!("--{option}={LONGEST}"));
        if Target::from_env().unwrap() == Target::Kvd {
            args.extend(longest.iter().map(String::as_str));
        }
        let node = node(&args);
        let mut silent = Http2Connection::connect(&node);
        loop {
            let frame = silent.receive();
            if frame.kind == PING && frame.flags == 0 {
                break;
            }
        }
        let mut connection = Http2Connection::connect(&node);
        watch(&mut connection, 1);
        status(&mut connection, 3);
        status(&mut silent, 1);
    }
}

/// Members ping each other whatever the interval for clients is.
#[test]
fn idle_peer_connections_are_pinged() {
    if !targets_kvd() {
        return;
    }
    let node = node(&["--grpc-keepalive-interval=0s"]);
    let mut silent = Http2Connection::connect_to(node.options().peer_port);
    loop {
        let frame = silent.receive();
        if frame.kind == PING && frame.flags == 0 {
            break;
        }
    }
}
