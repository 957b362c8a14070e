//! Descriptions of the commands in the log, without secrets.

use proto::authpb::{Permission, permission};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, alarm_request};
use proto::internal::{Command, Membership, command::Op};
use store::mvcc::prefix_range;

/// Removes password hashes and the random part of tokens, and values unless `values` is true.
pub(super) fn redact(command: &mut Command, values: bool) {
    match &mut command.op {
        Some(Op::UserAdd(user)) => user.password_hash.clear(),
        Some(Op::UserChangePassword(user)) => user.password_hash.clear(),
        Some(Op::IssueToken(token)) => token.letters.clear(),
        Some(Op::Put(put)) if !values => put.value.clear(),
        Some(Op::Txn(txn)) if !values => redact_txn(txn),
        _ => {}
    }
}

fn redact_txn(txn: &mut TxnRequest) {
    for compare in &mut txn.compare {
        if let Some(TargetUnion::Value(value)) = &mut compare.target_union {
            value.clear();
        }
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestPut(put)) => put.value.clear(),
            Some(Request::RequestTxn(txn)) => redact_txn(txn),
            _ => {}
        }
    }
}

/// Returns the name of a command, and what it does, in one line.
pub(super) fn describe_command(command: &Command, values: bool) -> (&'static str, String) {
    let Some(op) = &command.op else { return ("unknown", "written by a newer kvd".to_owned()) };
    match op {
        Op::Put(put) => ("put", describe_put(put, values)),
        Op::DeleteRange(delete) => ("delete", range(&delete.key, &delete.range_end)),
        Op::Txn(txn) => ("txn", describe_txn(txn, values)),
        Op::Compaction(compaction) => ("compaction", format!("at {}", compaction.revision)),
        Op::LeaseGrant(lease) => ("lease-grant", format!("{:016x} {} s", lease.id, lease.ttl)),
        Op::LeaseRevoke(lease) => ("lease-revoke", format!("{:016x}", lease.id)),
        Op::LeaseCheckpoint(request) => {
            let leases = request.checkpoints.iter();
            let leases = leases.map(|it| format!("{:016x} {} s left", it.id, it.remaining_ttl));
            ("lease-checkpoint", leases.collect::<Vec<_>>().join(", "))
        }
        Op::Alarm(alarm) => {
            let action = match alarm.action() {
                alarm_request::AlarmAction::Get => "asked for",
                alarm_request::AlarmAction::Activate => "raised",
                alarm_request::AlarmAction::Deactivate => "ended",
            };
            let name = alarm.alarm().as_str_name();
            ("alarm", format!("{name} {action} for {:x}", alarm.member_id))
        }
        Op::MemberAttributes(it) => {
            let urls = it.client_urls.join(",");
            ("member-attributes", format!("{:x} is {:?} at {urls}", it.id, it.name))
        }
        Op::MemberUpdate(it) => {
            ("member-update", format!("{:x} has peers at {}", it.id, it.peer_urls.join(",")))
        }
        Op::DowngradeInfo(info) => match info.enabled {
            true => ("downgrade", format!("to {}", info.target_version)),
            false => ("downgrade", "cancelled".to_owned()),
        },
        Op::SwapRecord(swap) => ("record", swap.key.clone()),
        op => auth(op),
    }
}

fn auth(op: &Op) -> (&'static str, String) {
    match op {
        Op::AuthEnable(_) => ("auth-enable", String::new()),
        Op::AuthDisable(_) => ("auth-disable", String::new()),
        Op::IssueToken(token) => ("token", format!("for user {:?}", token.user)),
        Op::UserAdd(user) => ("user-add", format!("{:?}", user.name)),
        Op::UserDelete(user) => ("user-delete", format!("{:?}", user.name)),
        Op::UserChangePassword(user) => ("user-passwd", format!("{:?}", user.name)),
        Op::UserGrantRole(it) => ("user-grant-role", format!("{:?} to {:?}", it.role, it.user)),
        Op::UserRevokeRole(it) => ("user-revoke-role", format!("{:?} from {:?}", it.role, it.name)),
        Op::RoleAdd(role) => ("role-add", format!("{:?}", role.name)),
        Op::RoleDelete(role) => ("role-delete", format!("{:?}", role.role)),
        Op::RoleGrantPermission(it) => {
            let granted = it.perm.as_ref().map(permission).unwrap_or_default();
            ("role-grant-permission", format!("{granted} to {:?}", it.name))
        }
        Op::RoleRevokePermission(it) => {
            let revoked = range(&it.key, &it.range_end);
            ("role-revoke-permission", format!("{revoked} from {:?}", it.role))
        }
        _ => ("unknown", "written by a newer kvd".to_owned()),
    }
}

