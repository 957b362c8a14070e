//! Transactions that may change keys. First all conditions, nested ones included, are decided on
//! the state before the transaction. Then everything that could be refused is checked. Then the
//! operations run in order.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};

use super::compare::CompareWork;
use super::write::CommandWriter;
use crate::mutants::{Bug, injected};
use crate::mvcc::state::State;
use crate::mvcc::store::Step;
use crate::mvcc::tables::alarms::put_grows;
use crate::mvcc::{Store, header};
use crate::{Fatal, Refusal};

/// The branch that is taken, and those of the transactions nested in it, in order.
struct TakenBranch<'r> {
    succeeded: bool,
    ops: &'r [RequestOp],
    nested: Vec<TakenBranch<'r>>,
}

impl CommandWriter<'_> {
    pub(crate) fn txn(
        &mut self,
        request: &TxnRequest,
    ) -> Result<Result<TxnResponse, Refusal>, Fatal> {
        self.release();
        let branch = decide(self.store, request, self.revision_before)?;
        let state = self.state();
        if state.alarms.no_space && grows(state, &branch) {
            return Ok(Err(Refusal::NoSpace));
        }
        if let Err(refusal) = check(self.state(), &branch, &mut Vec::new()) {
            return Ok(Err(refusal));
        }
        let mut response = self.run(&branch)?;
        response.header = Some(header(self.revision()));
        Ok(Ok(response))
    }

    /// Runs the operations of a branch. The header stays empty, as in nested responses.
    fn run(&mut self, branch: &TakenBranch<'_>) -> Result<TxnResponse, Fatal> {
        let mut responses = Vec::with_capacity(branch.ops.len());
        let mut nested = branch.nested.iter();
        for (position, op) in branch.ops.iter().enumerate() {
            let response = match &op.request {
                None => None,
                _ if position == 2 && injected(Bug::LeavesOperationOut) => None,
                Some(Request::RequestRange(request)) => {
                    Some(Response::ResponseRange(self.range(request)?))
                }
                Some(Request::RequestPut(request)) => {
                    let response = self.put_request(request)?.expect("its key was checked");
                    Some(Response::ResponsePut(response))
                }
                Some(Request::RequestDeleteRange(request)) => {
                    Some(Response::ResponseDeleteRange(self.delete_request(request)?))
                }
                Some(Request::RequestTxn(_)) => {
                    let branch = nested.next().expect("a path was decided for each");
                    Some(Response::ResponseTxn(self.run(branch)?))
                }
            };
            responses.push(ResponseOp { response });
        }
        let header = Some(ResponseHeader::default());
        Ok(TxnResponse { header, succeeded: branch.succeeded, responses })
    }
}

fn decide<'r>(
    store: &Store,
    request: &'r TxnRequest,
    revision: i64,
) -> Result<TakenBranch<'r>, Fatal> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !holds(store, compare, revision)? {
            succeeded = false;
            break;
        }
    }
    let ops = if succeeded { &request.success } else { &request.failure };
    let mut nested = Vec::new();
    for op in ops {
        if let Some(Request::RequestTxn(request)) = &op.request {
            nested.push(decide(store, request, revision)?);
        }
    }
    Ok(TakenBranch { succeeded, ops, nested })
}

fn holds(store: &Store, compare: &Compare, revision: i64) -> Result<bool, Fatal> {
    let mut work = CompareWork::begin(&store.state(), compare, revision);
    loop {
        if let Step::Done(result) = work.step(store, compare)? {
            return Ok(result);
        }
    }
}

/// True if a put of the branch makes the data larger. Each put is compared with the state before
/// the transaction: no key is put twice, or put after its deletion. Only deletes without an end may
/// precede a put of the same key, and are ignored here.
fn grows(state: &State, branch: &TakenBranch<'_>) -> bool {
    let puts = branch
        .ops
        .iter()
        .any(|op| matches!(&op.request, Some(Request::RequestPut(put)) if put_grows(state, put)));
    puts || branch.nested.iter().any(|nested| grows(state, nested))
}

/// Refuses a transaction that would fail half-way. `deleted` collects the start keys of the deletes
/// without an end: a later put may keep the value or the lease of a key that is deleted by then.
/// etcd crashes in this case.
fn check<'r>(
    state: &State,
    branch: &TakenBranch<'r>,
    deleted: &mut Vec<&'r [u8]>,
) -> Result<(), Refusal> {
    let mut nested = branch.nested.iter();
    for op in branch.ops {
        match &op.request {
            Some(Request::RequestRange(request)) => {
                check_range(request, state.revision, state.compacted)?;
            }
            Some(Request::RequestPut(request)) => check_put(state, request, deleted)?,
            Some(Request::RequestTxn(_)) => {
                check(state, nested.next().expect("a path was decided for each"), deleted)?;
            }
            Some(Request::RequestDeleteRange(request)) if request.range_end == [0] => {
                deleted.push(&request.key);
            }
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// In a transaction, a negative revision is refused if it is below the watermark, which is -1
/// before the first compaction. Otherwise it stands for the current revision.
pub(crate) fn check_range(
    request: &RangeRequest,
    current: i64,
    compacted: i64,
) -> Result<(), Refusal> {
    if request.revision > current {
        return Err(Refusal::FutureRevision);
    }
    if request.revision != 0 && request.revision < compacted {
        return Err(Refusal::Compacted);
    }
    Ok(())
}

fn check_put(state: &State, request: &PutRequest, deleted: &[&[u8]]) -> Result<(), Refusal> {
    if request.lease != 0 && state.leases.handle(request.lease).is_none() {
        return Err(Refusal::LeaseNotFound);
    }
    let key = &request.key[..];
    let live = || {
        state.index.find(key).is_some_and(|slot| slot.is_live())
            && !deleted.iter().any(|start| key >= *start)
    };
    if (request.ignore_value || request.ignore_lease) && !live() {
        return Err(Refusal::KeyNotFound);
    }
    Ok(())
}
