//! Signed tokens with every method of etcd. kvd and etcd must accept each other's tokens.

use std::path::Path;
use std::process::Command;

use harness::{Client, Node, NodeOptions, Target, has_etcd, has_programs};
use proto::etcdserverpb as pb;

use super::{enable, get, options, populate, put, start};

/// Signing methods, with the arguments of openssl that create a key for them.
const METHODS: [(&str, &[&str]); 13] = [
    ("RS256", RSA),
    ("RS384", RSA),
    ("RS512", RSA),
    ("PS256", RSA),
    ("PS384", RSA),
    ("PS512", RSA),
    ("ES256", &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"]),
    ("ES384", &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384"]),
    ("ES512", &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-521"]),
    ("EdDSA", &["-algorithm", "ed25519"]),
    ("HS256", &[]),
    ("HS384", &[]),
    ("HS512", &[]),
];
const RSA: &[&str] = &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];

fn openssl(args: &[&str]) {
    let output = Command::new("openssl").args(args).output().expect("openssl makes the keys");
    assert!(output.status.success(), "{output:?}");
}

/// Creates a key pair or a secret in a directory. Returns the part of `--auth-token` that names the
/// files.
pub(super) fn keys(dir: &Path, kind: &[&str]) -> String {
    let path = |name: &str| dir.join(name).display().to_string();
    let (private, public) = (path("key.pem"), path("key.pub"));
    if kind.is_empty() {
        std::fs::write(
            &private,
            "a secret that is long enough for every one of them, not only some",
        )
        .unwrap();
        return format!("priv-key={private}");
    }
    openssl(&[&["genpkey", "-out", &private], kind].concat());
    openssl(&["pkey", "-in", &private, "-pubout", "-out", &public]);
    if kind.contains(&"ec_paramgen_curve:P-384") {
        // Convert the key to the older one of its two formats.
        openssl(&["ec", "-in", &private, "-out", &private]);
    }
    format!("priv-key={private},pub-key={public}")
}

pub(super) fn with_jwt(options: NodeOptions, method: &str, rest: &str) -> NodeOptions {
    options.arg(format!("--auth-token=jwt,sign-method={method},{rest}"))
}

pub(super) async fn token_of(client: &mut Client, name: &str) -> String {
    let (name, password) = (name.to_owned(), name.to_owned());
    let request = pb::AuthenticateRequest { name, password };
    client.auth.authenticate(request).await.unwrap().into_inner().token
}

async fn populated(options: NodeOptions) -> (Node, Client) {
    let node = start(options);
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut client).await;
    enable(&mut client).await;
    (node, client)
}

/// Both servers create the same users in the same order, so that the auth revision in a token is
/// valid at both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn tokens_of_every_method_are_exchanged_with_etcd() {
    if !has_programs(&["openssl"]) {
        return;
    }
    if !has_etcd() {
        return;
    }
    for (method, kind) in METHODS {
        let dir = tempfile::tempdir().unwrap();
        let keys = keys(dir.path(), kind);
        let servers = [Target::Kvd, Target::Etcd].map(NodeOptions::new);
        let [kvd, etcd] = servers.map(|options| with_jwt(options, method, &keys));
        let ((_kvd, mut ours), (_etcd, mut theirs)) = tokio::join!(populated(kvd), populated(etcd));
        check_token(&mut ours, &theirs, method).await;
        check_token(&mut theirs, &ours, method).await;
    }
}

/// Uses a token of one server at the other one.
async fn check_token(from: &mut Client, to: &Client, method: &str) {
    let token = token_of(from, "both").await;
    let mut both = to.with_token(&token).unwrap();
    put(&mut both, "k1", 0).await.unwrap_or_else(|error| panic!("{method}: {error}"));
    let denied = put(&mut both, "z", 0).await.unwrap_err();
    assert_eq!(denied.message(), "etcdserver: permission denied", "{method}");
}

/// Servers do not store signed tokens. A token contains the auth revision at which it was issued,
/// and is invalid after the next change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_token_is_invalid_after_auth_changes() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let keys = keys(dir.path(), RSA);
    let (mut node, mut client) = populated(with_jwt(options(), "RS256", &keys)).await;
    let token = token_of(&mut client, "both").await;
    let mut both = client.with_token(&token).unwrap();
    put(&mut both, "k1", 0).await.unwrap();

    node.stop().unwrap();
    node.start_again().unwrap();
    let client = Client::connect(&node.endpoint()).await.unwrap();
    let mut both = client.with_token(&token).unwrap();
    put(&mut both, "k1", 0).await.unwrap();

    let mut root = client.log_in("root", "root").await.unwrap();
    root.auth.role_add(pb::AuthRoleAddRequest { name: "new".into() }).await.unwrap();
    let old = "etcdserver: revision of auth store is old";
    assert_eq!(put(&mut both, "k1", 0).await.unwrap_err().message(), old);
    assert_eq!(get(&mut both, "k1").await.unwrap_err().message(), old);
    assert_eq!(put(&mut root, "k1", 0).await.unwrap_err().message(), old);
    let mut both = client.log_in("both", "both").await.unwrap();
    assert_eq!(get(&mut both, "k1").await.unwrap(), 1);
    both.lease.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    put(&mut both, "k1", 7).await.unwrap();
    let lease = root.lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true });
    assert_eq!(lease.await.unwrap().into_inner().keys, [b"k1"], "root needs no current token");
    for invalid in ["", "a.b.c", "abcdefghijklmnop.7", &token[..token.len() - 8]] {
        let status = get(&mut client.with_token(invalid).unwrap(), "k1").await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: invalid auth token", "{invalid}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_expires_and_a_public_key_only_checks() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let keys = keys(dir.path(), RSA);
    let (mut node, mut client) =
        populated(with_jwt(options(), "RS256", &format!("{keys},ttl=1s"))).await;
    let token = token_of(&mut client, "both").await;
    let mut both = client.with_token(&token).unwrap();
    let started = std::time::Instant::now();
    while get(&mut both, "k1").await.is_ok() {
        assert!(started.elapsed() < harness::WAIT_TIMEOUT);
    }
    let status = get(&mut both, "k1").await.unwrap_err();
    assert_eq!(status.message(), "etcdserver: invalid auth token");

    node.stop().unwrap();
    let public = format!("pub-key={}", dir.path().join("key.pub").display());
    let check_only = with_jwt(options(), "RS256", &public);
    node.options_mut().args.retain(|arg| !arg.starts_with("--auth-token="));
    node.options_mut().args.extend(check_only.args);
    node.start_again().unwrap();
    let client = Client::connect(&node.endpoint()).await.unwrap();
    let status = client.log_in("both", "both").await.unwrap_err();
    assert_eq!(status.message(), "auth: token signing attempted with verify-only key");
}