fn permission(granted: &Permission) -> String {
    let kind = match granted.perm_type() {
        permission::Type::Read => "read",
        permission::Type::Write => "write",
        permission::Type::Readwrite => "readwrite",
    };
    format!("{kind} {}", range(&granted.key, &granted.range_end))
}

fn describe_put(put: &PutRequest, values: bool) -> String {
    let key = quoted(&put.key);
    let value = match (put.ignore_value, values) {
        (true, _) => "its value".to_owned(),
        (_, true) => quoted(&put.value),
        (_, false) => format!("{} bytes", put.value.len()),
    };
    let lease = match (put.ignore_lease, put.lease) {
        (true, _) => " its lease".to_owned(),
        (_, 0) => String::new(),
        (_, id) => format!(" lease {id:016x}"),
    };
    format!("{key} = {value}{lease}")
}

fn describe_txn(txn: &TxnRequest, values: bool) -> String {
    let list = |ops: &[RequestOp]| match ops {
        [] => "nothing".to_owned(),
        ops => ops.iter().map(|op| describe_op(op, values)).collect::<Vec<_>>().join(", "),
    };
    let then = list(&txn.success);
    if txn.compare.is_empty() {
        return then;
    }
    let conditions: Vec<String> = txn.compare.iter().map(|it| compare(it, values)).collect();
    format!("if {} then {then} else {}", conditions.join(" and "), list(&txn.failure))
}

fn describe_op(op: &RequestOp, values: bool) -> String {
    match &op.request {
        Some(Request::RequestRange(get)) => format!("get {}", range(&get.key, &get.range_end)),
        Some(Request::RequestPut(put)) => format!("put {}", describe_put(put, values)),
        Some(Request::RequestDeleteRange(delete)) => {
            format!("delete {}", range(&delete.key, &delete.range_end))
        }
        Some(Request::RequestTxn(txn)) => format!("({})", describe_txn(txn, values)),
        None => "nothing".to_owned(),
    }
}

fn compare(compare: &Compare, values: bool) -> String {
    let target = match compare.target() {
        CompareTarget::Version => "version",
        CompareTarget::Create => "create",
        CompareTarget::Mod => "mod",
        CompareTarget::Value => "value",
        CompareTarget::Lease => "lease",
    };
    let result = match compare.result() {
        CompareResult::Equal => "=",
        CompareResult::Greater => ">",
        CompareResult::Less => "<",
        CompareResult::NotEqual => "!=",
    };
    let to = match &compare.target_union {
        None => "0".to_owned(),
        Some(TargetUnion::Value(value)) if values => quoted(value),
        Some(TargetUnion::Value(value)) => format!("{} bytes", value.len()),
        Some(TargetUnion::Lease(id)) => format!("{id:016x}"),
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number),
        ) => number.to_string(),
    };
    format!("{target}({}) {result} {to}", range(&compare.key, &compare.range_end))
}

pub(super) fn membership(membership: &Membership) -> String {
    let is_voter = |id: &u64| membership.configs.iter().any(|set| set.ids.contains(id));
    let members = membership.nodes.iter().map(|node| match is_voter(&node.id) {
        true => format!("{:x} votes", node.id),
        false => format!("{:x} listens", node.id),
    });
    members.collect::<Vec<_>>().join(", ")
}

/// Describes a range of keys.
fn range(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => quoted(key),
        [0] if key == [0] => "all keys".to_owned(),
        [0] => format!("keys from {}", quoted(key)),
        end if prefix_range(key).1 == end => format!("keys with {}", quoted(key)),
        end => format!("keys from {} to before {}", quoted(key), quoted(end)),
    }
}

/// Returns a key or a value as text; bytes that are not UTF-8 are escaped.
pub(super) fn quoted(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}

