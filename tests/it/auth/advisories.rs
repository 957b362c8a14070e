//! Vulnerabilities for which etcd has published advisories. The tests have the IDs of the
//! advisories as names.

use std::path::Path;

use harness::{Client, Node, Target};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{add_role, add_user, enable, get, options, populate, put, start};

struct AuthServer {
    /// Keeps the server running as long as its clients are used.
    node: Node,
    anonymous: Client,
    root: Client,
}

async fn start_with_auth() -> AuthServer {
    let node = start(options());
    let mut anonymous = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut anonymous).await;
    let root = enable(&mut anonymous).await;
    AuthServer { node, anonymous, root }
}

impl AuthServer {
    async fn user(&self, name: &str) -> Client {
        self.anonymous.log_in(name, name).await.unwrap()
    }
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(answer: Result<T, Status>) {
    assert_eq!(answer.unwrap_err().code(), Code::PermissionDenied);
}

#[track_caller]
fn assert_no_user<T: std::fmt::Debug>(answer: Result<T, Status>) {
    assert_eq!(answer.unwrap_err().message(), "etcdserver: user name is empty");
}

fn txn_of(request: Request) -> pb::TxnRequest {
    let success = vec![pb::RequestOp { request: Some(request) }];
    pb::TxnRequest { success, ..Default::default() }
}

#[tokio::test]
async fn cve_2023_32082_time_to_live_shows_keys_to_readers_only() {
    let mut server = start_with_auth().await;
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    server.root.lease.lease_grant(grant).await.unwrap();
    put(&mut server.root, "z-secret", 7).await.unwrap();
    let mut reader = server.user("reader").await;
    let request = |keys| pb::LeaseTimeToLiveRequest { id: 7, keys };
    assert_denied(reader.lease.lease_time_to_live(request(true)).await);
    let response = reader.lease.lease_time_to_live(request(false)).await.unwrap();
    assert!(response.get_ref().keys.is_empty());
    assert_denied(reader.lease.lease_leases(pb::LeaseLeasesRequest {}).await);
}

#[tokio::test]
async fn cve_2026_33413_administrative_requests_need_a_user() {
    let AuthServer { mut anonymous, mut root, node: _node } = start_with_auth().await;
    root.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    assert_no_user(anonymous.cluster.member_list(pb::MemberListRequest::default()).await);
    assert_no_user(anonymous.maintenance.alarm(pb::AlarmRequest::default()).await);
    assert_no_user(anonymous.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 8 }).await);
    assert_no_user(anonymous.lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await);
    assert_no_user(anonymous.lease.lease_leases(pb::LeaseLeasesRequest {}).await);
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    assert_no_user(anonymous.lease.lease_time_to_live(request).await);
    assert_no_user(anonymous.keep_alive(vec![7]).await.pop().unwrap());
    assert_no_user(
        anonymous.kv.compact(pb::CompactionRequest { revision: 2, physical: false }).await,
    );
    assert_no_user(anonymous.maintenance.snapshot(pb::SnapshotRequest {}).await.map(|_| ()));
}

#[tokio::test]
async fn cve_2026_33343_nested_transactions_need_permissions() {
    let mut server = start_with_auth().await;
    let mut both = server.user("both").await;
    let range = pb::RangeRequest { key: b"z".into(), ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: b"z".into(), ..Default::default() };
    let put = pb::PutRequest { key: b"z".into(), ..Default::default() };
    for request in [
        Request::RequestRange(range),
        Request::RequestDeleteRange(delete),
        Request::RequestPut(put),
    ] {
        let nested = txn_of(Request::RequestTxn(txn_of(request)));
        assert_denied(both.kv.txn(nested).await);
    }
    assert_eq!(get(&mut server.root, "z").await.unwrap(), 1);
}

#[tokio::test]
async fn cve_2026_44283_prev_kv_and_lease_of_a_put_need_permissions() {
    let mut server = start_with_auth().await;
    server.root.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    put(&mut server.root, "z", 7).await.unwrap();
    let mut writer = server.user("writer").await;
    let put = pb::PutRequest { key: b"k1".into(), ..Default::default() };
    let prev_kv = pb::PutRequest { prev_kv: true, ..put.clone() };
    assert_denied(writer.kv.txn(txn_of(Request::RequestPut(prev_kv))).await);
    let lease = pb::PutRequest { lease: 7, ..put.clone() };
    assert_denied(writer.kv.txn(txn_of(Request::RequestPut(lease))).await);
    writer.kv.txn(txn_of(Request::RequestPut(put))).await.unwrap();
}

#[tokio::test]
async fn ghsa_xg4h_6gfc_h4m8_open_ranges_need_a_permission() {
    let server = start_with_auth().await;
    let reader = server.user("reader").await;
    let (key, range_end) = (b"p".to_vec(), b"\0".to_vec());
    let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    let mut stream = harness::script::WatchStream::open(&reader);
    stream.send(Some(RequestUnion::CreateRequest(create))).unwrap();
    let answer = stream.receive().await.unwrap();
    assert!(answer.canceled, "{answer:?}");
    assert!(answer.cancel_reason.ends_with("etcdserver: permission denied"), "{answer:?}");
}

/// Returns a file below `path` that contains these bytes.
fn find_file_with(path: &Path, secret: &[u8]) -> Option<std::path::PathBuf> {
    if path.is_dir() {
        let mut entries = std::fs::read_dir(path).unwrap();
        return entries.find_map(|entry| find_file_with(&entry.unwrap().path(), secret));
    }
    let bytes = std::fs::read(path).ok()?;
    bytes.windows(secret.len()).any(|window| window == secret).then(|| path.to_owned())
}

/// Also covers CVE-2021-28235, in which a password appeared in debug output.
#[tokio::test]
async fn ghsa_528j_passwords_are_in_no_log_and_in_no_file() {
    let node = start(options().arg("--log-level=debug"));
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    populate(&mut client).await;
    let mut root = enable(&mut client).await;
    let secret = "correct-horse-battery";
    let request = pb::AuthUserAddRequest {
        name: "alice".into(),
        password: secret.into(),
        ..Default::default()
    };
    root.auth.user_add(request).await.unwrap();
    let mut alice = client.log_in("alice", secret).await.unwrap();
    assert_denied(get(&mut alice, "k1").await);
    client.log_in("alice", &format!("{secret}-wrong")).await.unwrap_err();
    client.log_in("unknown", secret).await.unwrap_err();
    let request = pb::AuthUserChangePasswordRequest {
        name: "alice".into(),
        password: format!("{secret}-2"),
        ..Default::default()
    };
    root.auth.user_change_password(request).await.unwrap();
    client.log_in("alice", &format!("{secret}-2")).await.unwrap();
    if Target::from_env().unwrap() == Target::Kvd {
        assert_eq!(find_file_with(node.dir(), secret.as_bytes()), None);
    }
    drop(node);
}

/// The number of login attempts is not limited. A member that hashes passwords all the time must
/// still serve other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_clients_are_served_among_failed_logins() {
    let node = Node::start(options().arg("--bcrypt-cost=11")).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    add_role(&mut client, "r", &[]).await;
    add_user(&mut client, "root", &["root"]).await;
    let mut root = enable(&mut client).await;
    let mut guesses = JoinSet::new();
    for _ in 0..40 {
        let client = Client::connect(&node.endpoint()).await.unwrap();
        guesses.spawn(async move {
            loop {
                let _ = client.log_in("root", "guess").await;
            }
        });
    }
    for _ in 0..20 {
        put(&mut root, "k", 0).await.unwrap();
    }
    guesses.abort_all();
}
