//! Read-only transactions. They are not in the log, and are evaluated in steps, at one pinned
//! revision.

use std::sync::Arc;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse};

use super::range::RangeWork;
use crate::engine::Blocking;
use crate::mvcc::apply::compare::CompareWork;
use crate::mvcc::apply::txn::check_range;
use crate::mvcc::apply::write::row_bytes;
use crate::mvcc::pins::Pin;
use crate::mvcc::store::Step;
use crate::mvcc::{Store, header};
use crate::{ReadError, Refusal};

/// A read-only transaction in progress; see [`Store::read_txn`].
pub struct TxnRead {
    store: Arc<Store>,
    request: TxnRequest,
    revision: i64,
    compacted: i64,
    stage: Stage,
    responses: Vec<ResponseOp>,
    /// Bytes of the rows in `responses`.
    bytes: usize,
    _pin: Pin,
}

enum Stage {
    /// Evaluates the conditions from this position on. Has the state of the condition in progress.
    Compare(usize, Option<CompareWork>),
    /// Runs the operations of a branch (true: `success`) from this position on. Has the state of
    /// the one in progress.
    Run(bool, usize, Option<RangeWork>),
}

impl Store {
    /// Begins a transaction for which [`check::is_read_only`](crate::mvcc::check::is_read_only) holds,
    /// at the current revision.
    pub fn read_txn(self: &Arc<Self>, request: &TxnRequest) -> Result<TxnRead, Refusal> {
        let (revision, compacted, pin) = {
            let state = self.state();
            (state.revision, state.compacted, self.pin(state.compacted))
        };
        Ok(TxnRead {
            store: self.clone(),
            request: request.clone(),
            revision,
            compacted,
            stage: Stage::Compare(0, None),
            responses: Vec::new(),
            bytes: 0,
            _pin: pin,
        })
    }
}

impl TxnRead {
    /// Does a bounded step of work. Callers yield between two calls.
    pub fn step(&mut self) -> Result<Step<TxnResponse>, ReadError> {
        Ok(self.step_if(Blocking::Allowed)?.expect("it may wait for the disk"))
    }

    /// Like [`TxnRead::step`], but never waits for the disk. `None` if the next step has to.
    pub fn try_step(&mut self) -> Result<Option<Step<TxnResponse>>, ReadError> {
        self.step_if(Blocking::Forbidden)
    }

    fn step_if(&mut self, blocking: Blocking) -> Result<Option<Step<TxnResponse>>, ReadError> {
        match &mut self.stage {
            Stage::Compare(position, work) => {
                let Some(compare) = self.request.compare.get(*position) else {
                    self.branch(true)?;
                    return Ok(Some(Step::More));
                };
                let work = work.get_or_insert_with(|| {
                    CompareWork::begin(&self.store.state(), compare, self.revision)
                });
                match work.step_if(&self.store, compare, blocking)? {
                    None => return Ok(None),
                    Some(Step::More) => {}
                    Some(Step::Done(true)) => self.stage = Stage::Compare(*position + 1, None),
                    Some(Step::Done(false)) => self.branch(false)?,
                }
            }
            Stage::Run(succeeded, position, work) => {
                let ops = branch(&self.request, *succeeded);
                let Some(range) = ops.get(*position).and_then(range_of) else {
                    return Ok(Some(Step::Done(TxnResponse {
                        header: Some(header(self.revision)),
                        succeeded: *succeeded,
                        responses: std::mem::take(&mut self.responses),
                    })));
                };
                let mut range_work = match work.take() {
                    Some(work) => work,
                    None => {
                        let (state, at) = (self.store.state(), self.revision);
                        RangeWork::begin(&state, range, at, self.compacted)?
                    }
                };
                match range_work.step_if(&self.store, blocking)? {
                    None => {
                        *work = Some(range_work);
                        return Ok(None);
                    }
                    Some(Step::More) => *work = Some(range_work),
                    Some(Step::Done(response)) => {
                        self.bytes += row_bytes(&response.kvs);
                        let response = Some(Response::ResponseRange(response));
                        self.responses.push(ResponseOp { response });
                        *position += 1;
                    }
                }
            }
        }
        Ok(Some(Step::More))
    }

    /// Approximate bytes that the read holds in memory.
    pub fn held_bytes(&self) -> usize {
        let range_bytes = match &self.stage {
            Stage::Compare(_, Some(work)) => work.held_bytes(),
            Stage::Run(_, _, Some(work)) => work.held_bytes(),
            _ => 0,
        };
        self.bytes + range_bytes
    }

    /// Called when the conditions are decided: checks the operations of the branch that is taken.
    fn branch(&mut self, succeeded: bool) -> Result<(), Refusal> {
        for range in branch(&self.request, succeeded).iter().filter_map(range_of) {
            check_range(range, self.revision, self.compacted)?;
        }
        self.stage = Stage::Run(succeeded, 0, None);
        Ok(())
    }
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    match succeeded {
        true => &request.success,
        false => &request.failure,
    }
}

fn range_of(op: &RequestOp) -> Option<&RangeRequest> {
    match &op.request {
        Some(Request::RequestRange(range)) => Some(range),
        _ => None,
    }
}
