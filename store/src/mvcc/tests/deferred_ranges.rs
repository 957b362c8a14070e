//! Which ranges of a write are deferred, and their results after later commands.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use proto::internal::{Command, command::Op};

use super::{Harness, apply_next};
use crate::LogId;
use crate::mvcc::ApplyInput;

pub(super) fn put(key: &str) -> Request {
    Request::RequestPut(PutRequest { key: key.into(), value: "new".into(), ..Default::default() })
}

pub(super) fn get(key: &str, end: &str) -> Request {
    Request::RequestRange(RangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..Default::default()
    })
}

pub(super) fn delete(key: &str, end: &str) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: true,
    })
}

pub(super) fn txn<const N: usize>(requests: [Request; N]) -> TxnRequest {
    let success = requests.map(|request| RequestOp { request: Some(request) }).into();
    TxnRequest { success, ..TxnRequest::default() }
}

/// Adds more keys than one step visits, and moves their rows to the engine.
fn filled(mut harness: Harness) -> Harness {
    for number in 0..600 {
        harness.put(format!("b{number:03}").as_bytes(), &[7; 1000]);
    }
    harness.store.checkpoint().unwrap();
    harness
}

#[test]
fn a_deferred_range_has_the_keys_that_its_operation_saw() {
    let nested = |txn| Request::RequestTxn(txn);
    for (request, is_deferred) in [
        (txn([put("a"), get("b", "c"), put("b599")]), true),
        (txn([put("b599"), get("b", "c"), put("a")]), true),
        (txn([put("a"), get("a", ""), nested(txn([get("b3", "c")])), delete("b", "c")]), true),
        (txn([put("b598"), nested(txn([get("b", "c")])), put("b599")]), false),
        (txn([put("a"), get("b001", "")]), false),
    ] {
        let expected = filled(Harness::new()).apply(Op::Txn(request.clone())).unwrap();
        let mut harness = filled(Harness::deferring());
        let applied = apply_next(&harness.store, &Op::Txn(request.clone()).into());
        assert_eq!(applied.deferred_ranges.is_some(), is_deferred, "{request:?}");

        harness.apply(Op::Txn(txn([delete("a", "z"), put("z")]))).unwrap();
        let revision = harness.store.revision();
        harness.apply(Op::Compaction(CompactionRequest { revision, physical: true })).unwrap();
        harness.complete_compactions();
        harness.store.checkpoint().unwrap();
        let mut response = applied.outcome.unwrap();
        if let Some(ranges) = applied.deferred_ranges {
            response = ranges.complete(&harness.store, response).unwrap().unwrap();
        }
        assert!(response == expected, "{request:?}");
        harness.complete_compactions();
        assert_eq!(harness.store.compaction_finished(), revision);
    }
}

#[test]
fn deferred_ranges_share_the_limit_of_the_response() {
    let store = filled(Harness::deferring()).store;
    let command = Command::from(Op::Txn(txn([put("a"), get("b", "c"), get("b", "c")])));
    for (bytes_max, fits) in
        [(Some(2 << 20), Some(true)), (Some(1 << 20), Some(false)), (None, None)]
    {
        let id = LogId { term: 1, index: store.applied().index + 1 };
        let applied = store.apply_within(id, ApplyInput::Command(&command), bytes_max).unwrap();
        let response =
            applied.deferred_ranges.map(|it| it.complete(&store, applied.outcome.unwrap()));
        assert_eq!(response.map(|it| it.unwrap().is_some()), fits);
    }
}

#[test]
fn many_deferred_ranges_hold_no_rows() {
    let ranges = Request::RequestTxn(txn([(); 100].map(|()| get("b", "b01"))));
    let request = txn([put("a"), ranges.clone(), ranges.clone(), ranges.clone(), ranges]);
    let expected = filled(Harness::new()).apply(Op::Txn(request.clone())).unwrap();
    let store = filled(Harness::deferring()).store;
    let applied = apply_next(&store, &Op::Txn(request).into());
    let (ranges, response) = (applied.deferred_ranges.unwrap(), applied.outcome.unwrap());
    assert!(response.held_bytes() + ranges.held_bytes() < 400 * 200);
    assert!(ranges.complete(&store, response).unwrap().unwrap() == expected);
}