/// True if a command puts or deletes a key that begins with `prefix`.
pub(super) fn writes_prefix(command: &Command, prefix: &[u8]) -> bool {
    match &command.op {
        Some(Op::Put(put)) => put.key.starts_with(prefix),
        Some(Op::DeleteRange(delete)) => overlaps(&delete.key, &delete.range_end, prefix),
        Some(Op::Txn(txn)) => txn_writes_prefix(txn, prefix),
        _ => false,
    }
}

fn txn_writes_prefix(txn: &TxnRequest, prefix: &[u8]) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestPut(put)) => put.key.starts_with(prefix),
        Some(Request::RequestDeleteRange(delete)) => {
            overlaps(&delete.key, &delete.range_end, prefix)
        }
        Some(Request::RequestTxn(txn)) => txn_writes_prefix(txn, prefix),
        _ => false,
    })
}

fn overlaps(key: &[u8], end: &[u8], prefix: &[u8]) -> bool {
    if end.is_empty() {
        return key.starts_with(prefix);
    }
    let (_, prefix_end) = prefix_range(prefix);
    (prefix_end == [0] || key < &prefix_end[..]) && (end == [0] || end > prefix)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::DeleteRangeRequest;
    use proto::internal::{IssueToken, NewUser};

    use super::*;

    fn put(key: &str, value: &str) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), lease: 7, ..PutRequest::default() }
    }

    fn describe(op: Op, values: bool) -> String {
        let (kind, what) = describe_command(&Command::from(op), values);
        format!("{kind} {what}")
    }

    #[test]
    fn commands_are_described_in_words() {
        assert_eq!(
            describe(Op::Put(put("a\n", "b")), false),
            r#"put "a\n" = 1 bytes lease 0000000000000007"#
        );
        let delete = |key: &[u8], end: &[u8]| {
            let (key, range_end) = (key.to_vec(), end.to_vec());
            describe(Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }), false)
        };
        assert_eq!(delete(b"\xff", b""), r#"delete "\xff""#);
        assert_eq!(delete(b"a/", b"a0"), r#"delete keys with "a/""#);
        assert_eq!(delete(b"a", b"c"), r#"delete keys from "a" to before "c""#);
        assert_eq!(delete(b"\0", b"\0"), "delete all keys");

        let compare = Compare {
            target: CompareTarget::Value.into(),
            key: "k".into(),
            target_union: Some(TargetUnion::Value("old".into())),
            ..Compare::default()
        };
        let op = RequestOp { request: Some(Request::RequestPut(put("k", "new"))) };
        let txn = TxnRequest { compare: vec![compare], success: vec![op], failure: vec![] };
        let expected =
            r#"txn if value("k") = "old" then put "k" = "new" lease 0000000000000007 else nothing"#;
        assert_eq!(describe(Op::Txn(txn), true), expected);
    }

    #[test]
    fn secrets_are_not_shown() {
        let user = NewUser { name: "u".into(), password_hash: "hash".into(), no_password: false };
        let token = IssueToken { user: "u".into(), letters: "letters".into() };
        let nested = RequestOp { request: Some(Request::RequestPut(put("k", "secret"))) };
        let txn = TxnRequest { success: vec![nested], ..TxnRequest::default() };
        let outer = RequestOp { request: Some(Request::RequestTxn(txn)) };
        let txn = TxnRequest { success: vec![outer], ..TxnRequest::default() };
        for op in
            [Op::UserAdd(user), Op::IssueToken(token), Op::Txn(txn), Op::Put(put("k", "secret"))]
        {
            let mut command = Command::from(op.clone());
            redact(&mut command, false);
            let shown = format!("{command:?} {}", describe(op, false));
            for secret in
                ["hash\"", "letters: \"l", "secret", "[104, 97, 115, 104]", "[115, 101, 99"]
            {
                assert!(!shown.contains(secret), "{shown}");
            }
        }
    }

    #[test]
    fn deleted_ranges_match_overlapping_prefixes() {
        let deletes = |key: &str, end: &[u8]| overlaps(key.as_bytes(), end, b"b/");
        assert!(deletes("b/1", b"") && !deletes("b", b"") && !deletes("c", b""));
        assert!(deletes("a", b"c") && deletes("b/5", b"b/6") && deletes("b/", b"\0"));
        assert!(!deletes("a", b"b/") && !deletes("b0", b"c") && !deletes("c", b"\0"));
    }
}
