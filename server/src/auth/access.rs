//! Access rule of each RPC while authentication is enabled. The build fails if one is missing.

/// Clients that may call an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// All clients.
    Open,
    /// Authenticated users.
    User,
    /// Users with the role `root`.
    Root,
    /// The method checks permissions itself: they depend on its fields (see `store::mvcc::Need`) or
    /// on the user that it is about, or other methods call it as well.
    Fields,
}

use Access::{Fields, Open, Root, User};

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

const _: () = {
    let mut at = 0;
    while at < proto::METHODS.len() {
        assert!(is_listed(proto::METHODS[at].path), "each RPC has a line in the table of access");
        at += 1;
    }
};

impl Access {
    /// Returns the access rule of the method at this path. `None`: all calls are refused.
    pub fn of(path: &str) -> Option<Self> {
        TABLE.iter().find(|(listed, _)| *listed == path).map(|(_, access)| *access)
    }
}

const fn is_listed(path: &str) -> bool {
    let mut at = 0;
    while at < TABLE.len() {
        if same(TABLE[at].0.as_bytes(), path.as_bytes()) {
            return true;
        }
        at += 1;
    }
    false
}

/// `==`, which cannot be used in a constant.
const fn same(one: &[u8], other: &[u8]) -> bool {
    let mut at = 0;
    while at < one.len() && at < other.len() && one[at] == other[at] {
        at += 1;
    }
    at == one.len() && at == other.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_permission_table_lists_every_rpc_once() {
        for method in proto::METHODS {
            assert_eq!(
                TABLE.iter().filter(|(listed, _)| *listed == method.path).count(),
                1,
                "{}",
                method.path
            );
        }
        for (listed, _) in TABLE.iter().filter(|(listed, _)| !listed.starts_with("/grpc.health")) {
            assert!(
                proto::METHODS.iter().any(|method| method.path == *listed),
                "{listed} is not an RPC"
            );
        }
        assert_eq!(Access::of("/etcdserverpb.KV/Ranges"), None);
    }
}
