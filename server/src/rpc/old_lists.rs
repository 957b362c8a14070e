//! Proves that the table equals the eight lists that it replaces.

use super::Access::{Fields, Open, Root, User};
use super::DeviceAccess::{ReadOnly, ReadWrite, StatusOnly};
use super::*;

const COMPACT: &str = "/etcdserverpb.KV/Compact";
const QUEUE_PATHS: [&str; 2] = ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"];

const STATUS_PATHS: [&str; 3] = [
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
];

const LOCAL_PATHS: [&str; 15] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Cluster/MemberList",
    "/kvdpb.Backups/List",
    "/kvdpb.History/Changes",
    "/kvdpb.History/Range",
    "/kvdpb.History/Diff",
    "/kvdpb.Usage/Prefixes",
];

const LEARNER_PATHS: [&str; 4] = [
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.KV/Range",
    "/kvdpb.Usage/Prefixes",
];

const DATA_PATHS: [&str; 8] = [
    "/etcdserverpb.KV/",
    "/etcdserverpb.Watch/",
    "/etcdserverpb.Lease/",
    "/etcdserverpb.Maintenance/Snapshot",
    "/v3lockpb.Lock/",
    "/v3electionpb.Election/",
    "/kvdpb.Usage/",
    "/kvdpb.History/",
];

const TABLE: &[(&str, Access)] = &[
    ("/etcdserverpb.KV/Range", Fields),
    ("/etcdserverpb.KV/RangeStream", Fields),
    ("/etcdserverpb.KV/Put", Fields),
    ("/etcdserverpb.KV/DeleteRange", Fields),
    ("/etcdserverpb.KV/Txn", Fields),
    ("/etcdserverpb.KV/Compact", Root),
    ("/etcdserverpb.Watch/Watch", Fields),
    ("/etcdserverpb.Lease/LeaseGrant", Fields),
    ("/etcdserverpb.Lease/LeaseRevoke", Fields),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Fields),
    ("/etcdserverpb.Lease/LeaseTimeToLive", Fields),
    ("/etcdserverpb.Lease/LeaseLeases", Fields),
    ("/etcdserverpb.Cluster/MemberAdd", Root),
    ("/etcdserverpb.Cluster/MemberRemove", Root),
    ("/etcdserverpb.Cluster/MemberUpdate", Root),
    ("/etcdserverpb.Cluster/MemberList", User),
    ("/etcdserverpb.Cluster/MemberPromote", Root),
    // Raising or disarming an alarm requires root.
    ("/etcdserverpb.Maintenance/Alarm", Fields),
    ("/etcdserverpb.Maintenance/Status", User),
    ("/etcdserverpb.Maintenance/Defragment", Root),
    ("/etcdserverpb.Maintenance/Hash", Root),
    ("/etcdserverpb.Maintenance/HashKV", Root),
    ("/etcdserverpb.Maintenance/Snapshot", Root),
    ("/etcdserverpb.Maintenance/MoveLeader", Root),
    ("/etcdserverpb.Maintenance/Downgrade", Root),
    ("/etcdserverpb.Auth/Authenticate", Open),
    ("/etcdserverpb.Auth/AuthStatus", Fields),
    ("/etcdserverpb.Auth/AuthEnable", Fields),
    ("/etcdserverpb.Auth/AuthDisable", Fields),
    ("/etcdserverpb.Auth/UserAdd", Fields),
    ("/etcdserverpb.Auth/UserGet", Fields),
    ("/etcdserverpb.Auth/UserList", Fields),
    ("/etcdserverpb.Auth/UserDelete", Fields),
    ("/etcdserverpb.Auth/UserChangePassword", Fields),
    ("/etcdserverpb.Auth/UserGrantRole", Fields),
    ("/etcdserverpb.Auth/UserRevokeRole", Fields),
    ("/etcdserverpb.Auth/RoleAdd", Fields),
    ("/etcdserverpb.Auth/RoleGet", Fields),
    ("/etcdserverpb.Auth/RoleList", Fields),
    ("/etcdserverpb.Auth/RoleDelete", Fields),
    ("/etcdserverpb.Auth/RoleGrantPermission", Fields),
    ("/etcdserverpb.Auth/RoleRevokePermission", Fields),
    // Locks and elections call KV and LeaseGrant, and watch keys that they have read. These calls
    // are not checked against this table again, so the methods must be `Fields` above and check
    // permissions themselves.
    ("/v3lockpb.Lock/Lock", Fields),
    ("/v3lockpb.Lock/Unlock", Fields),
    ("/v3electionpb.Election/Campaign", Fields),
    ("/v3electionpb.Election/Proclaim", Fields),
    ("/v3electionpb.Election/Leader", Fields),
    ("/v3electionpb.Election/Observe", Fields),
    ("/v3electionpb.Election/Resign", Fields),
    // These four need the same permissions as a range of these keys.
    ("/kvdpb.Usage/Prefixes", Fields),
    ("/kvdpb.History/Changes", Fields),
    ("/kvdpb.History/Range", Fields),
    ("/kvdpb.History/Diff", Fields),
    ("/kvdpb.History/Purge", Root),
    ("/kvdpb.Backups/List", Root),
    ("/kvdpb.Backups/Create", Root),
    ("/kvdpb.Backups/Forget", Root),
    ("/kvdpb.Certificates/Issue", Root),
    ("/kvdpb.Certificates/List", Root),
    ("/kvdpb.Certificates/Revoke", Root),
    ("/kvdpb.JoinTokens/Create", Root),
    ("/kvdpb.JoinTokens/List", Root),
    ("/kvdpb.JoinTokens/Revoke", Root),
    ("/grpc.health.v1.Health/Check", Open),
    ("/grpc.health.v1.Health/List", Open),
    ("/grpc.health.v1.Health/Watch", Open),
];

