//! Requests in etcd's log, and the commands of kvd that do the same.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, CompactionRequest, DeleteRangeRequest,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use proto::internal::command::Op;
use proto::internal::{Caller, Command, NewPassword, NewUser};
use store::mvcc::Auth;

use crate::database::Version;
use crate::log::Entry;
use crate::{Error, v2};

/// The cost with which etcd hashes passwords by default.
const BCRYPT_COST: u32 = 10;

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
    user_add: Option<UserAdd>,
    #[prost(message, optional, tag = "1101")]
    user_delete: Option<AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    user_change_password: Option<PasswordChange>,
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

/// Like the request of the API, but with a password that need not be UTF-8.
#[derive(Clone, PartialEq, Message)]
struct UserAdd {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    password: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    options: Option<UserAddOptions>,
    #[prost(bytes = "vec", tag = "4")]
    hashed_password: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PasswordChange {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    password: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    hashed_password: Vec<u8>,
}

/// One field of [`InternalRaftRequest`], which is much quicker to decode.
#[derive(Clone, PartialEq, Message)]
struct AlarmOnly {
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
}

pub(crate) fn alarm_of(entry: &Entry) -> Option<AlarmRequest> {
    AlarmOnly::decode(entry.data.clone()).ok()?.alarm
}

/// Returns the command of an entry, or `None` if the entry changes no stored data. `auth` has the
/// users before it.
pub(crate) fn command_of(
    entry: &Entry,
    version: Version,
    auth: &Auth,
) -> Result<Option<Command>, Error> {
    if !entry.is_request() || v2::Request::of(entry).is_some() {
        return Ok(None);
    }
    let request = InternalRaftRequest::decode(entry.data.clone()).map_err(|error| {
        Error::Unusable(format!(
            "cannot apply entry {} of etcd's log ({error}); start that etcd once more, write any \
             key, and stop it with SIGTERM",
            entry.index
        ))
    })?;
    let header = request.header.clone().unwrap_or_default();
    let caller = Some(Caller { user: header.user, auth_revision: header.auth_revision });
    let op = operation(request, version, auth);
    Ok(op.map(|op| Command { op: Some(op), caller, ..Command::default() }))
}

fn operation(request: InternalRaftRequest, version: Version, auth: &Auth) -> Option<Op> {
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
    // Hashing is slow, and a script may have tried to add the same user a thousand times.
    if let Some(user) = request.user_add.filter(|user| auth.user(&user.name).is_none()) {
        let no_password = user.options.is_some_and(|options| options.no_password);
        let password_hash = match no_password {
            true => Vec::new(),
            false => hash(&user.password, &user.hashed_password, version)?,
        };
        return Some(Op::UserAdd(NewUser { name: user.name, password_hash, no_password }));
    }
    if let Some(user) = request.user_change_password {
        let password_hash = hash(&user.password, &user.hashed_password, version)?;
        return Some(Op::UserChangePassword(NewPassword { name: user.name, password_hash }));
    }
    op
}

/// Returns a hash that etcd would store, or `None` if it refuses the request. From 3.5 on, the log has
/// the hash in base64. Before, it has the password itself, even an empty one.
fn hash(password: &[u8], hashed: &[u8], version: Version) -> Option<Vec<u8>> {
    let is_plain_text = hashed.is_empty() && (!password.is_empty() || version < (3, 5));
    if !is_plain_text {
        return STANDARD.decode(hashed).ok();
    }
    let hash = bcrypt::hash_with_result(password, BCRYPT_COST).expect("the cost is valid");
    Some(hash.format_for_version(bcrypt::Version::TwoA).into_bytes())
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
