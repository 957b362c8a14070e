//! Tests that poll a connection themselves, and check its state after each turn.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use hyper::body::Body as _;
use tokio::io::{AsyncWrite as _, DuplexStream, duplex};

use super::Connection;
use super::frame::{self, flag, kind};
use super::streams::{ResponseBody, StreamState, Streams};
use super::test_service::{EchoService, connection};
use crate::net::budget::Budget;
use crate::net::request_body::RequestBody;

/// The server skips such frames.
const UNKNOWN_KIND: u8 = 0xff;

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

/// A client that reads nothing.
struct Client(DuplexStream);

impl Client {
    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, kind, flags, stream, payload);
        let written = Pin::new(&mut self.0).poll_write(&mut context(), &bytes);
        assert!(matches!(written, Poll::Ready(Ok(count)) if count == bytes.len()));
    }

    /// Opens a stream with a POST to this path.
    fn open(&mut self, stream: u32, path: &str) {
        let length = u8::try_from(path.len()).unwrap();
        let block = [&[0x83, 0x86, 0x04, length][..], path.as_bytes()].concat();
        self.send(kind::HEADERS, flag::END_HEADERS, stream, &block);
    }
}

fn connect() -> (Client, Connection<DuplexStream, EchoService>) {
    let (client, server) = duplex(1 << 20);
    (Client(client), connection(server))
}

/// Polls a connection that has to stay open.
fn turn(server: &mut Connection<DuplexStream, EchoService>) {
    let polled = Pin::new(server).poll(&mut context());
    assert!(polled.is_pending(), "{polled:?}");
}

#[test]
fn request_bodies_end_with_their_connection() {
    let (mut client, mut server) = connect();
    client.open(1, "/wait");
    turn(&mut server);
    let mut body = server.streams.open[0].body.as_ref().unwrap().reader();
    assert!(Pin::new(&mut body).poll_frame(&mut context()).is_pending());
    drop(server);
    let polled = Pin::new(&mut body).poll_frame(&mut context());
    assert!(matches!(polled, Poll::Ready(Some(Err(_)))));
}

#[test]
fn ended_streams_leave_the_budget_of_an_idle_connection() {
    static ONE: Budget = Budget::new(1);
    let (mut client, mut server) = connect();
    server.streams = Streams::new(Some(&ONE));
    client.open(1, "/echo");
    turn(&mut server);
    assert!(!ONE.claim().has_room_for(1));
    client.send(kind::DATA, flag::END_STREAM, 1, b"last");
    turn(&mut server);
    assert!(ONE.claim().has_room_for(1));
}

#[test]
fn only_the_streams_above_the_limit_of_all_connections_are_refused() {
    static THREE: Budget = Budget::new(3);
    let (mut client, mut server) = connect();
    server.streams = Streams::new(Some(&THREE));
    let mut other_connection = THREE.claim();
    other_connection.force_resize(1);
    for stream in [1, 3, 5] {
        client.open(stream, "/wait");
    }
    client.open(7, "/unary");
    // A response would wait for the window, and keep its stream open.
    server.send_window = 0;
    client.send(kind::DATA, flag::END_STREAM, 7, b"message");
    turn(&mut server);
    let open: Vec<u32> = server.streams.open.iter().map(|(_, stream)| stream.id).collect();
    assert_eq!(open, [1, 3]);
}

#[test]
fn later_streams_of_other_connections_do_not_cause_a_refusal() {
    static TWO: Budget = Budget::new(2);
    let (_client, mut server) = connect();
    server.streams = Streams::new(Some(&TWO));
    let mut head = Vec::new();
    frame::write(&mut head, kind::HEADERS, flag::END_HEADERS, 1, b"\x83\x86\x04\x05/wait");
    server.process(&head).unwrap();
    let mut other_connection = TWO.claim();
    other_connection.force_resize(2);
    turn(&mut server);
    assert_eq!(server.streams.open.len(), 1);
}

#[test]
fn unary_responses_wait_in_their_streams_while_the_output_is_full() {
    let (_client, mut server) = connect();
    for _ in 0..64 {
        server.output.data(1, &[0; 16_000], false);
    }
    let mut call = Vec::new();
    frame::write(&mut call, kind::HEADERS, flag::END_HEADERS, 3, b"\x83\x86\x04\x06/unary");
    frame::write(&mut call, kind::DATA, flag::END_STREAM, 3, b"message");
    server.process(&call).unwrap();
    assert_eq!(server.streams.open.len(), 1);
    turn(&mut server);
    assert!(server.streams.open.is_empty());
}

#[test]
fn blocked_streams_continue_only_until_the_end_of_the_turn() {
    let (mut client, mut server) = connect();
    server.send_window = 0;
    for stream in [1, 3, 5] {
        client.open(stream, "/unary");
        client.send(kind::DATA, flag::END_STREAM, stream, b"message");
    }
    turn(&mut server);
    server.send_window = 1000;
    assert!(server.send_blocked(Instant::now()));
    assert_eq!(server.streams.open.len(), 2);
    assert!(!server.send_blocked(Instant::now() + crate::limits::FOREVER));
    assert!(server.streams.open.is_empty());
}

