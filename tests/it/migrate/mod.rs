//! Data directories that are created from other data: from snapshots (`restore`), from etcd's data
//! and back (`etcd`, and `takeover` without kvutl), from a member with TLS (`tls`) and from the database of k3s (`kine`).
//! Damaged files create none (`damage`). A file of a member stands for its directory (`member_files`).

mod damage;
mod directories;
mod etcd;
mod kine;
mod member_files;
mod restore;
mod takeover;
mod takeover_of_several;
mod tls;
mod used_etcd;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::{Client, Cluster, Node, NodeOptions, Target, go_program, has_etcd, workspace_binary};
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use proto::authpb::Permission;
use proto::etcdserverpb as pb;

fn kvutl(args: &[&str], dir: &Path) -> Output {
    let program = workspace_binary("kvutl").unwrap();
    Command::new(program).args(args).current_dir(dir).output().unwrap()
}

fn succeed(args: &[&str], dir: &Path) -> String {
    let output = kvutl(args, dir);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{args:?}: {stderr}");
    stderr
}

/// Returns the error of a command that must fail, which is one line.
fn refusal(args: &[&str], dir: &Path) -> String {
    let output = kvutl(args, dir);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{args:?}");
    assert_eq!(stderr.lines().count(), 1, "{args:?}: {stderr}");
    stderr
}

fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() }
}

/// Makes many changes in one revision.
async fn write(client: &mut Client, requests: impl IntoIterator<Item = Request>) -> i64 {
    let op = |request| pb::RequestOp { request: Some(request) };
    let success = requests.into_iter().map(op).collect();
    let request = pb::TxnRequest { success, ..Default::default() };
    client.kv.txn(request).await.unwrap().into_inner().header.unwrap().revision
}

async fn save(client: &mut Client, path: &Path) {
    let mut pieces =
        client.maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let mut file = File::create(path).unwrap();
    while let Some(piece) = pieces.message().await.unwrap() {
        file.write_all(&piece.blob).unwrap();
    }
}

/// Starts a member with a data directory that `make` has created for it.
fn started(options: NodeOptions, make: impl FnOnce(&Node)) -> Node {
    let mut node = Node::prepare(options).unwrap();
    make(&node);
    node.start_again().unwrap_or_else(|error| panic!("{error:#}"));
    node
}

/// Data that must be the same after every migration.
#[derive(Debug, PartialEq)]
struct MigratedData {
    revision: i64,
    /// For some revisions: the revision, its hash, and the compacted revision.
    hashes: Vec<(i64, u32, i64)>,
    /// ID, granted TTL and keys.
    leases: Vec<(i64, i64, Vec<Vec<u8>>)>,
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<Permission>)>,
    auth_revision: u64,
    alarms: Vec<pb::AlarmMember>,
}

impl MigratedData {
    /// `first` is the oldest revision that is compared.
    async fn of(client: &mut Client, first: i64) -> Self {
        let revision = revision(client).await;
        let mut hashes = Vec::new();
        for part in 0..=4 {
            let at = first + (revision - first) * part / 4;
            let answer = client.maintenance.hash_kv(pb::HashKvRequest { revision: at }).await;
            let answer = answer.unwrap().into_inner();
            hashes.push((at, answer.hash, answer.compact_revision));
        }
        let mut leases = Vec::new();
        let list = client.lease.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner();
        for lease in list.leases {
            let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let mut lease = client.lease.lease_time_to_live(request).await.unwrap().into_inner();
            lease.keys.sort();
            leases.push((lease.id, lease.granted_ttl, lease.keys));
        }
        leases.sort();
        let mut users = Vec::new();
        for name in
            client.auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users
        {
            let request = pb::AuthUserGetRequest { name: name.clone() };
            users.push((name, client.auth.user_get(request).await.unwrap().into_inner().roles));
        }
        let mut roles = Vec::new();
        for role in
            client.auth.role_list(pb::AuthRoleListRequest {}).await.unwrap().into_inner().roles
        {
            let request = pb::AuthRoleGetRequest { role: role.clone() };
            roles.push((role, client.auth.role_get(request).await.unwrap().into_inner().perm));
        }
        let status = client.auth.auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        let alarms = client.maintenance.alarm(pb::AlarmRequest::default()).await.unwrap();
        let (auth_revision, alarms) = (status.auth_revision, alarms.into_inner().alarms);
        Self { revision, hashes, leases, users, roles, auth_revision, alarms }
    }
}

async fn revision(client: &mut Client) -> i64 {
    let request = pb::RangeRequest { key: b"none".to_vec(), ..Default::default() };
    client.kv.range(request).await.unwrap().into_inner().header.unwrap().revision
}

async fn get(client: &mut Client, key: &str) -> Option<Vec<u8>> {
    let request = pb::RangeRequest { key: key.into(), ..Default::default() };
    let answer = client.kv.range(request).await.unwrap().into_inner();
    answer.kvs.first().map(|kv| kv.parse().unwrap().value.to_vec())
}

/// Watches all keys from an old revision on. Returns the revisions and keys up to `last`, or the
/// compacted revision if the start was compacted.
async fn watched(client: &mut Client, from: i64, last: i64) -> Result<Vec<(i64, Vec<u8>)>, i64> {
    let create = pb::WatchCreateRequest {
        key: vec![0],
        range_end: vec![0],
        start_revision: from,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // The request stream must stay open.
    let requests = tokio_stream::StreamExt::chain(
        tokio_stream::iter([request]),
        tokio_stream::pending::<pb::WatchRequest>(),
    );
    let mut answers = client.watch.watch(requests).await.unwrap().into_inner();
    let mut seen = Vec::new();
    while seen.last().is_none_or(|(revision, _)| *revision < last) {
        let answer = answers.message().await.unwrap().expect("the stream continues");
        if answer.canceled {
            return Err(answer.compact_revision);
        }
        for event in answer.events {
            let kv = event.kv.unwrap().parse().unwrap();
            seen.push((kv.mod_revision, kv.key.to_vec()));
        }
    }
    Ok(seen)
}

/// Returns the path of `etcdutl`. `None` if it or etcd was not built, unless they are required.
fn etcdutl() -> Option<PathBuf> {
    go_program("etcdutl").filter(|_| has_etcd())
}
