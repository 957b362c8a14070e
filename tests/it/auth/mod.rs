//! Auth: permissions of all methods (`permission_matrix`), vulnerabilities of etcd (`advisories`), expiry of
//! simple tokens (`tokens`), signed tokens (`jwt`), several members (`cluster`), a forgotten root
//! password (`reset`), limits of certificates (`devices`), and random commands (`random`). With
//! `TARGET=etcd` the tests run against etcd.

mod advisories;
mod cluster;
mod devices;
mod earlier_log;
mod gateway;
mod jwt;
mod permission_matrix;
mod random;
mod raw;
mod requests;
mod reset;
mod tokens;

use harness::{Client, Node, NodeOptions, Target};
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use tonic::Status;

fn start(options: NodeOptions) -> Node {
    Node::start(options).unwrap_or_else(|error| panic!("{error:#}"))
}

fn options() -> NodeOptions {
    NodeOptions::new(Target::from_env().unwrap())
}

async fn add_user(client: &mut Client, name: &str, roles: &[&str]) {
    let (name, password) = (name.to_owned(), name.to_owned());
    let request = pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    client.auth.user_add(request).await.unwrap();
    for role in roles {
        grant_role(client, &name, role).await;
    }
}

async fn grant_role(client: &mut Client, user: &str, role: &str) {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: (*role).into() };
    client.auth.user_grant_role(request).await.unwrap();
}

async fn add_role(client: &mut Client, name: &str, grants: &[(Type, &str, &str)]) {
    client.auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
    for (kind, key, end) in grants {
        let (key, range_end) = (key.as_bytes().to_vec(), end.as_bytes().to_vec());
        let perm = Some(Permission { perm_type: (*kind).into(), key, range_end });
        let request = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
        client.auth.role_grant_permission(request).await.unwrap();
    }
}

/// Creates users that may read `[k, l)` and `p`, write `[k, l)`, do both, or do nothing, and two
/// with the role root. The password of each user is its name. Also puts some keys.
async fn populate(client: &mut Client) {
    add_user(client, "root", &["root"]).await;
    add_role(client, "r", &[(Type::Read, "k", "l"), (Type::Read, "p", "")]).await;
    add_role(client, "w", &[(Type::Write, "k", "l")]).await;
    add_user(client, "reader", &["r"]).await;
    add_user(client, "writer", &["w"]).await;
    add_user(client, "both", &["r", "w"]).await;
    add_user(client, "none", &[]).await;
    add_user(client, "other-root", &["root"]).await;
    for key in ["k1", "k2", "p", "z"] {
        put(client, key, 0).await.unwrap();
    }
}

async fn enable(client: &mut Client) -> Client {
    client.auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    client.log_in("root", "root").await.unwrap()
}

async fn put(client: &mut Client, key: &str, lease: i64) -> Result<(), Status> {
    let put = pb::PutRequest { key: key.into(), value: b"v".into(), lease, ..Default::default() };
    client.kv.put(put).await.map(|_| ())
}

/// Puts keys, each with its lease, in one transaction.
async fn put_all(client: &mut Client, keys: &[(&str, i64)]) {
    let put = |&(key, lease): &(&str, i64)| {
        let put =
            pb::PutRequest { key: key.into(), value: b"v".into(), lease, ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let success = keys.iter().map(put).collect();
    client.kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
}

async fn get(client: &mut Client, key: &str) -> Result<i64, Status> {
    let range = pb::RangeRequest { key: key.into(), ..Default::default() };
    client.kv.range(range).await.map(|answer| answer.get_ref().count)
}
