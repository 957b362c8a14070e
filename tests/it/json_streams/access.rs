//! A WebSocket passes the same checks as any other call: tokens, origins and certificates.

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::http::HttpRequest;
use harness::{NodeOptions, Target, free_port};
use serde_json::json;

use super::wire::{Headers, TEXT, Wire};
use super::{KEY, WATCH, event_letters, post, put, start};
use crate::browser::tls_client;
use crate::devices::Device;
use crate::join::{WorkDir, wait};

const PROTOCOL: &str = "Sec-WebSocket-Protocol";

#[test]
fn the_token_comes_from_a_cookie_or_a_subprotocol() {
    for target in Target::both() {
        let node = start(NodeOptions::new(target));
        let logins = ["root", "guest"].map(|name| json!({ "name": name, "password": "secret" }));
        for login in logins.clone() {
            post(&node, "/v3/auth/user/add", login);
        }
        post(&node, "/v3/auth/user/grant", json!({ "user": "root", "role": "root" }));
        post(&node, "/v3/auth/enable", json!({}));
        let [root, guest] = logins.map(|login| {
            post(&node, "/v3/auth/authenticate", login)["token"].as_str().unwrap().to_owned()
        });

        let bearer = format!("Bearer, {root}");
        let cases: &[(Headers<'_>, Option<&str>)] = &[
            (&[(PROTOCOL, &bearer)], None),
            (&[(PROTOCOL, &format!("Bearer,{root}"))], None),
            (&[("Cookie", &format!("a=b; token={root}"))], None),
            (&[(PROTOCOL, &format!("Bearer, {guest}"))], Some("permission denied")),
            (&[(PROTOCOL, &bearer), ("Cookie", "token=old.1")], Some("invalid auth token")),
            (&[(PROTOCOL, "chat")], Some("invalid auth token")),
            (&[("Authorization", &root)], Some("user name is empty")),
            (&[("Grpc-Metadata-Token", &root)], Some("user name is empty")),
            (&[], Some("user name is empty")),
        ];
        for &(headers, refusal) in cases {
            let mut watch = Wire::websocket(&node, "/v3/watch", headers);
            let offers_bearer = headers.iter().any(|(_, value)| value.starts_with("Bearer"));
            assert_eq!(watch.header("sec-websocket-protocol"), offers_bearer.then_some("Bearer"));

            let result = &watch.call(WATCH)["result"];
            let reason = result["cancel_reason"].as_str().and_then(|text| text.rsplit(": ").next());
            assert_eq!(result["created"], true);
            assert_eq!(reason, refusal, "{target:?}: {headers:?}");
        }
    }
}

#[test]
fn a_websocket_works_over_tls() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::new(dir.path(), "ca").unwrap();
    let files = authority.issue("member", &CertificateOptions::default()).unwrap();
    let client = dir.path().join("client");
    std::fs::copy(&files.cert, client.with_extension("crt")).unwrap();
    std::fs::copy(&files.key, client.with_extension("key")).unwrap();

    for target in Target::both() {
        let address = format!("127.0.0.1:{}", free_port());
        let options = NodeOptions::new(target);
        let urls = format!("http://127.0.0.1:{},https://{address}", options.client_port);
        let options = options
            .arg(format!("--listen-client-urls={urls}"))
            .arg(format!("--cert-file={}", files.cert.display()))
            .arg(format!("--key-file={}", files.key.display()));
        let node = start(options);

        let tls = Some(tls_client(&authority.cert, &client));
        let mut watch =
            Wire::upgrade(HttpRequest { tls, ..HttpRequest::get(&address, "/v3/watch") });
        assert_eq!(watch.call(WATCH)["result"]["created"], true);
        put(&node, 1_000_000);
        assert_eq!(event_letters(&watch.message()), 1_000_000);
    }
}

#[test]
fn a_page_of_another_origin_needs_permission() {
    let named = ("Origin", "http://ui.example:8080");
    let other = ("Origin", "http://other.example");
    let cookie = ("Cookie", "token=abc.1");
    for (wildcard, status_of_other) in [("", 403), (",*", 101)] {
        let node =
            start(NodeOptions::new(Target::Kvd).arg(format!("--cors={}{wildcard}", named.1)));
        let status = |headers: Headers<'_>| Wire::websocket(&node, "/v3/watch", headers).status;
        assert_eq!(status(&[cookie]), 101);
        assert_eq!(status(&[("Origin", &node.endpoint()), cookie]), 101);
        assert_eq!(status(&[named, cookie]), 101);
        assert_eq!(status(&[other, cookie]), 403);
        assert_eq!(status(&[other]), status_of_other);
    }
}

#[test]
fn the_limits_and_the_revocation_of_a_device_apply() {
    let work_dir = WorkDir::new();
    let member = work_dir.start("a", "init");
    let device = Device::issue(&member, "sensor --read-only");
    let open = |path: &str, headers: Headers<'_>| {
        let tls = Some(device.tls());
        Wire::upgrade(HttpRequest { tls, headers, ..HttpRequest::get(&member.address, path) })
    };
    assert_eq!(open("/v3/watch", &[("Origin", "https://other.example")]).status, 403);

    let refusal = open("/v3/kv/put", &[]).call(&json!({ "key": KEY }).to_string());
    assert_eq!(refusal["message"], "etcdserver: permission denied");

    let mut watch = open("/v3/watch", &[]);
    assert_eq!(watch.call(WATCH)["result"]["created"], true);
    member.kvctl("cert revoke sensor");
    assert_eq!(watch.frame(), None);
}

#[test]
fn a_client_that_leaves_gives_up_its_place_at_a_lock() {
    let node = start(NodeOptions::new(Target::Kvd));
    for lease in [1, 2] {
        post(&node, "/v3/lease/grant", json!({ "ID": lease, "TTL": 600 }));
    }
    post(&node, "/v3/lock/lock", json!({ "name": KEY, "lease": 1 }));
    let mut queue = Wire::websocket(&node, "/v3/watch", &[]);
    queue.call(&json!({ "create_request": { "key": KEY, "range_end": "AA==" } }).to_string());

    let mut waiter = Wire::websocket(&node, "/v3/lock/lock", &[]);
    waiter.send(TEXT, json!({ "name": KEY, "lease": 2 }).to_string());
    assert_eq!(queue.message()["result"]["events"][0]["kv"]["lease"], "2");

    // The key would stay if the call were canceled while it is still being written.
    wait("the call watches the holder's key", || {
        let metrics = HttpRequest::get(&node.endpoint(), "/metrics").send().ok()?.text().ok()?;
        metrics.contains("\netcd_debugging_mvcc_watcher_total 2\n").then_some(())
    });
    drop(waiter);
    assert_eq!(queue.message()["result"]["events"][0]["type"], "DELETE");
}
