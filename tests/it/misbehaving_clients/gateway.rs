//! The JSON gateway and the HTTP pages: headers and bodies that are too large, too deep or too
//! slow.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::Client;
use harness::http::HttpRequest;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use proto::v3lockpb::LockRequest;

use super::{AttackedMember, send, shut_down, wait_closed};
use crate::http2::{DATA, END_STREAM, HEADERS, RST_STREAM, call, field, frame};

/// More than twice the size that a message may have.
const TOO_LARGE: usize = 6 << 20;

fn read_response(stream: &mut TcpStream) -> String {
    let mut response = Vec::new();
    // A server that refuses a request while it is being sent may reset the connection.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
#[ignore = "slow"]
async fn bodies_that_are_too_large_or_too_deep() {
    let member = AttackedMember::start(&[]);
    let endpoint = member.node.endpoint();
    for _ in 0..30 {
        let mut stream = member.connect();
        let head =
            format!("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: {TOO_LARGE}\r\n\r\n");
        assert!(send(&mut stream, head.as_bytes()));
        let body = [b"{\"value\":\"", &vec![b'v'; TOO_LARGE][..]].concat();
        let _ = send(&mut stream, &body[..TOO_LARGE]);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let response = read_response(&mut stream);
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 429 "), "{response}");
    }
    for body in ["[".repeat(100_000), "{\"a\":".repeat(100_000), "\"".repeat(3)] {
        let mut refused = HttpRequest::post(&endpoint, "/v3/kv/range", &body).send().unwrap();
        let (status, response) = (refused.status, refused.text());
        assert_eq!(status, 400, "{response:?}");
    }
    member.check_recovery("bodies").await;
}

/// Each call waits for a lock that another client holds, and has 3.9 MB of JSON: 1.2 GB in total.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn waiting_calls_release_their_request_body() {
    const CALLS: i64 = 300;
    const PADDING: usize = 3_900_000;
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let grant = LeaseGrantRequest { ttl: 3600, id: 0 };
    let lease = client.lease.lease_grant(grant).await.unwrap().get_ref().id;
    client.lock.lock(LockRequest { name: "held".into(), lease }).await.unwrap();

    let padding = "x".repeat(PADDING);
    let queue = RangeRequest {
        key: "held/".into(),
        range_end: "held0".into(),
        count_only: true,
        ..Default::default()
    };
    let mut waiting = Vec::new();
    for nth in 1..=CALLS {
        let grant = LeaseGrantRequest { ttl: 3600, id: nth };
        client.lease.lease_grant(grant).await.unwrap();
        let json = format!(r#"{{"name":"aGVsZA==","lease":"{nth}","x":"{padding}"}}"#);
        let length = json.len();
        let head =
            format!("POST /v3/lock/lock HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
        let mut stream = member.connect();
        assert!(send(&mut stream, head.as_bytes()) && send(&mut stream, json.as_bytes()));
        while client.kv.range(queue.clone()).await.unwrap().get_ref().count <= nth {}
        waiting.push(stream);
    }
    member.check_serves_others().await;
    shut_down(waiting);
    drop(client);
    member.check_recovery("calls that wait").await;
}

#[tokio::test]
async fn a_body_in_one_byte_chunks() {
    const BYTES: usize = 100_000;
    let member = AttackedMember::start(&[]);
    let json = format!("{{\"key\":\"YQ==\",\"nobody\":\"{}\"}}", "x".repeat(BYTES));
    let mut chunked: Vec<u8> =
        b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n"
            .to_vec();
    for byte in json.bytes() {
        chunked.extend_from_slice(&[b'1', b'\r', b'\n', byte, b'\r', b'\n']);
    }
    chunked.extend_from_slice(b"0\r\n\r\n");
    let mut stream = member.connect();
    stream.write_all(&chunked).unwrap();
    let response = read_response(&mut stream);
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    member.check_recovery("single bytes").await;
}

#[tokio::test]
async fn headers_that_are_too_large() {
    let member = AttackedMember::start(&[]);
    let many: String = (0..5_000).map(|number| format!("x-{number}: y\r\n")).collect();
    let one = format!("x: {}\r\n", "y".repeat(1 << 20));
    let path = "a".repeat(1 << 20);
    for head in [
        format!("GET /health HTTP/1.1\r\n{many}\r\n"),
        format!("GET /health HTTP/1.1\r\n{one}\r\n"),
        format!("GET /{path} HTTP/1.1\r\n\r\n"),
    ] {
        for _ in 0..20 {
            let mut stream = member.connect();
            let _ = send(&mut stream, head.as_bytes());
            let response = String::from_utf8_lossy(&wait_closed(stream)).into_owned();
            let refused =
                response.starts_with("HTTP/1.1 431") || response.starts_with("HTTP/1.1 414");
            assert!(response.is_empty() || refused, "{response}");
        }
    }
    member.check_recovery("heads").await;
}

#[tokio::test]
async fn a_stream_with_too_large_a_message_gets_the_error() {
    let member = AttackedMember::start(&["--max-request-bytes=1000"]);
    let endpoint = member.node.endpoint();
    // Only the last byte is above the limit. Unread bytes would reset the connection.
    let (begin, limit) = (r#"{"create_request":{"key":""#, 2 * (1000 + (512 << 10)));
    let create = begin.to_owned() + &"A".repeat(limit + 1 - begin.len());
    let mut refused = HttpRequest::post(&endpoint, "/v3/watch", &create).send().unwrap();
    let line = refused.line().unwrap();
    assert!(line.contains(r#""code":8"#), "{line}");
    member.check_recovery("a large message of a stream").await;
}

const STREAMS: usize = 10;
/// Window of a stream. The answer to the create request fits, but the first event does not.
const WINDOW_BYTES: u16 = 1 << 10;

/// Opens connections with [`STREAMS`] watches each.
fn watch(member: &AttackedMember, connections: usize, request: &str) -> Vec<TcpStream> {
    let window = [&[0, 4, 0, 0][..], &WINDOW_BYTES.to_be_bytes()].concat();
    let connection = |_| {
        let mut stream = member.connect_http2(&window);
        for number in (0..STREAMS as u32).map(|nth| 2 * nth + 1) {
            let data = frame(DATA, 0, number, request.as_bytes());
            let call = call(number, "/v3/watch", &field(0, 1, "a"));
            assert!(send(&mut stream, &[call, data].concat()));
        }
        stream
    };
    (0..connections).map(connection).collect()
}

/// Reads until each stream of a connection has received this many bytes or has ended. `sent` has
/// the number of bytes that each stream has received.
fn wait_sent(mut stream: &TcpStream, sent: &mut [usize; STREAMS], bytes: usize) {
    while sent.iter().any(|sent| *sent < bytes) {
        let mut header = [0; 9];
        stream.read_exact(&mut header).unwrap();
        let [a, b, c, kind, flags, .., number] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        stream.read_exact(&mut payload).unwrap();
        let nth = usize::from(number / 2);
        match kind {
            RST_STREAM => sent[nth] = usize::MAX,
            DATA | HEADERS if flags & END_STREAM != 0 => sent[nth] = usize::MAX,
            DATA => sent[nth] = sent[nth].saturating_add(payload.len()),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn unread_watches() {
    const CONNECTIONS: usize = 70;
    let member = AttackedMember::start(&[]);
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let watches = watch(&member, CONNECTIONS, r#"{"create_request":{"key":"YQ=="}}"#);
    let mut sent = vec![[0; STREAMS]; CONNECTIONS];
    for (stream, sent) in watches.iter().zip(&mut sent) {
        wait_sent(stream, sent, 1);
    }
    let value = vec![b'v'; 5 << 18];
    client.kv.put(PutRequest { key: "a".into(), value, ..Default::default() }).await.unwrap();
    // The others get their turn when these are evicted.
    wait_sent(&watches[0], &mut sent[0], WINDOW_BYTES.into());
    member.check_serves_others().await;
    shut_down(watches);
    member.check_recovery("gateway watches unread").await;
}
