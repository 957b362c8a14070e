//! Headers of a call: a long token, and compressed messages.

use harness::{Client, Node, Target};
use proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::http2::{DATA, END_STREAM, Http2Connection, call, field, frame};

fn node() -> Node {
    Node::start_one(Target::from_env().unwrap()).unwrap_or_else(|error| panic!("{error:#}"))
}

#[tokio::test]
async fn long_tokens_are_accepted() {
    let node = node();
    let client = Client::connect(&node.endpoint()).await.unwrap();
    for length in [20_000, 60_000] {
        let mut client = client.with_token(&"t".repeat(length)).unwrap();
        let put = PutRequest { key: "a".into(), ..Default::default() };
        client.kv.put(put).await.unwrap_or_else(|status| panic!("{length}: {status:?}"));
    }
}

#[test]
fn kvctl_explains_that_a_token_is_too_long() {
    let node = node();
    let output = std::process::Command::new(harness::workspace_binary("kvctl").unwrap())
        .args(["--endpoints", &node.endpoint(), "get", "a", "--auth-jwt-token"])
        .arg("t".repeat(70_000))
        .output()
        .unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("tokens of up to 64 KiB; pass a shorter --auth-jwt-token"), "{stderr}");
}

/// A put of the key `gzip`, compressed by gzip.
const GZIP_PUT: &[u8] =
    b"\x1f\x8b\x08\0\0\0\0\0\x02\x03\xe3\x62\x49\xaf\xca\x2c\x10\x62\x34\x04\0\xc3\x3f\xbf\xbb\
    \x09\0\0\0";

#[tokio::test]
async fn compressed_messages_are_accepted() {
    let node = node();
    let mut connection = Http2Connection::connect(&node);
    let fields =
        [&field(0, 1, "a")[..], b"\x0f\x10\x10application/grpc", b"\x00\x0dgrpc-encoding\x04gzip"];
    connection.send(&call(1, "/etcdserverpb.KV/Put", &fields.concat()));
    let message = [&[1, 0, 0, 0, u8::try_from(GZIP_PUT.len()).unwrap()], GZIP_PUT].concat();
    connection.send(&frame(DATA, END_STREAM, 1, &message));
    assert!(!connection.answer(1).is_empty(), "a header with a revision");
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let range = RangeRequest { key: "gzip".into(), ..Default::default() };
    assert_eq!(client.kv.range(range).await.unwrap().get_ref().count, 1);
}
