//! The gateway's messages on the wire: HTTP chunks (`chunks`), WebSockets compared with etcd's
//! (`websocket`), the clients that may open one (`access`), and the memory of both (`memory`).

mod access;
mod chunks;
mod memory;
mod websocket;
mod wire;

use harness::http::HttpRequest;
use harness::{Node, NodeOptions};
use serde_json::{Value, json};

/// The key `k` in base64.
const KEY: &str = "aw==";
const WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;

fn start(options: NodeOptions) -> Node {
    Node::start(options).unwrap_or_else(|error| panic!("{error:#}"))
}

fn post(node: &Node, path: &str, request: Value) -> Value {
    let mut response =
        HttpRequest::post(&node.endpoint(), path, &request.to_string()).send().unwrap();
    let text = response.text().unwrap();
    assert_eq!(response.status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

/// Puts a value that has this many letters in base64.
fn put(node: &Node, letters: usize) {
    post(node, "/v3/kv/put", json!({ "key": KEY, "value": "A".repeat(letters) }));
}

/// Returns the length of the value in a watch response.
fn event_letters(message: &Value) -> usize {
    message["result"]["events"][0]["kv"]["value"].as_str().unwrap().len()
}
