//! Changes one key that a person has looked at: for `edit`, `kube edit`, `kube delete` and the console.

use base::text::printable;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use serde::de::IgnoredAny;

use super::plan::unchanged_since;
use crate::failure::{Exit, Failure, Kind};
use crate::session::{CallKind, Session};

/// Sets the value of a key and keeps its lease, or deletes the key if there is no value. Returns the new revision.
///
/// `seen` is the revision of the version that the user has seen, or 0 if there was none. If the key has another one
/// by now, this fails with [`Kind::Conflict`].
pub(crate) async fn write_if_unchanged(
    session: &mut Session,
    key: &[u8],
    seen: i64,
    value: Option<Vec<u8>>,
) -> Result<i64, Failure> {
    let write = match value {
        Some(value) => Request::RequestPut(PutRequest {
            key: key.to_vec(),
            value,
            ignore_lease: seen > 0,
            ..Default::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.to_vec(),
            ..Default::default()
        }),
    };
    let count = RangeRequest { key: key.to_vec(), count_only: true, ..Default::default() };
    let txn = TxnRequest {
        compare: vec![unchanged_since(key, seen)],
        success: vec![RequestOp { request: Some(write) }],
        failure: vec![RequestOp { request: Some(Request::RequestRange(count)) }],
    };
    let call = session.call(CallKind::Write, |to| {
        let txn = txn.clone();
        async move { to.kv().txn(txn).await }
    });
    let done = call.await?;
    if done.succeeded {
        return Ok(done.header.unwrap_or_default().revision);
    }

    let what = match done.responses.first().and_then(|it| it.response.as_ref()) {
        Some(Response::ResponseRange(range)) if range.count == 0 => {
            "was deleted or has expired since you opened it"
        }
        _ if seen == 0 => "exists already",
        _ => "has changed since you opened it",
    };
    let message = format!("the key {} {what}, so nothing was written", printable(key));
    Err(Failure::new(Exit::Error, message).of_kind(Kind::Conflict))
}

/// True for a valid object or array. A bare `5` or `true` is more likely plain text.
pub(crate) fn is_json(value: &[u8]) -> bool {
    matches!(value.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(value).is_ok()
}

/// Fails with [`Kind::InvalidJson`] if `new` would replace valid JSON with invalid.
pub(crate) fn check_json(old: &[u8], new: &[u8]) -> Result<(), Failure> {
    match serde_json::from_slice::<IgnoredAny>(new) {
        Err(error) if is_json(old) => {
            let message = format!("the stored value is valid JSON, but yours is not: {error}");
            Err(Failure::new(Exit::Error, message).of_kind(Kind::InvalidJson))
        }
        _ => Ok(()),
    }
}
