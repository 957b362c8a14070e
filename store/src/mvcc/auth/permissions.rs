//! Permissions: those that a request needs, and those that a user has.
//!
//! Every field of a request that accesses keys must be handled in [`Need`].

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest,
};
use proto::internal::command::Op;

use crate::mutants::{Bug, injected};

/// A permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'r> {
    /// The role `root`.
    Root,
    Read {
        key: &'r [u8],
        end: &'r [u8],
    },
    Write {
        key: &'r [u8],
        end: &'r [u8],
    },
    /// Read permission for all keys of a lease.
    ReadKeysOf(i64),
    /// Write permission for all keys of a lease, because the end of the lease deletes them.
    WriteKeysOf(i64),
}

impl<'r> Need<'r> {
    pub fn of_range(request: &'r RangeRequest) -> Self {
        Self::Read { key: &request.key, end: &request.range_end }
    }

    /// A watch without a key begins at the smallest possible key.
    pub fn of_watch(request: &'r WatchCreateRequest) -> Self {
        let key = if request.key.is_empty() { &[0] } else { request.key.as_slice() };
        Self::Read { key, end: &request.range_end }
    }

    pub fn of_txn(request: &'r TxnRequest) -> Vec<Self> {
        let mut needs = Vec::new();
        add_txn(request, &mut needs);
        needs
    }

    pub fn of_time_to_live(request: &LeaseTimeToLiveRequest) -> Vec<Self> {
        request.keys.then_some(Self::ReadKeysOf(request.id)).into_iter().collect()
    }

    /// The permissions that are checked when a command is applied. For commands that are not about
    /// keys, users or roles, they are checked before the proposal.
    pub fn of_command(op: &'r Op) -> Vec<Self> {
        let mut needs = Vec::new();
        match op {
            Op::Put(request) => add_put(request, &mut needs),
            Op::DeleteRange(request) => add_delete(request, &mut needs),
            Op::Txn(request) => add_txn(request, &mut needs),
            Op::LeaseRevoke(request) => needs.push(Self::WriteKeysOf(request.id)),
            Op::AuthEnable(_)
            | Op::AuthDisable(_)
            | Op::UserAdd(_)
            | Op::UserDelete(_)
            | Op::UserChangePassword(_)
            | Op::UserGrantRole(_)
            | Op::UserRevokeRole(_)
            | Op::RoleAdd(_)
            | Op::RoleDelete(_)
            | Op::RoleGrantPermission(_)
            | Op::RoleRevokePermission(_) => needs.push(Self::Root),
            // The password has been checked. Applying the command checks that the user still
            // exists.
            Op::IssueToken(_) => {}
            Op::Compaction(_)
            | Op::LeaseGrant(_)
            | Op::LeaseCheckpoint(_)
            | Op::Alarm(_)
            | Op::DowngradeInfo(_)
            | Op::MemberAttributes(_)
            | Op::SwapRecord(_)
            | Op::MemberUpdate(_) => {}
        }
        needs
    }
}

/// A put with a lease needs write permission for all keys of the lease, because the end of the
/// lease deletes them.
fn add_put<'r>(request: &'r PutRequest, needs: &mut Vec<Need<'r>>) {
    let (key, end): (_, &[u8]) = (&*request.key, &[]);
    needs.push(Need::Write { key, end });
    if request.lease != 0 {
        needs.push(Need::WriteKeysOf(request.lease));
    }
    if request.prev_kv {
        needs.push(Need::Read { key, end });
    }
}

fn add_delete<'r>(request: &'r DeleteRangeRequest, needs: &mut Vec<Need<'r>>) {
    let (key, end) = (&*request.key, &*request.range_end);
    needs.push(Need::Write { key, end });
    if request.prev_kv {
        needs.push(Need::Read { key, end });
    }
}

/// Adds both branches and everything nested in them. The branch that is taken also reveals
/// something about the keys in the conditions, so these need read permission.
fn add_txn<'r>(request: &'r TxnRequest, needs: &mut Vec<Need<'r>>) {
    let compares = request.compare.iter();
    needs.extend(compares.map(|it| Need::Read { key: &it.key, end: &it.range_end }));
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => needs.push(Need::of_range(request)),
            Some(Request::RequestPut(request)) => add_put(request, needs),
            Some(Request::RequestDeleteRange(request)) => add_delete(request, needs),
            Some(Request::RequestTxn(_)) if injected(Bug::NestedTxnSkipsAuth) => {}
            Some(Request::RequestTxn(request)) => add_txn(request, needs),
            None => {}
        }
    }
}

/// The keys that a user may read, and those that it may write: the union of the permissions of its
/// roles.
#[derive(Debug, Default)]
pub(crate) struct KeyPermissions {
    pub(crate) read: Ranges,
    pub(crate) write: Ranges,
}

impl KeyPermissions {
    pub(crate) fn of<'p>(granted: impl Iterator<Item = &'p Permission>) -> Self {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in granted {
            let range = || range_of(&permission.key, &permission.range_end);
            let kind = permission.perm_type();
            if matches!(kind, Type::Read | Type::Readwrite) {
                read.push(range());
            }
            if matches!(kind, Type::Write | Type::Readwrite) {
                write.push(range());
            }
        }
        Self { read: Ranges::union(read), write: Ranges::union(write) }
    }
}

/// Start and exclusive end of a range; `None` means that it has no end.
type Range = (Vec<u8>, Option<Vec<u8>>);

/// Converts key and range end of a request or permission: without an end it is one key, and `\0`
/// stands for no end.
fn range_of(key: &[u8], end: &[u8]) -> Range {
    match end {
        [] => (key.to_vec(), Some([key, &[0]].concat())),
        [0] => (key.to_vec(), None),
        end => (key.to_vec(), Some(end.to_vec())),
    }
}

/// Sorted ranges that neither overlap nor touch.
#[derive(Debug, Default)]
pub(crate) struct Ranges(Vec<Range>);

impl Ranges {
    fn union(mut ranges: Vec<Range>) -> Self {
        // A range without keys permits nothing.
        ranges.retain(|(start, end)| end.as_ref().is_none_or(|end| start < end));
        ranges.sort();
        let mut union: Vec<Range> = Vec::new();
        for (start, end) in ranges {
            match union.last_mut() {
                Some((_, last)) if last.as_ref().is_none_or(|last| *last >= start) => {
                    if last.is_some() && ends_later(end.as_deref(), last.as_deref()) {
                        *last = end;
                    }
                }
                _ => union.push((start, end)),
            }
        }
        Self(union)
    }

    /// True if one of the ranges contains the whole range. A range that ends before it begins has
    /// no keys, and counts as its first key; in etcd this depends on the other permissions.
    pub(crate) fn contains_range(&self, key: &[u8], end: &[u8]) -> bool {
        let Some((_, upto)) = self.last_from(key) else { return false };
        let Some(upto) = upto else { return true };
        let (_, end) = range_of(key, end);
        end.is_some_and(|end| *upto >= end) && upto.as_slice() > key
    }

    /// Returns the end of the range that contains a key. `None` if that range has no end.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<&[u8]> {
        self.last_from(key)?.1.as_deref()
    }

    /// Returns the last range that starts at or before a key.
    fn last_from(&self, key: &[u8]) -> Option<&Range> {
        self.0[..self.0.partition_point(|(start, _)| start.as_slice() <= key)].last()
    }
}

fn ends_later(one: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    match (one, other) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(one), Some(other)) => one > other,
    }
}
