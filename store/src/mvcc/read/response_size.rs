//! The size of a response, from the index alone, so that its memory can be reserved before its rows are read.
//!
//! The sizes are those of the current state, and may differ when the request is executed. `None` stands for
//! a request with more keys than a small response can have.

use std::ops::ControlFlow;

use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proto::internal::command::Op;

use crate::mvcc::Store;
use crate::mvcc::index::IndexVisitor;
use crate::mvcc::index::key_list::KeyParts;
use crate::mvcc::index::slot::Slot;
use crate::mvcc::span::KeySpan;
use crate::thresholds;

/// Bytes of an encoded row besides its key and value, at most: tags, lengths, revisions and lease.
pub(crate) const ROW_OVERHEAD_BYTES: usize = 64;

impl Store {
    pub fn range_response_bytes(&self, request: &RangeRequest) -> Option<usize> {
        Sizer::new(self).range(request)
    }

    /// Counts the larger branch.
    pub fn txn_response_bytes(&self, request: &TxnRequest) -> Option<usize> {
        Sizer::new(self).txn(request)
    }

    pub fn command_response_bytes(&self, op: &Op) -> Option<usize> {
        match op {
            Op::Put(request) => Sizer::new(self).put(request),
            Op::DeleteRange(request) => Sizer::new(self).delete(request),
            Op::Txn(request) => self.txn_response_bytes(request),
            _ => Some(0),
        }
    }
}

struct Sizer<'s> {
    store: &'s Store,
    /// Number of keys of ranges that may still be examined.
    budget: usize,
}

impl<'s> Sizer<'s> {
    fn new(store: &'s Store) -> Self {
        Self { store, budget: thresholds().small_response_bytes / ROW_OVERHEAD_BYTES + 1 }
    }

    fn txn(&mut self, request: &TxnRequest) -> Option<usize> {
        Some(self.branch(&request.success)?.max(self.branch(&request.failure)?))
    }

    fn branch(&mut self, ops: &[RequestOp]) -> Option<usize> {
        let sizes = ops.iter().filter_map(|op| op.request.as_ref()).map(|request| match request {
            Request::RequestRange(request) => self.range(request),
            Request::RequestPut(request) => self.put(request),
            Request::RequestDeleteRange(request) => self.delete(request),
            Request::RequestTxn(request) => self.txn(request),
        });
        sizes.sum()
    }

    fn put(&mut self, request: &PutRequest) -> Option<usize> {
        if request.prev_kv {
            self.rows(&request.key, b"", &RangeRequest::default())
        } else {
            Some(0)
        }
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Option<usize> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request;
        if *prev_kv { self.rows(key, range_end, &RangeRequest::default()) } else { Some(0) }
    }

    fn range(&mut self, request: &RangeRequest) -> Option<usize> {
        if request.count_only {
            Some(0)
        } else {
            self.rows(&request.key, &request.range_end, request)
        }
    }

    fn rows(&mut self, key: &[u8], end: &[u8], options: &RangeRequest) -> Option<usize> {
        let state = self.store.state();
        let revision = if options.revision > 0 { options.revision } else { state.revision };
        let limit = usize::try_from(options.limit).ok().filter(|limit| *limit > 0);
        let mut rows = Rows {
            revision,
            keys_only: options.keys_only,
            keys_left: limit.filter(|_| takes_first_keys(options)).unwrap_or(usize::MAX),
            budget: &mut self.budget,
            bytes: 0,
            largest_bytes: 0,
        };
        let KeySpan::Range { end, .. } = KeySpan::of(key, end) else {
            state.index.find(key).into_iter().for_each(|slot| rows.add(key.len(), slot));
            return Some(rows.bytes);
        };
        let is_complete = state.index.walk(key, end, &mut rows).is_none();
        let all = (is_complete || rows.keys_left == 0).then_some(rows.bytes);
        let by_limit = limit.map(|limit| limit.saturating_mul(rows.largest_bytes));
        all.into_iter().chain(by_limit).min()
    }
}

/// True if a range with a limit returns its first keys, because it neither sorts nor filters them.
fn takes_first_keys(request: &RangeRequest) -> bool {
    let RangeRequest { min_mod_revision, max_mod_revision, .. } = *request;
    let RangeRequest { min_create_revision, max_create_revision, .. } = *request;
    [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] == [0; 4]
        && request.sort_target == SortTarget::Key as i32
        && request.sort_order != SortOrder::Descend as i32
}

/// Adds up the rows of a range during a walk.
struct Rows<'b> {
    revision: i64,
    keys_only: bool,
    keys_left: usize,
    budget: &'b mut usize,
    bytes: usize,
    largest_bytes: usize,
}

impl Rows<'_> {
    fn add(&mut self, key_bytes: usize, slot: &Slot) {
        if let Some((record, _)) = slot.at(self.revision).filter(|it| !it.0.is_tombstone()) {
            let value_bytes = if self.keys_only { 0 } else { record.value_bytes() };
            let bytes = ROW_OVERHEAD_BYTES + key_bytes + value_bytes;
            self.keys_left -= 1;
            self.bytes += bytes;
            self.largest_bytes = self.largest_bytes.max(bytes);
        }
    }
}

impl<'s> IndexVisitor<'s> for Rows<'_> {
    fn slot(&mut self, key: KeyParts<'s>, slot: &'s Slot) -> ControlFlow<()> {
        if *self.budget == 0 || self.keys_left == 0 {
            return ControlFlow::Break(());
        }
        *self.budget -= 1;
        self.add(key.len(), slot);
        ControlFlow::Continue(())
    }
}