const PATHS: &[(&str, DeviceAccess)] = &[
    ("/status", StatusOnly),
    ("/metrics", StatusOnly),
    ("/version", StatusOnly),
    ("/health", StatusOnly),
    ("/livez", StatusOnly),
    ("/livez/", StatusOnly),
    ("/readyz", StatusOnly),
    ("/readyz/", StatusOnly),
    // The path of the RPC is checked when the gateway calls it.
    ("/v3/", StatusOnly),
    ("/grpc.health.v1.Health/", StatusOnly),
    ("/etcdserverpb.Maintenance/Status", StatusOnly),
    // Raising or disarming an alarm requires root, which no device is.
    ("/etcdserverpb.Maintenance/Alarm", StatusOnly),
    ("/etcdserverpb.Cluster/MemberList", StatusOnly),
    ("/etcdserverpb.Auth/AuthStatus", StatusOnly),
    ("/etcdserverpb.Auth/Authenticate", StatusOnly),
    ("/etcdserverpb.KV/Range", ReadOnly),
    ("/etcdserverpb.KV/RangeStream", ReadOnly),
    ("/etcdserverpb.KV/Txn", ReadOnly),
    ("/etcdserverpb.Watch/Watch", ReadOnly),
    ("/etcdserverpb.Lease/LeaseTimeToLive", ReadOnly),
    ("/etcdserverpb.Lease/LeaseLeases", ReadOnly),
    ("/v3electionpb.Election/Leader", ReadOnly),
    ("/v3electionpb.Election/Observe", ReadOnly),
    ("/kvdpb.Usage/Prefixes", ReadOnly),
    ("/kvdpb.History/Changes", ReadOnly),
    ("/kvdpb.History/Range", ReadOnly),
    ("/kvdpb.History/Diff", ReadOnly),
    ("/etcdserverpb.KV/Put", ReadWrite),
    ("/etcdserverpb.KV/DeleteRange", ReadWrite),
    (COMPACT, ReadWrite),
    ("/etcdserverpb.Lease/LeaseGrant", ReadWrite),
    ("/etcdserverpb.Lease/LeaseRevoke", ReadWrite),
    ("/etcdserverpb.Lease/LeaseKeepAlive", ReadWrite),
    ("/v3lockpb.Lock/Lock", ReadWrite),
    ("/v3lockpb.Lock/Unlock", ReadWrite),
    ("/v3electionpb.Election/Campaign", ReadWrite),
    ("/v3electionpb.Election/Proclaim", ReadWrite),
    ("/v3electionpb.Election/Resign", ReadWrite),
];

const ROUTES: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/resign", "/v3electionpb.Election/Resign"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("history/changes", "/kvdpb.History/Changes"),
    ("history/range", "/kvdpb.History/Range"),
    ("history/diff", "/kvdpb.History/Diff"),
    ("history/purge", "/kvdpb.History/Purge"),
];

#[test]
fn the_table_equals_the_lists() {
    for rpc in &RPCS {
        let path = rpc.path;
        let access = match TABLE.iter().find(|it| it.0 == path).unwrap().1 {
            Fields if path.starts_with("/etcdserverpb.KV/") => Access::Keys,
            Root if path == COMPACT => Access::RootRole,
            other => other,
        };
        assert_eq!(rpc.access, access, "{path}");
        let covers = |it: &str| it == path || it.ends_with('/') && path.starts_with(it);
        assert_eq!(
            rpc.device,
            PATHS.iter().filter(|it| covers(it.0)).map(|it| it.1).min(),
            "{path}"
        );
        assert_eq!(rpc.ready == Ready::Started, STATUS_PATHS.contains(&path), "{path}");
        assert_eq!(rpc.ready == Ready::Replayed, LOCAL_PATHS.contains(&path), "{path}");
        assert_eq!(rpc.role == Role::AnyRole, LEARNER_PATHS.contains(&path), "{path}");
        assert_eq!(rpc.content == Content::Data, DATA_PATHS.iter().any(|it| path.starts_with(it)));
        assert_eq!(rpc.lifetime == Lifetime::Queued, QUEUE_PATHS.contains(&path), "{path}");
        let routes: Vec<_> = ROUTES.iter().filter(|it| it.1 == path).map(|it| it.0).collect();
        assert_eq!(rpc.routes, routes, "{path}");
    }
    assert_eq!(RPCS.iter().map(|rpc| rpc.routes.len()).sum::<usize>(), ROUTES.len());
}
