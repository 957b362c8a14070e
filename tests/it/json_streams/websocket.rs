//! The protocol of WebSockets. Each test runs against kvd and against etcd.

use harness::http::HttpRequest;
use harness::{NodeOptions, Target, system_program};
use serde_json::json;

use super::wire::{BINARY, CLOSE, FIRST_FRAGMENT, Headers, LAST_FRAGMENT, PING, PONG, TEXT, Wire};
use super::{KEY, WATCH, event_letters, post, put, start};

#[test]
fn handshakes_get_the_status_of_etcd() {
    let cases: &[(&str, &str, Headers<'_>, u16)] = &[
        ("GET", "/v3/watch", &[], 101),
        ("GET", "/v3beta/watch", &[], 101),
        ("GET", "/v3/watch?method=DELETE", &[], 101),
        ("GET", "/v3/watch", &[("Connection", "keep-alive, Upgrade")], 101),
        ("GET", "/v3/watch", &[("Upgrade", "WebSocket")], 101),
        ("GET", "/v3/watch", &[("Origin", "http://other.example")], 101),
        ("GET", "/v3/watch", &[("Sec-WebSocket-Extensions", "permessage-deflate")], 101),
        ("GET", "/v3/watch", &[("Sec-WebSocket-Version", "8")], 400),
        ("GET", "/v3/watch", &[("Sec-WebSocket-Key", "c2hvcnQ=")], 400),
        ("GET", "/v3/watch", &[("Connection", "keep-alive")], 501),
        ("GET", "/v3/watch", &[("Host", "other.example")], 421),
        ("POST", "/v3/watch", &[], 405),
        ("GET", "/version", &[], 200),
    ];
    for target in Target::both() {
        let node = start(NodeOptions::new(target).arg("--host-whitelist=127.0.0.1"));
        let endpoint = node.endpoint();
        for &(method, path, headers, status) in cases {
            let mut wire =
                Wire::upgrade(HttpRequest { method, headers, ..HttpRequest::get(&endpoint, path) });
            assert_eq!(wire.status, status, "{target:?}: {method} {path} {headers:?}");
            if status == 101 {
                assert_eq!(wire.header("connection"), Some("Upgrade"));
                assert_eq!(wire.header("upgrade"), Some("websocket"));
                assert_eq!(
                    wire.header("sec-websocket-accept"),
                    Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")
                );
                assert_eq!(wire.header("sec-websocket-extensions"), None);
                assert_eq!(wire.call(WATCH)["result"]["created"], true);
            }
        }
    }
}

#[test]
fn each_response_of_a_watch_is_one_text_frame() {
    for target in Target::both() {
        let node = start(NodeOptions::new(target).arg("--max-request-bytes=4000000"));
        let mut watch = Wire::websocket(&node, "/v3/watch", &[]);
        assert_eq!(watch.call(WATCH)["result"]["created"], true);
        for letters in [4, 20_000, 4_400_000, 4] {
            put(&node, letters);
            assert_eq!(event_letters(&watch.message()), letters);
        }

        let progress = watch.call(r#"{"progress_request":{}}"#);
        assert_eq!(progress["result"]["header"]["revision"], "5");

        // Invalid JSON ends the requests, but not the watchers.
        watch.send(TEXT, "nonsense");
        put(&node, 8);
        assert_eq!(event_letters(&watch.message()), 8);
    }
}

#[test]
fn requests_may_be_framed_in_any_way() {
    let framings: &[(&[(u8, &str)], usize)] = &[
        (&[(BINARY, r#"{"ID":1}"#)], 1),
        (&[(TEXT, ""), (TEXT, r#"{"ID":1} {"ID":1}"#)], 2),
        (&[(TEXT, r#"{"ID":"#), (TEXT, "1}")], 1),
        (&[(FIRST_FRAGMENT, r#"{"I"#), (PONG, "unasked"), (LAST_FRAGMENT, r#"D":1}"#)], 1),
    ];
    for target in Target::both() {
        let node = start(NodeOptions::new(target));
        post(&node, "/v3/lease/grant", json!({ "ID": 1, "TTL": 600 }));
        let mut wire = Wire::websocket(&node, "/v3/lease/keepalive", &[]);
        for &(frames, responses) in framings {
            wire.send(PING, "hello");
            assert_eq!(wire.frame(), Some((PONG, b"hello".to_vec())));

            frames.iter().for_each(|&(kind, payload)| wire.send(kind, payload));
            for _ in 0..responses {
                assert_eq!(wire.message()["result"]["TTL"], "600", "{target:?}: {frames:?}");
            }
        }

        wire.send(CLOSE, 1001_u16.to_be_bytes());
        assert_eq!(wire.close_code(), 1001);
    }
}

#[test]
fn an_error_ends_the_connection() {
    for target in Target::both() {
        let node = start(NodeOptions::new(target));
        let mut unknown = Wire::websocket(&node, "/v3/unknown", &[]);
        assert_eq!(unknown.message(), json!({ "code": 5, "message": "Not Found" }));
        assert_eq!(unknown.frame(), None);

        let mut invalid = Wire::websocket(&node, "/v3/kv/range", &[]);
        assert_eq!(invalid.call("nonsense")["code"], 3);
        assert_eq!(invalid.frame(), None);

        let mut broken = Wire::websocket(&node, "/v3/watch", &[]);
        broken.send(LAST_FRAGMENT, "");
        assert_eq!(broken.close_code(), 1002);
    }
}

/// The reference is the distribution's older etcd. 3.7 waits for the end of the request's body, which
/// a WebSocket cannot signal.
#[test]
fn a_call_with_one_request_is_answered() {
    let old_etcd = system_program("etcd")
        .map(|program| NodeOptions { program: Some(program), ..NodeOptions::new(Target::Etcd) });
    for options in old_etcd.into_iter().chain([NodeOptions::new(Target::Kvd)]) {
        let node = start(options);
        let call = |path: &str, request: serde_json::Value| {
            let mut wire = Wire::websocket(&node, path, &[]);
            let response = wire.call(&request.to_string());
            assert_eq!(wire.frame(), None);
            response
        };

        let value = "A".repeat(100_000);
        call("/v3/kv/put", json!({ "key": KEY, "value": value }));
        assert_eq!(call("/v3/kv/range", json!({ "key": KEY }))["kvs"][0]["value"], value);
        assert_eq!(call("/v3/kv/put", json!({}))["message"], "etcdserver: key is not provided");
    }
}
