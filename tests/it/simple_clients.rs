//! Clients that do unusual but legitimate things: they close their side early, send bursts of small messages,
//! or upload a large request.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use harness::http::HttpRequest;
use harness::{Node, NodeOptions, Target, WAIT_TIMEOUT};
use prost::Message as _;
use proto::etcdserverpb::PutRequest;

use crate::http2::{self, DATA, END_STREAM, Http2Connection, SETTINGS, WINDOW_UPDATE, frame};

const GRPC: &[u8] = b"\x0f\x10\x10application/grpc";

/// Sends a request as `nc` does, and returns all that the server sends before it closes the connection.
fn half_closed(node: &Node, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", node.options().client_port)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(stream, "{head}\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn a_half_closed_connection_gets_its_response_on_every_route() {
    let node = Node::start_one(Target::Kvd).unwrap();
    for version in ["HTTP/1.0", "HTTP/1.1"] {
        for (request, body, expected) in [
            ("GET /metrics", "", "etcd_server_has_leader 1"),
            ("GET /health", "", r#""health":"true""#),
            ("GET /readyz", "", "ok"),
            ("GET /version", "", "etcdserver"),
            ("GET /status", "", "</html>"),
            ("POST /v3/kv/put", r#"{"key":"YQ=="}"#, "revision"),
            ("POST /v3beta/kv/range", r#"{"key":"YQ=="}"#, "kvs"),
            ("POST /v3/maintenance/snapshot", "{}", "blob"),
            // The member ends this stream, or the response would never be complete.
            ("POST /v3/watch", r#"{"create_request":{"key":"YQ=="}}"#, "created"),
        ] {
            let response = half_closed(&node, &format!("{request} {version}"), body);
            assert!(response.contains(expected), "{request} {version}: {response}");
        }
    }
}

#[test]
fn repeated_slashes_are_ignored_and_a_browser_is_sent_to_the_status_page() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let endpoint = node.endpoint();
    assert_eq!(
        HttpRequest::get(&endpoint, "//health?serializable=true").send().unwrap().status,
        200
    );
    let grant = HttpRequest::post(&endpoint, "//v3//lease/grant", r#"{"TTL":"60.0"}"#);
    assert!(grant.send().unwrap().text().unwrap().contains(r#""TTL":"60""#));
    assert_eq!(HttpRequest::get(&endpoint, "/").send().unwrap().status, 404);
    let response = half_closed(&node, "GET / HTTP/1.1\r\nAccept: text/html,*/*", "");
    assert!(response.contains(" 303 ") && response.contains("location: status\r\n"), "{response}");
}

/// Go's client sends each message in a frame of its own, and cancels all its watchers at once.
#[test]
fn a_window_full_of_tiny_messages_is_served() {
    const KEEPALIVES: usize = 65_535 / 5;
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut connection = Http2Connection::connect(&node);
    let wide = (1_u32 << 30).to_be_bytes();
    let call = http2::call(1, "/etcdserverpb.Lease/LeaseKeepAlive", GRPC);
    let updates = [0, 1].map(|stream| frame(WINDOW_UPDATE, 0, stream, &wide)).concat();
    connection.send(&[call, updates, frame(DATA, 0, 1, &[0; 5]).repeat(KEEPALIVES)].concat());
    connection.send(&frame(DATA, END_STREAM, 1, &[]));
    let mut frames = std::iter::repeat_with(|| connection.receive());
    let is_end = |it: &http2::Frame| it.stream == 1 && it.flags & END_STREAM != 0;
    let end = frames.find(|it| is_end(it) || it.kind == http2::GOAWAY).unwrap();
    assert_eq!(end.kind, http2::HEADERS, "{end:?}");
}

/// Each time that the client has used up its window, it waits for a round trip.
#[test]
fn a_large_put_takes_few_round_trips() {
    let options = NodeOptions::new(Target::Kvd).arg("--grpc-keepalive-min-time=1ns");
    let node = Node::start(options).unwrap();
    let mut connection = Http2Connection::connect(&node);
    let put = PutRequest { key: "a".into(), value: vec![7; 1_400_000], ..Default::default() };
    let length = u32::try_from(put.encoded_len()).unwrap().to_be_bytes();
    let message = [&[0][..], &length, &put.encode_to_vec()].concat();
    connection.send(&http2::call(1, "/etcdserverpb.KV/Put", GRPC));
    let (mut sent, mut initial, mut updates, mut round_trips) = (0, 0, 0, 0);
    while sent < message.len() {
        // All that the server has sent in response to the last bytes arrives before the second ping's answer.
        for _ in 0..2 {
            connection.send(&frame(http2::PING, 0, 0, &[0; 8]));
            loop {
                let received = connection.receive();
                let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap()) as usize;
                match (received.kind, received.stream) {
                    (SETTINGS, _) if received.flags == 0 => {
                        let window = received.payload.chunks(6).find(|it| it[..2] == [0, 4]);
                        initial = number(&window.unwrap()[2..]);
                        connection.send(&frame(SETTINGS, 1, 0, &[]));
                    }
                    (WINDOW_UPDATE, 1) => updates += number(&received.payload),
                    (http2::PING, _) => break,
                    _ => {}
                }
            }
        }
        let end = message.len().min(initial + updates);
        round_trips += usize::from(end > sent);
        message[sent..end].chunks(16_384).for_each(|it| connection.send(&frame(DATA, 0, 1, it)));
        sent = end;
    }
    connection.send(&frame(DATA, END_STREAM, 1, &[]));
    connection.answer(1);
    assert!(round_trips <= 5, "{round_trips}");
}
