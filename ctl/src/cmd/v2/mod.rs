//! Commands of etcdctl's v2 API, on the keys of the v3 API.
//!
//! The v2 API has a tree of files and directories, the v3 API a flat key space. A key is taken as
//! it is written (no slash is put before it), and a directory is a common prefix of keys up to a
//! slash. `mkdir /a` creates an empty directory by putting the key `/a/` with an empty value. The
//! lifetime of a directory is the lease of that key: keys that `set`, `mk` and `update` write below
//! it without a lifetime of their own share the lease, and are deleted with it.

pub(crate) mod cluster;
pub(crate) mod dirs;
pub(crate) mod exec_watch;
pub(crate) mod rm;
pub(crate) mod write;

use proto::EncodedKeyValue;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};

use crate::failure::{Failure, Kind};
use crate::format::parse;
use crate::keys::Keys;
use crate::session::{CallKind, Session};

/// Explanation of directories for the help of these commands.
const ABOUT_DIRECTORIES: &str =
    "A directory is a common prefix of keys up to a slash: /app/ is one if the key
/app/name exists. mkdir creates an empty one by putting the key /app/ with an
empty value.";

/// Directories whose leases one transaction reads. etcd allows 128 operations.
const ANCESTORS_MAX: usize = 100;

/// A condition that all of these keys must meet. If there are none, etcd compares with zero values.
fn compare(keys: Keys, result: CompareResult, value: TargetUnion) -> Compare {
    let target = match value {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        result: result.into(),
        target: target.into(),
        key: keys.key,
        range_end: keys.range_end,
        target_union: Some(value),
    }
}

fn are_absent(keys: Keys) -> Compare {
    compare(keys, CompareResult::Equal, TargetUnion::CreateRevision(0))
}

/// Condition that at least one of the keys exists.
fn are_present(keys: Keys) -> Compare {
    compare(keys, CompareResult::Greater, TargetUnion::CreateRevision(0))
}

fn single_key(key: &[u8]) -> Keys {
    Keys { key: key.to_vec(), range_end: Vec::new() }
}

/// Runs all requests in one transaction if the conditions hold, else none.
async fn transact(
    session: &mut Session,
    compare: Vec<Compare>,
    requests: Vec<Request>,
) -> Result<TxnResponse, Failure> {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) });
    let request = TxnRequest { compare, success: success.collect(), failure: Vec::new() };
    let response = session.call(CallKind::Write, |to| {
        let request = request.clone();
        async move {
            to.check_size(&request)?;
            to.kv().txn(request).await
        }
    });
    response.await
}

/// Returns the lease of the innermost directory above `key` that has one, or 0.
async fn lease_above(session: &mut Session, key: &[u8]) -> Result<i64, Failure> {
    let inside = key.strip_suffix(b"/").unwrap_or(key);
    let slashes = (0..inside.len()).rev().filter(|at| inside[*at] == b'/');
    let ancestors = slashes.take(ANCESTORS_MAX).map(|at| {
        let key = inside[..=at].to_vec();
        Request::RequestRange(RangeRequest { key, ..RangeRequest::default() })
    });
    let ancestors: Vec<Request> = ancestors.collect();
    if ancestors.is_empty() {
        return Ok(0);
    }
    let found = match transact(session, Vec::new(), ancestors).await {
        Ok(found) => found,
        // Permission to write a key does not include permission to read the directories above it.
        Err(failure) if failure.kind == Kind::PermissionDenied => return Ok(0),
        Err(failure) => return Err(failure),
    };
    for kv in range_rows(&found) {
        let lease = parse(kv)?.lease;
        if lease != 0 {
            return Ok(lease);
        }
    }
    Ok(0)
}

/// Returns the rows that the ranges of a transaction found.
fn range_rows(response: &TxnResponse) -> impl Iterator<Item = &EncodedKeyValue> {
    response.responses.iter().flat_map(|answer| match &answer.response {
        Some(Response::ResponseRange(range)) => range.kvs.as_slice(),
        _ => &[],
    })
}

/// Returns the number of keys in the range.
async fn count(session: &mut Session, keys: Keys) -> Result<i64, Failure> {
    let Keys { key, range_end } = keys;
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    Ok(session.range(request).await?.count)
}

fn put(key: &[u8], value: &[u8], lease: i64) -> Request {
    let (key, value) = (key.to_vec(), value.to_vec());
    Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
}
