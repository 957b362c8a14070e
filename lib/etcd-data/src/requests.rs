//! Requests in etcd's log, and the commands of kvd that do the same.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use proto::internal::command::Op;
use proto::internal::{Caller, Command, NewPassword, NewUser};

use crate::Error;
use crate::log::Entry;

/// Data of an entry. Requests that change no stored data are left out: reads, logins, members,
/// versions.
#[derive(Clone, PartialEq, Message)]
struct InternalRaftRequest {
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "7")]
    compaction: Option<CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    lease_checkpoint: Option<LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "1000")]
    auth_enable: Option<AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    auth_disable: Option<AuthDisableRequest>,
    #[prost(message, optional, tag = "1100")]
    user_add: Option<AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    user_delete: Option<AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    user_change_password: Option<AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    user_grant_role: Option<AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    user_revoke_role: Option<AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    role_add: Option<AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    role_delete: Option<AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    role_grant_permission: Option<AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    role_revoke_permission: Option<AuthRoleRevokePermissionRequest>,
}

/// User of a request.
#[derive(Clone, PartialEq, Message)]
struct RequestHeader {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// Request in the format of the API before v3. Members of an etcd before 3.5 use it to publish
/// their attributes and the version of the cluster.
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(string, tag = "3")]
    path: String,
}

fn is_v2_request(data: &[u8]) -> bool {
    V2Request::decode(data).is_ok_and(|request| request.path.starts_with('/'))
}

/// Returns the command of an entry, or `None` if the entry changes no stored data.
pub(crate) fn command_of(entry: &Entry) -> Result<Option<Command>, Error> {
    if entry.kind != 0 || entry.data.is_empty() || is_v2_request(&entry.data) {
        return Ok(None);
    }
    let unusable = |reason: &str| {
        Error::Unusable(format!("cannot apply entry {} of etcd's log: {reason}", entry.index))
    };
    let request = InternalRaftRequest::decode(entry.data.clone())
        .map_err(|_| unusable("it is malformed; use a snapshot instead"))?;
    let header = request.header.clone().unwrap_or_default();
    let caller = Some(Caller { user: header.user, auth_revision: header.auth_revision });
    // In etcd 3.4, each member hashes a password when it applies the entry, so the log has the
    // password itself.
    let no_hash = "it contains a password that only that etcd can hash; start that etcd once \
         more, and stop it with SIGTERM";
    let op = operation(request).map_err(|PlainTextPassword| unusable(no_hash))?;
    Ok(op.map(|op| Command { op: Some(op), caller, ..Command::default() }))
}

/// The entry has a password in plain text, without a hash.
struct PlainTextPassword;

fn operation(request: InternalRaftRequest) -> Result<Option<Op>, PlainTextPassword> {
    let op = None
        .or(request.put.map(Op::Put))
        .or(request.delete_range.map(Op::DeleteRange))
        .or(request.txn.map(Op::Txn))
        .or(request.compaction.map(Op::Compaction))
        .or(request.lease_grant.map(Op::LeaseGrant))
        .or(request.lease_revoke.map(Op::LeaseRevoke))
        .or(request.alarm.map(Op::Alarm))
        .or(request.lease_checkpoint.map(Op::LeaseCheckpoint))
        .or(request.auth_enable.map(Op::AuthEnable))
        .or(request.auth_disable.map(Op::AuthDisable))
        .or(request.user_delete.map(Op::UserDelete))
        .or(request.user_grant_role.map(Op::UserGrantRole))
        .or(request.user_revoke_role.map(Op::UserRevokeRole))
        .or(request.role_add.map(Op::RoleAdd))
        .or(request.role_delete.map(Op::RoleDelete))
        .or(request.role_grant_permission.map(Op::RoleGrantPermission))
        .or(request.role_revoke_permission.map(Op::RoleRevokePermission));
    if let Some(user) = request.user_add {
        let no_password = user.options.is_some_and(|options| options.no_password);
        let password_hash =
            if no_password { Vec::new() } else { hash(&user.password, &user.hashed_password)? };
        let name = user.name;
        return Ok(Some(Op::UserAdd(NewUser { name, password_hash, no_password })));
    }
    if let Some(user) = request.user_change_password {
        let password_hash = hash(&user.password, &user.hashed_password)?;
        return Ok(Some(Op::UserChangePassword(NewPassword { name: user.name, password_hash })));
    }
    Ok(op)
}

/// Returns the hash that etcd would store. It is in base64 in the log.
fn hash(password: &str, hashed: &str) -> Result<Vec<u8>, PlainTextPassword> {
    match (password, hashed) {
        ("", "") => Ok(Vec::new()),
        (_, "") => Err(PlainTextPassword),
        (_, hashed) => STANDARD.decode(hashed).map_err(|_| PlainTextPassword),
    }
}

/// True if etcd refuses the command during a NOSPACE alarm: puts and lease grants, also in a branch
/// of a transaction that is not taken.
pub(crate) fn needs_space(command: &Command) -> bool {
    fn has_put(txn: &TxnRequest) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Operation::RequestPut(_)) => true,
            Some(Operation::RequestTxn(nested)) => has_put(nested),
            _ => false,
        })
    }
    match &command.op {
        Some(Op::Put(_) | Op::LeaseGrant(_)) => true,
        Some(Op::Txn(txn)) => has_put(txn),
        _ => false,
    }
}
