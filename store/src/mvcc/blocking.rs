//! Determines which reads and commands would wait for the disk. Threads that must not block leave
//! those to other threads.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proto::internal::Command;
use proto::internal::command::Op;

use super::apply::compare;
use super::span::KeySpan;
use super::state::State;
use super::{Store, span_end};
use crate::engine::Blocking;
use crate::{Revision, thresholds};

impl Store {
    /// True if [`Store::read`] would wait for the disk.
    fn read_would_block(&self, at: Revision) -> bool {
        // A read that fails does not wait.
        self.read_many(&[at], Blocking::Forbidden).is_ok_and(|rows| rows.is_none())
    }

    /// True if [`Store::apply`] would wait for the disk: the command returns, keeps or compares a
    /// version of a key that is not in memory. Also true if it does so for any range of keys, or
    /// if it deletes so many keys that this takes as long.
    pub fn apply_would_block(&self, command: &Command) -> bool {
        let keys = match &command.op {
            Some(Op::Put(request)) => keys_of_put(request),
            Some(Op::DeleteRange(request)) => {
                match keys_of_delete(&self.state(), request, thresholds().inline_deleted_keys) {
                    Some(keys) => keys,
                    None => return true,
                }
            }
            Some(Op::LeaseRevoke(request)) => {
                return self.state().leases.key_count(request.id)
                    > thresholds().inline_deleted_keys;
            }
            Some(Op::Txn(request)) => {
                let keys_max = thresholds().inline_deleted_keys / ranges_in(request).max(1);
                let Some(keys) = keys_of_txn(&self.state(), request, keys_max) else { return true };
                keys
            }
            _ => return false,
        };
        keys.into_iter().any(|(key, end)| !end.is_empty() || self.current_would_block(key))
    }

    /// True if reading the current version of a key would wait for the disk.
    fn current_would_block(&self, key: &[u8]) -> bool {
        let at = {
            let state = self.state();
            let Some(slot) = state.index.find(key).filter(|slot| slot.is_live()) else {
                return false;
            };
            let at = slot.newest.revision();
            if state.row(at).is_some() {
                return false;
            }
            at
        };
        self.read_would_block(at)
    }
}

/// Keys and ends of ranges whose values a command reads.
type Keys<'r> = Vec<(&'r [u8], &'r [u8])>;

fn keys_of_put(request: &PutRequest) -> Keys<'_> {
    let reads = request.prev_kv || request.ignore_value || request.ignore_lease;
    reads.then_some((&request.key[..], &[][..])).into_iter().collect()
}

fn has_more_keys(state: &State, start: &[u8], end: &[u8], keys_max: usize) -> bool {
    let span = KeySpan::Range { start, end: span_end(end) };
    !end.is_empty() && span.has_more_keys_than(&state.index, keys_max)
}

/// `None` if the deletion has more than `keys_max` keys.
fn keys_of_delete<'r>(
    state: &State,
    request: &'r DeleteRangeRequest,
    keys_max: usize,
) -> Option<Keys<'r>> {
    let (start, end) = (&request.key[..], &request.range_end[..]);
    let keys = request.prev_kv.then_some((start, end)).into_iter().collect();
    (!has_more_keys(state, start, end, keys_max)).then_some(keys)
}

/// `None` if the range counts more than `keys_max` keys.
fn keys_of_range<'r>(
    state: &State,
    request: &'r RangeRequest,
    keys_max: usize,
) -> Option<Keys<'r>> {
    let (start, end) = (&request.key[..], &request.range_end[..]);
    match request.count_only {
        true => (!has_more_keys(state, start, end, keys_max)).then(Keys::new),
        false => Some(vec![(start, end)]),
    }
}

/// Number of reads and deletions of a range of keys, in all branches.
fn ranges_in(request: &TxnRequest) -> usize {
    let ranges = |op: &RequestOp| match &op.request {
        Some(Request::RequestRange(range)) => usize::from(!range.range_end.is_empty()),
        Some(Request::RequestDeleteRange(delete)) => usize::from(!delete.range_end.is_empty()),
        Some(Request::RequestTxn(nested)) => ranges_in(nested),
        Some(Request::RequestPut(_)) | None => 0,
    };
    request.success.iter().chain(&request.failure).map(ranges).sum()
}

/// Returns the keys of the branch that will be taken. `None` if the rows in RAM and the index are
/// not enough to decide the conditions, or if one of its ranges has more than `keys_max` keys.
fn keys_of_txn<'r>(state: &State, request: &'r TxnRequest, keys_max: usize) -> Option<Keys<'r>> {
    let mut succeeded = true;
    for compare in &request.compare {
        succeeded = compare::decide_in_memory(state, compare, state.revision)?;
        if !succeeded {
            break;
        }
    }
    let mut keys = Keys::new();
    for op in if succeeded { &request.success } else { &request.failure } {
        match &op.request {
            Some(Request::RequestRange(request)) => {
                keys.extend(keys_of_range(state, request, keys_max)?)
            }
            Some(Request::RequestPut(request)) => keys.extend(keys_of_put(request)),
            Some(Request::RequestDeleteRange(request)) => {
                keys.extend(keys_of_delete(state, request, keys_max)?)
            }
            Some(Request::RequestTxn(request)) => {
                keys.extend(keys_of_txn(state, request, keys_max)?)
            }
            None => {}
        }
    }
    Some(keys)
}
