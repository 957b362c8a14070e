//! Sends the requests of the matrix through the JSON gateway, which must apply the same permissions
//! as gRPC.

use std::sync::LazyLock;

use harness::http::HttpRequest;
use prost_reflect::{DescriptorPool, DynamicMessage};

use super::raw::{REASONS, Verdict};

static MESSAGES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).unwrap());

/// Path of each method in the gateway.
const PATHS: &[(&str, &str)] = &[
    ("/etcdserverpb.KV/Range", "kv/range"),
    ("/etcdserverpb.KV/Put", "kv/put"),
    ("/etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("/etcdserverpb.KV/Txn", "kv/txn"),
    ("/etcdserverpb.KV/Compact", "kv/compaction"),
    ("/etcdserverpb.Watch/Watch", "watch"),
    ("/etcdserverpb.Lease/LeaseGrant", "lease/grant"),
    ("/etcdserverpb.Lease/LeaseRevoke", "lease/revoke"),
    ("/etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive"),
    ("/etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive"),
    ("/etcdserverpb.Lease/LeaseLeases", "lease/leases"),
    ("/etcdserverpb.Cluster/MemberAdd", "cluster/member/add"),
    ("/etcdserverpb.Cluster/MemberRemove", "cluster/member/remove"),
    ("/etcdserverpb.Cluster/MemberUpdate", "cluster/member/update"),
    ("/etcdserverpb.Cluster/MemberList", "cluster/member/list"),
    ("/etcdserverpb.Cluster/MemberPromote", "cluster/member/promote"),
    ("/etcdserverpb.Maintenance/Alarm", "maintenance/alarm"),
    ("/etcdserverpb.Maintenance/Status", "maintenance/status"),
    ("/etcdserverpb.Maintenance/Defragment", "maintenance/defragment"),
    ("/etcdserverpb.Maintenance/Hash", "maintenance/hash"),
    ("/etcdserverpb.Maintenance/HashKV", "maintenance/hashkv"),
    ("/etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot"),
    ("/etcdserverpb.Maintenance/MoveLeader", "maintenance/transfer-leadership"),
    ("/etcdserverpb.Maintenance/Downgrade", "maintenance/downgrade"),
    ("/etcdserverpb.Auth/AuthEnable", "auth/enable"),
    ("/etcdserverpb.Auth/AuthStatus", "auth/status"),
    ("/etcdserverpb.Auth/Authenticate", "auth/authenticate"),
    ("/etcdserverpb.Auth/UserAdd", "auth/user/add"),
    ("/etcdserverpb.Auth/UserGet", "auth/user/get"),
    ("/etcdserverpb.Auth/UserList", "auth/user/list"),
    ("/etcdserverpb.Auth/UserDelete", "auth/user/delete"),
    ("/etcdserverpb.Auth/UserChangePassword", "auth/user/changepw"),
    ("/etcdserverpb.Auth/UserGrantRole", "auth/user/grant"),
    ("/etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke"),
    ("/etcdserverpb.Auth/RoleAdd", "auth/role/add"),
    ("/etcdserverpb.Auth/RoleGet", "auth/role/get"),
    ("/etcdserverpb.Auth/RoleList", "auth/role/list"),
    ("/etcdserverpb.Auth/RoleDelete", "auth/role/delete"),
    ("/etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant"),
    ("/etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke"),
    ("/v3lockpb.Lock/Lock", "lock/lock"),
    ("/v3lockpb.Lock/Unlock", "lock/unlock"),
    ("/v3electionpb.Election/Campaign", "election/campaign"),
    ("/v3electionpb.Election/Proclaim", "election/proclaim"),
    ("/v3electionpb.Election/Leader", "election/leader"),
    ("/v3electionpb.Election/Resign", "election/resign"),
    ("/kvdpb.History/Changes", "history/changes"),
    ("/kvdpb.History/Range", "history/range"),
    ("/kvdpb.History/Diff", "history/diff"),
    ("/kvdpb.History/Purge", "history/purge"),
];

/// Returns the path of a method. `None` if the gateway does not have the method, or if the method
/// only waits.
pub(super) fn path(method: &str) -> Option<&'static str> {
    PATHS.iter().find(|(known, _)| *known == method).map(|(_, path)| *path)
}

/// Sends a request, like [`super::raw::send`].
pub(super) fn send(endpoint: &str, token: Option<&str>, method: &str, body: &[u8]) -> Verdict {
    let path = format!("/v3/{}", path(method).unwrap());
    let (service, name) = method[1..].split_once('/').unwrap();
    let service = MESSAGES.get_service_by_name(service).unwrap();
    let input = service.methods().find(|known| known.name() == name).unwrap().input();
    let body = serde_json::to_string(&DynamicMessage::decode(input, body).unwrap()).unwrap();
    let token: Vec<_> = token.map(|token| ("Authorization", token)).into_iter().collect();
    let mut answer = HttpRequest { headers: &token, ..HttpRequest::post(endpoint, &path, &body) }
        .send()
        .unwrap();
    // The first line has the error, for streams as well.
    let line = answer.line().unwrap();
    match REASONS.iter().find(|reason| line.contains(&format!("{reason}\""))) {
        Some(reason) => Verdict::Refused((*reason).to_owned()),
        None if answer.status == 501 || answer.status == 404 && !line.starts_with('{') => {
            Verdict::NoSuchMethod
        }
        None => Verdict::Permitted,
    }
}