#[test]
fn a_new_response_waits_behind_a_blocked_one() {
    let (mut client, mut server) = connect();
    server.send_window = 0;
    client.open(1, "/unary");
    client.send(kind::DATA, flag::END_STREAM, 1, b"message");
    turn(&mut server);
    client.send(kind::WINDOW_UPDATE, 0, 0, &7_u32.to_be_bytes());
    client.open(3, "/unary");
    client.send(kind::DATA, flag::END_STREAM, 3, b"message");
    turn(&mut server);
    assert_eq!(server.streams.open.iter().map(|(_, it)| it.id).collect::<Vec<_>>(), [3]);
}

#[test]
fn the_slots_of_many_calls_are_freed_while_one_stream_stays_open() {
    let (mut client, mut server) = connect();
    server.streams_max = 5000;
    let streams = (0..4000_u32).map(|n| 2 * n + 1);
    streams.clone().for_each(|stream| client.open(stream, "/wait"));
    while server.streams.open.len() < 4000 {
        turn(&mut server);
    }
    for stream in streams.skip(1).rev() {
        server.remove(server.streams.find(stream).unwrap());
    }
    assert!(server.streams.open.capacity() < 1000);
    client.open(8001, "/echo");
    client.send(kind::DATA, flag::END_STREAM, 8001, b"message");
    turn(&mut server);
    assert_eq!((server.last_stream, server.streams.open.len()), (8001, 1));
}

#[test]
fn trailers_need_no_window() {
    let (mut client, mut server) = connect();
    server.stream_send_window = 4;
    client.open(1, "/unary");
    client.send(kind::DATA, flag::END_STREAM, 1, b"message");
    turn(&mut server);
    assert_eq!(server.streams.open.len(), 1);
    client.send(kind::WINDOW_UPDATE, 0, 1, &3_u32.to_be_bytes());
    turn(&mut server);
    assert!(server.streams.open.is_empty());
}

#[test]
fn an_idle_stream_does_not_keep_its_last_message() {
    let (mut client, mut server) = connect();
    client.open(1, "/wait");
    turn(&mut server);
    let (_sender, pieces) = tokio::sync::mpsc::channel(1);
    let body = tonic::body::Body::new(RequestBody::pieces(pieces));
    let data = bytes::Bytes::from(vec![0; 100]);
    server.streams.open[0].state = StreamState::Response(ResponseBody { body, data: data.clone() });
    server.poll_call(0);
    assert_eq!(server.streams.open.len(), 1);
    assert!(data.is_unique());
}

#[test]
fn streams_after_the_last_goaway_do_not_end_open_calls() {
    let (mut client, mut server) = connect();
    server.shut_down();
    client.open(1, "/wait");
    client.send(kind::PING, flag::ACK, 0, b"shutdown");
    client.open(3, "/wait");
    client.send(kind::DATA, 0, 3, b"late");
    client.send(kind::WINDOW_UPDATE, 0, 3, &1_u32.to_be_bytes());
    client.send(kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes());
    turn(&mut server);
    assert_eq!(server.streams.open.len(), 1);
}

#[tokio::test]
async fn a_shutdown_reads_until_the_client_closes() {
    let (mut client, mut server) = connect();
    let mut served = Box::pin(server.serve(std::future::ready(())));
    assert!(served.as_mut().poll(&mut context()).is_pending());
    client.send(kind::PING, flag::ACK, 0, b"shutdown");
    assert!(served.as_mut().poll(&mut context()).is_pending());
    drop(client);
    served.await.unwrap();
}

#[test]
fn padding_returns_to_the_window_of_its_stream() {
    let (mut client, mut server) = connect();
    client.open(1, "/echo");
    let mut padding = [0; 256];
    padding[0] = 255;
    for _ in 0..=crate::limits::H2_STREAM_WINDOW / 256 {
        client.send(kind::DATA, flag::PADDED, 1, &padding);
        turn(&mut server);
    }
    assert_eq!(server.streams.open.len(), 1);
}

#[test]
fn calls_begin_while_the_client_keeps_sending() {
    let (mut client, mut server) = connect();
    client.open(1, "/wait");
    for _ in 0..40 {
        client.send(UNKNOWN_KIND, 0, 0, &[0; 16_000]);
    }
    turn(&mut server);
    assert!(matches!(server.streams.open[0].state, StreamState::Call(_)));
}

#[test]
fn a_connection_with_work_left_yields_before_its_next_turn() {
    let (mut client, mut server) = connect();
    // More than a turn reads.
    for _ in 0..20 {
        client.send(UNKNOWN_KIND, 0, 0, &[0; 16_000]);
    }
    client.open(1, "/wait");
    let open_streams = [(); 3].map(|()| {
        turn(&mut server);
        server.streams.open.len()
    });
    assert_eq!(open_streams, [0, 0, 1]);
}

#[test]
fn canceled_streams_do_not_wait_for_the_window() {
    let (mut client, mut server) = connect();
    server.send_window = 0;
    for stream in (1..100).step_by(2) {
        client.open(stream, "/unary");
        client.send(kind::DATA, flag::END_STREAM, stream, b"message");
        client.send(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    }
    turn(&mut server);
    assert!(server.blocked.is_empty());
}
