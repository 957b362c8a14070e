//! One row for each RPC, in the order of [`proto::METHODS`].

use super::Access::{self, Fields, Open, Root, RootRole, User};
use super::Content::{self, Data, NoData};
use super::DeviceAccess::{self, ReadOnly, ReadWrite, StatusOnly};
use super::Lifetime::{self, Endless, Finite, Queued};
use super::Ready::{self, CaughtUp, Replayed, Started};
use super::Role::{self, AnyRole, Voter};
use super::Rpc;

#[rustfmt::skip]
pub static RPCS: [Rpc; proto::METHODS.len()] = [
    //  path                                          access    device            ready     role     content lifetime routes
    // A learner answers a range only if it is serializable.
    rpc("/etcdserverpb.KV/Range",                     Fields,   Some(ReadOnly),   Replayed, AnyRole, Data,   Finite,  &["kv/range"]),
    rpc("/etcdserverpb.KV/RangeStream",               Fields,   Some(ReadOnly),   Replayed, Voter,   Data,   Finite,  &[]),
    rpc("/etcdserverpb.KV/Put",                       Fields,   Some(ReadWrite),  Replayed, Voter,   Data,   Finite,  &["kv/put"]),
    rpc("/etcdserverpb.KV/DeleteRange",               Fields,   Some(ReadWrite),  Replayed, Voter,   Data,   Finite,  &["kv/deleterange"]),
    rpc("/etcdserverpb.KV/Txn",                       Fields,   Some(ReadOnly),   Replayed, Voter,   Data,   Finite,  &["kv/txn"]),
    rpc("/etcdserverpb.KV/Compact",                   RootRole, Some(ReadWrite),  CaughtUp, Voter,   Data,   Finite,  &["kv/compaction"]),
    rpc("/etcdserverpb.Watch/Watch",                  Fields,   Some(ReadOnly),   CaughtUp, Voter,   Data,   Endless, &["watch"]),
    rpc("/etcdserverpb.Lease/LeaseGrant",             Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Finite,  &["lease/grant"]),
    rpc("/etcdserverpb.Lease/LeaseRevoke",            Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Finite,  &["lease/revoke", "kv/lease/revoke"]),
    rpc("/etcdserverpb.Lease/LeaseKeepAlive",         Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Endless, &["lease/keepalive"]),
    rpc("/etcdserverpb.Lease/LeaseTimeToLive",        Fields,   Some(ReadOnly),   CaughtUp, Voter,   Data,   Finite,  &["lease/timetolive", "kv/lease/timetolive"]),
    rpc("/etcdserverpb.Lease/LeaseLeases",            Fields,   Some(ReadOnly),   CaughtUp, Voter,   Data,   Finite,  &["lease/leases", "kv/lease/leases"]),
    rpc("/etcdserverpb.Cluster/MemberAdd",            Root,     None,             CaughtUp, Voter,   NoData, Finite,  &["cluster/member/add"]),
    rpc("/etcdserverpb.Cluster/MemberRemove",         Root,     None,             CaughtUp, Voter,   NoData, Finite,  &["cluster/member/remove"]),
    rpc("/etcdserverpb.Cluster/MemberUpdate",         Root,     None,             CaughtUp, Voter,   NoData, Finite,  &["cluster/member/update"]),
    rpc("/etcdserverpb.Cluster/MemberList",           User,     Some(StatusOnly), Replayed, Voter,   NoData, Finite,  &["cluster/member/list"]),
    rpc("/etcdserverpb.Cluster/MemberPromote",        Root,     None,             CaughtUp, Voter,   NoData, Finite,  &["cluster/member/promote"]),
    // Raising or disarming an alarm requires root, which no device is.
    rpc("/etcdserverpb.Maintenance/Alarm",            Fields,   Some(StatusOnly), CaughtUp, Voter,   NoData, Finite,  &["maintenance/alarm"]),
    rpc("/etcdserverpb.Maintenance/Status",           User,     Some(StatusOnly), Started,  AnyRole, NoData, Finite,  &["maintenance/status"]),
    rpc("/etcdserverpb.Maintenance/Defragment",       Root,     None,             Replayed, Voter,   NoData, Finite,  &["maintenance/defragment"]),
    rpc("/etcdserverpb.Maintenance/Hash",             Root,     None,             Replayed, Voter,   NoData, Finite,  &["maintenance/hash"]),
    rpc("/etcdserverpb.Maintenance/HashKV",           Root,     None,             Replayed, Voter,   NoData, Finite,  &["maintenance/hashkv"]),
    rpc("/etcdserverpb.Maintenance/Snapshot",         Root,     None,             Replayed, AnyRole, Data,   Finite,  &["maintenance/snapshot"]),
    rpc("/etcdserverpb.Maintenance/MoveLeader",       Root,     None,             CaughtUp, Voter,   NoData, Finite,  &["maintenance/transfer-leadership"]),
    rpc("/etcdserverpb.Maintenance/Downgrade",        Root,     None,             CaughtUp, Voter,   NoData, Finite,  &["maintenance/downgrade"]),
    rpc("/etcdserverpb.Auth/AuthEnable",              Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/enable"]),
    rpc("/etcdserverpb.Auth/AuthDisable",             Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/disable"]),
    rpc("/etcdserverpb.Auth/AuthStatus",              Fields,   Some(StatusOnly), CaughtUp, Voter,   NoData, Finite,  &["auth/status"]),
    rpc("/etcdserverpb.Auth/Authenticate",            Open,     Some(StatusOnly), CaughtUp, Voter,   NoData, Finite,  &["auth/authenticate"]),
    rpc("/etcdserverpb.Auth/UserAdd",                 Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/add"]),
    rpc("/etcdserverpb.Auth/UserGet",                 Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/get"]),
    rpc("/etcdserverpb.Auth/UserList",                Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/list"]),
    rpc("/etcdserverpb.Auth/UserDelete",              Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/delete"]),
    rpc("/etcdserverpb.Auth/UserChangePassword",      Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/changepw"]),
    rpc("/etcdserverpb.Auth/UserGrantRole",           Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/grant"]),
    rpc("/etcdserverpb.Auth/UserRevokeRole",          Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/user/revoke"]),
    rpc("/etcdserverpb.Auth/RoleAdd",                 Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/role/add"]),
    rpc("/etcdserverpb.Auth/RoleGet",                 Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/role/get"]),
    rpc("/etcdserverpb.Auth/RoleList",                Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/role/list"]),
    rpc("/etcdserverpb.Auth/RoleDelete",              Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/role/delete"]),
    rpc("/etcdserverpb.Auth/RoleGrantPermission",     Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/role/grant"]),
    rpc("/etcdserverpb.Auth/RoleRevokePermission",    Fields,   None,             CaughtUp, Voter,   NoData, Finite,  &["auth/role/revoke"]),
    // Locks and elections call KV and LeaseGrant without passing this table again, so these check their `Fields`.
    rpc("/v3lockpb.Lock/Lock",                        Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Queued,  &["lock/lock"]),
    rpc("/v3lockpb.Lock/Unlock",                      Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Finite,  &["lock/unlock"]),
    rpc("/v3electionpb.Election/Campaign",            Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Queued,  &["election/campaign"]),
    rpc("/v3electionpb.Election/Proclaim",            Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Finite,  &["election/proclaim"]),
    rpc("/v3electionpb.Election/Leader",              Fields,   Some(ReadOnly),   CaughtUp, Voter,   Data,   Finite,  &["election/leader"]),
    rpc("/v3electionpb.Election/Observe",             Fields,   Some(ReadOnly),   CaughtUp, Voter,   Data,   Endless, &["election/observe"]),
    rpc("/v3electionpb.Election/Resign",              Fields,   Some(ReadWrite),  CaughtUp, Voter,   Data,   Finite,  &["election/resign"]),
    rpc("/grpc.health.v1.Health/Check",               Open,     Some(StatusOnly), Started,  Voter,   NoData, Finite,  &[]),
    rpc("/grpc.health.v1.Health/List",                Open,     Some(StatusOnly), CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/grpc.health.v1.Health/Watch",               Open,     Some(StatusOnly), Started,  Voter,   NoData, Endless, &[]),
    rpc("/kvdpb.Usage/Prefixes",                      Fields,   Some(ReadOnly),   Replayed, AnyRole, Data,   Finite,  &[]),
    rpc("/kvdpb.History/Changes",                     Fields,   Some(ReadOnly),   Replayed, Voter,   Data,   Finite,  &["history/changes"]),
    rpc("/kvdpb.History/Range",                       Fields,   Some(ReadOnly),   Replayed, Voter,   Data,   Finite,  &["history/range"]),
    rpc("/kvdpb.History/Diff",                        Fields,   Some(ReadOnly),   Replayed, Voter,   Data,   Finite,  &["history/diff"]),
    rpc("/kvdpb.History/Purge",                       Root,     None,             CaughtUp, Voter,   Data,   Finite,  &["history/purge"]),
    rpc("/kvdpb.JoinTokens/Create",                   Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.JoinTokens/List",                     Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.JoinTokens/Revoke",                   Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.Backups/List",                        Root,     None,             Replayed, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.Backups/Create",                      Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.Backups/Forget",                      Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.Certificates/Issue",                  Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.Certificates/List",                   Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
    rpc("/kvdpb.Certificates/Revoke",                 Root,     None,             CaughtUp, Voter,   NoData, Finite,  &[]),
];

const _: () = {
    let mut at = 0;
    while at < RPCS.len() {
        let is_in_place = RPCS[at].path.eq_ignore_ascii_case(proto::METHODS[at].path);
        assert!(is_in_place, "the rows are in the order of the .proto files");
        at += 1;
    }
};

#[expect(clippy::too_many_arguments, reason = "one for each column")]
const fn rpc(
    path: &'static str,
    access: Access,
    device: Option<DeviceAccess>,
    ready: Ready,
    role: Role,
    content: Content,
    lifetime: Lifetime,
    routes: &'static [&'static str],
) -> Rpc {
    Rpc { path, access, device, ready, role, content, lifetime, routes }
}
