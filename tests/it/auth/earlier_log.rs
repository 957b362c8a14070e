//! Tokens from before a takeover or restore, after which the log starts again at 1.

use std::process::Command;

use harness::http::HttpRequest;
use harness::{Client, Node, NodeOptions, Target, has_etcd, workspace_binary};

use super::jwt::{keys, token_of, with_jwt};
use super::{enable, get, populate, put, start};

/// A request for each way in which a call checks its token.
const CALLS: &[(&str, &str)] = &[
    ("/v3/kv/range", r#"{"key":"aw==","serializable":true}"#),
    ("/v3/kv/put", r#"{"key":"aw=="}"#),
    ("/v3/watch", r#"{"create_request":{"key":"aw=="}}"#),
    ("/v3/lease/keepalive", r#"{"ID":1}"#),
    ("/v3/lock/lock", r#"{"name":"aw==","lease":1}"#),
    ("/v3/cluster/member/list", "{}"),
    ("/v3/maintenance/snapshot", "{}"),
    ("/v3/auth/user/list", "{}"),
];

/// Returns a member with some log entries, and a token of root.
async fn logged_in(options: NodeOptions) -> (Node, String) {
    let node = start(options);
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut client).await;
    enable(&mut client).await;
    let token = token_of(&mut client, "root").await;
    (node, token)
}

fn take_over(node: &mut Node) {
    node.stop().unwrap();
    node.options_mut().target = Target::Kvd;
    node.start_again().unwrap();
    assert!(node.data_dir().join("member.etcd-1").exists());
}

async fn expect_refusals(node: &Node, token: &str) {
    let endpoint = node.endpoint();
    let client = Client::connect(&endpoint).await.unwrap();
    let mut old = client.with_token(token).unwrap();
    assert_eq!(get(&mut old, "k1").await.unwrap_err().message(), "etcdserver: invalid auth token");

    // Just below the time for which a member without a leader waits for a token's entry.
    let headers = &[("Authorization", token), ("Grpc-Timeout", "4900m")];
    for (path, body) in CALLS {
        let request = HttpRequest { headers, ..HttpRequest::post(&endpoint, path, body) };
        let line = request.send().unwrap().line().unwrap();
        assert!(line.contains("invalid auth token"), "{path}: {line}");
    }

    let mut renewed = old.log_in("root", "root").await.unwrap();
    assert_eq!(get(&mut renewed, "k1").await.unwrap(), 1);
}

#[tokio::test]
async fn a_simple_token_is_refused_after_a_takeover() {
    if !has_etcd() {
        return;
    }
    let (mut node, token) = logged_in(NodeOptions::new(Target::Etcd)).await;
    take_over(&mut node);
    expect_refusals(&node, &token).await;
}

#[tokio::test]
async fn a_simple_token_is_refused_after_a_restore() {
    let (mut node, token) = logged_in(NodeOptions::new(Target::Kvd)).await;
    let dir = node.dir().to_owned();
    let run = |program: &str, line: String| {
        let mut command = Command::new(workspace_binary(program).unwrap());
        let output = command.current_dir(&dir).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run(
        "kvctl",
        format!("--endpoints={} --user=root:root snapshot save saved.db", node.endpoint()),
    );

    node.stop().unwrap();
    std::fs::remove_dir_all(node.data_dir()).unwrap();
    let name = &node.options().name;
    let url = node.peer_url();
    let member =
        format!("--name={name} --initial-cluster={name}={url} --initial-advertise-peer-urls={url}");
    run(
        "kvutl",
        format!("snapshot restore saved.db {member} --data-dir={}", node.data_dir().display()),
    );

    node.start_again().unwrap();
    expect_refusals(&node, &token).await;
}

#[tokio::test]
async fn a_signed_token_survives_a_takeover() {
    if !has_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let options = with_jwt(NodeOptions::new(Target::Etcd), "HS256", &keys(dir.path(), &[]));
    let (mut node, token) = logged_in(options).await;
    take_over(&mut node);

    let mut old = Client::connect(&node.endpoint()).await.unwrap().with_token(&token).unwrap();
    put(&mut old, "new", 0).await.unwrap();
    assert_eq!(get(&mut old, "new").await.unwrap(), 1);
}
