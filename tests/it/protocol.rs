//! Rules of HTTP and gRPC that clients rely on. `TARGET=etcd` runs the same tests against etcd.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::{Client, Node, Target, targets_kvd};
use proto::etcdserverpb::RangeRequest;

use crate::http2::{
    DATA, END_STREAM, HEADERS, Http2Connection, PING, RST_STREAM, call, field, frame,
};

const PUT: &str = "/etcdserverpb.KV/Put";

fn node() -> Node {
    Node::start_one(Target::from_env().unwrap()).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Encodes the authority, the content type of gRPC, and one more header.
fn fields_with(name: &str, value: &str) -> Vec<u8> {
    let more = [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()];
    [&field(0, 1, "a")[..], b"\x0f\x10\x10application/grpc", &more.concat()].concat()
}

fn message(is_compressed: u8, bytes: &[u8]) -> Vec<u8> {
    [&[is_compressed, 0, 0, 0, bytes.len() as u8], bytes].concat()
}

/// Sends the head and the data of stream 1, and waits until the server ends it.
fn run(node: &Node, head: &[u8], flags: u8, data: &[u8]) {
    let mut connection = Http2Connection::connect(node);
    connection.send(&[head, &frame(DATA, flags, 1, data)].concat());
    std::iter::repeat_with(|| connection.receive())
        .find(|it| it.stream == 1 && (it.kind == RST_STREAM || it.flags & END_STREAM != 0));
}

async fn value_of(node: &Node, key: &str) -> Option<Vec<u8>> {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let found = client.kv.range(RangeRequest { key: key.into(), ..Default::default() }).await;
    found.unwrap().get_ref().kvs.first().map(|kv| kv.parse().unwrap().value.to_vec())
}

#[tokio::test]
async fn only_a_post_with_time_left_writes() {
    let node = node();
    let put = |key: u8| message(0, &[0x0a, 1, key, 0x12, 1, b'v']);
    let with_timeout = |timeout| call(1, PUT, &fields_with("grpc-timeout", timeout));
    let mut get = with_timeout("1H");
    // The index of `:method: GET`.
    get[9] = 0x82;
    run(&node, &get, END_STREAM, &put(b'a'));
    run(&node, &with_timeout("0n"), END_STREAM, &put(b'b'));
    run(&node, &with_timeout("1H"), END_STREAM, &put(b'c'));
    assert_eq!((value_of(&node, "a").await, value_of(&node, "b").await), (None, None));
    assert_eq!(value_of(&node, "c").await.unwrap(), b"v");
}

#[test]
fn a_watch_ends_at_its_deadline() {
    let head = call(1, "/etcdserverpb.Watch/Watch", &fields_with("grpc-timeout", "300m"));
    run(&node(), &head, 0, &message(0, b"\x0a\x03\x0a\x01w"));
}

#[tokio::test]
async fn all_members_of_a_gzip_message_are_read() {
    // A block without compression.
    let gzip = |bytes: &[u8]| {
        let (length, crc) = (bytes.len() as u8, crc32fast::hash(bytes).to_le_bytes());
        let head = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 1, length, 0, !length, 0xff];
        [&head, bytes, &crc, &[length, 0, 0, 0]].concat()
    };
    let (node, put) = (node(), [gzip(b"\x0a\x01a"), gzip(b"\x12\x01v")].concat());
    run(&node, &call(1, PUT, &fields_with("grpc-encoding", "gzip")), END_STREAM, &message(1, &put));
    assert_eq!(value_of(&node, "a").await.unwrap(), b"v");
}

/// curl drops a response that a reset follows while it is sending.
#[test]
fn a_short_request_that_is_not_needed_is_not_reset() {
    if !targets_kvd() {
        return;
    }
    let node = node();
    let mut connection = Http2Connection::connect(&node);
    let head = call(1, "/v3/kv/putt", &[&field(0, 1, "a")[..], b"\x0f\x0d\x012"].concat());
    let mut frames = Vec::new();
    // The answer to a ping comes after all that the server has sent before.
    let mut exchange = |sent: &[u8], is_last: &dyn Fn(u8, u8) -> bool| {
        connection.send(sent);
        loop {
            let received = connection.receive();
            frames.push(received.kind);
            if is_last(received.kind, received.flags) {
                return;
            }
        }
    };
    let ping = frame(PING, 0, 0, b"8 bytes.");
    exchange(&[&head[..], &ping].concat(), &|kind, _| kind == PING);
    exchange(&frame(DATA, END_STREAM, 1, b"{}"), &|kind, flags| {
        kind == DATA && flags == END_STREAM
    });
    exchange(&ping, &|kind, _| kind == PING);
    assert!(frames.contains(&HEADERS) && !frames.contains(&RST_STREAM), "{frames:?}");
}

#[test]
fn an_idle_connection_of_http1_outlives_one_without_a_request() {
    if !targets_kvd() {
        return;
    }
    let node = node();
    let connect = || TcpStream::connect(("127.0.0.1", node.options().client_port)).unwrap();
    let mut idle = connect();
    idle.write_all(b"HEAD /version HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    idle.read_exact(&mut [0; 12]).unwrap();
    let mut unfinished = connect();
    unfinished.write_all(b"GET /version HT").unwrap();
    assert_eq!(unfinished.read(&mut [0]).unwrap(), 0);
    idle.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").unwrap();
    let mut rest = String::new();
    idle.read_to_string(&mut rest).unwrap();
    assert!(rest.contains("etcdserver"), "{rest}");
}
