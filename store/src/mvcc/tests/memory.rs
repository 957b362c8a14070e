//! Reads and commands hold no more rows than their responses need.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
};
use proto::internal::Command;
use proto::internal::command::Op;

use super::apply_next;
use super::blocking::{ColdEngine, compare, range_of, read_in_turns};
use crate::mvcc::read::range::moved_candidates_max;
use crate::mvcc::read::response_size::ROW_OVERHEAD_BYTES;
use crate::mvcc::{ApplyInput, ApplyResult, RangeRead, Response, Step, Store, StoreOptions};
use crate::{LogId, Thresholds, thresholds};

const KEYS: usize = Thresholds::DEFAULT.inline_candidates + 100;
const VALUE_BYTES: usize = 2000;
const ALL_BYTES: usize = KEYS * VALUE_BYTES;
/// The last revision at which each key has its first version.
const FILLED: i64 = KEYS as i64 + 1;

fn key(number: usize) -> String {
    format!("k{number:05}")
}

fn put(number: usize, byte: u8) -> PutRequest {
    PutRequest { key: key(number).into(), value: vec![byte; VALUE_BYTES], ..Default::default() }
}

/// A store whose rows are all in the engine. Only the last key has another value, in its second
/// version.
fn filled_store() -> (Arc<Store>, ColdEngine) {
    let engine = ColdEngine::default();
    let options = StoreOptions::default();
    let store = Store::open(Arc::new(engine.clone()), options).unwrap();
    for put in (0..KEYS).map(|number| put(number, b'a')).chain([put(KEYS - 1, b'b')]) {
        apply_next(&store, &Command::from(Op::Put(put)));
    }
    store.checkpoint().unwrap();
    (store, engine)
}

fn all() -> RangeRequest {
    range_of("k", "l")
}

/// Returns the response, and the most bytes that the read has held.
fn read(store: &Arc<Store>, request: &RangeRequest) -> (RangeResponse, usize) {
    let (mut read, mut held) = (store.range(request).unwrap(), 0);
    loop {
        let step = read.step().unwrap();
        held = held.max(read.held_bytes());
        if let Step::Done(response) = step {
            return (response, held);
        }
    }
}

fn apply(store: &Store, op: Op, response_bytes_max: Option<usize>) -> ApplyResult {
    let id = LogId { term: 1, index: store.applied().index + 1 };
    store.apply_within(id, ApplyInput::Command(&Command::from(op)), response_bytes_max).unwrap()
}

fn ops(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

#[test]
fn a_range_counts_its_rows_before_it_reads_them() {
    let (store, engine) = filled_store();
    let before = engine.reads.load(Ordering::Relaxed);
    let mut read = store.range(&all()).unwrap();
    while read.held_bytes() < ALL_BYTES {
        assert!(matches!(read.step().unwrap(), Step::More));
    }
    assert_eq!(engine.reads.load(Ordering::Relaxed), before);
}

#[test]
fn a_sorted_range_keeps_only_the_values_of_its_response() {
    let (store, _) = filled_store();
    // The index does not have the generation of the last key at this revision.
    let newest = RangeRequest {
        revision: FILLED,
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Create.into(),
        ..all()
    };
    let (response, held) = read(&store, &newest);
    assert_eq!(
        response.kvs,
        read(&store, &RangeRequest { revision: FILLED, ..range_of(&key(KEYS - 1), "") }).0.kvs
    );
    assert!(held < ALL_BYTES / 8, "{held}");
    assert_eq!(response.kvs.capacity(), 1);

    let first = RangeRequest { limit: 1, sort_order: SortOrder::Ascend.into(), ..all() };
    let (response, held) = read(&store, &first);
    assert_eq!((response.kvs.len(), response.count, response.more), (1, KEYS as i64, true));
    assert!(held < 2 * VALUE_BYTES, "{held}");
}

#[test]
fn a_range_drops_the_keys_that_its_limit_or_filter_leaves_out() {
    let (store, _) = filled_store();
    let last = KEYS - 1;
    let sorted = |target: SortTarget, order: SortOrder| RangeRequest {
        limit: 3,
        sort_target: target.into(),
        sort_order: order.into(),
        ..all()
    };
    let from_2000 = RangeRequest { min_create_revision: 2002, limit: 3, ..all() };
    for (request, numbers, more) in [
        (sorted(SortTarget::Key, SortOrder::Descend), [last, last - 1, last - 2], true),
        (sorted(SortTarget::Mod, SortOrder::Ascend), [0, 1, 2], true),
        // Keys with equal versions or values stay in key order.
        (sorted(SortTarget::Version, SortOrder::Descend), [last, 0, 1], true),
        (sorted(SortTarget::Value, SortOrder::Descend), [last, 0, 1], true),
        (RangeRequest { revision: FILLED, ..from_2000.clone() }, [2000, 2001, 2002], true),
        (RangeRequest { max_mod_revision: 2004, ..from_2000 }, [2000, 2001, 2002], false),
        (RangeRequest { min_mod_revision: FILLED - 2, ..all() }, [last - 2, last - 1, last], false),
        // The way in which etcd's clients find the holder of a lock.
        (
            RangeRequest {
                max_create_revision: 3002,
                ..sorted(SortTarget::Create, SortOrder::Descend)
            },
            [3000, 2999, 2998],
            true,
        ),
    ] {
        let (response, held) = read(&store, &request);
        let row_of = |number| {
            let single = RangeRequest { revision: request.revision, ..range_of(&key(number), "") };
            read(&store, &single).0.kvs.remove(0)
        };
        assert_eq!(response.kvs, numbers.map(row_of), "{request:?}");
        assert_eq!((response.count, response.more), (KEYS as i64, more), "{request:?}");
        assert!(held < 10 * VALUE_BYTES, "{held} {request:?}");
    }
}

#[test]
fn many_keys_are_sorted_on_a_thread_that_may_block() {
    let (store, engine) = filled_store();
    let sort_order = SortOrder::Descend.into();
    let request = RangeRequest { keys_only: true, sort_order, ..all() };
    let read = store.range(&request).unwrap();
    let (response, blocked) = read_in_turns(read, &engine, RangeRead::try_step, RangeRead::step);
    assert_eq!((response.kvs.len(), blocked), (KEYS, 1));
}

#[test]
fn a_condition_over_a_range_is_decided_in_chunks() {
    let (store, engine) = filled_store();
    let value = |byte| TargetUnion::Value(vec![byte; VALUE_BYTES]);
    let over_all = |target, result: CompareResult, operand| Compare {
        range_end: "l".into(),
        result: result.into(),
        ..compare("k", target, operand)
    };
    for (condition, holds, reads_rows) in [
        (over_all(CompareTarget::Value, CompareResult::Less, value(b'c')), true, true),
        (over_all(CompareTarget::Value, CompareResult::Equal, value(b'a')), false, true),
        (
            over_all(CompareTarget::Version, CompareResult::Less, TargetUnion::Version(3)),
            true,
            false,
        ),
        (
            over_all(CompareTarget::Version, CompareResult::Less, TargetUnion::Version(2)),
            false,
            false,
        ),
    ] {
        let before = engine.reads.load(Ordering::Relaxed);
        let txn = TxnRequest { compare: vec![condition], ..Default::default() };
        let mut read = store.read_txn(&txn).unwrap();
        let response = loop {
            assert!(read.held_bytes() < ALL_BYTES / 4);
            if let Step::Done(response) = read.step().unwrap() {
                break response;
            }
        };
        assert_eq!(response.succeeded, holds, "{txn:?}");
        assert_eq!(engine.reads.load(Ordering::Relaxed) > before, reads_rows);
        assert_eq!(apply(&store, Op::Txn(txn), Some(0)).outcome, Ok(Response::Txn(response)));
    }
}

#[test]
fn a_command_has_its_effect_without_the_rows_of_its_response() {
    let delete = DeleteRangeRequest { key: key(1).into(), range_end: "l".into(), prev_kv: true };
    let success = ops([
        Request::RequestRange(all()),
        Request::RequestPut(PutRequest { prev_kv: true, ..put(0, b'c') }),
        Request::RequestDeleteRange(delete.clone()),
    ]);
    let txn = TxnRequest { success, ..Default::default() };
    for op in [Op::DeleteRange(delete), Op::Txn(txn)] {
        let whole = apply(&filled_store().0, op.clone(), Some(3 * ALL_BYTES));
        assert!(whole.has_all_rows && whole.outcome.unwrap().held_bytes() > ALL_BYTES);
        for response_bytes_max in [None, Some(ALL_BYTES / 2)] {
            let (store, engine) = filled_store();
            let before = engine.reads.load(Ordering::Relaxed);
            let applied = apply(&store, op.clone(), response_bytes_max);
            assert_eq!(engine.reads.load(Ordering::Relaxed), before, "the engine was read");
            assert!(!applied.has_all_rows);
            assert_eq!(format!("{:?}", applied.events), format!("{:?}", whole.events));
        }
    }
}

#[test]
fn the_operations_of_a_transaction_share_the_limit_of_its_response() {
    let (store, _) = filled_store();
    for (count, fits) in [(3, true), (4, false)] {
        let puts = (0..count).map(|number| PutRequest { prev_kv: true, ..put(number, b'c') });
        let txn = TxnRequest { success: ops(puts.map(Request::RequestPut)), ..Default::default() };
        assert_eq!(apply(&store, Op::Txn(txn), Some(4 * VALUE_BYTES)).has_all_rows, fits);
    }
}

#[test]
fn the_index_gives_the_size_of_a_response() {
    let (store, _) = filled_store();
    let head_bytes = ROW_OVERHEAD_BYTES + key(0).len();
    let row_bytes = head_bytes + VALUE_BYTES;
    let ten = range_of("k", &key(10));
    let sort_target = SortTarget::Mod.into();
    for (request, bytes) in [
        (ten.clone(), 10 * row_bytes),
        (RangeRequest { limit: 3, ..all() }, 3 * row_bytes),
        (RangeRequest { limit: 3, sort_target, ..all() }, 3 * row_bytes),
        (RangeRequest { count_only: true, ..all() }, 0),
        (RangeRequest { keys_only: true, ..ten.clone() }, 10 * head_bytes),
        (range_of(&key(7), ""), row_bytes),
    ] {
        assert_eq!(store.range_response_bytes(&request), Some(bytes), "{request:?}");
    }
    let RangeRequest { key, range_end, .. } = ten;
    let delete = Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true });
    let put = Request::RequestPut(PutRequest { prev_kv: true, ..put(20, b'c') });
    let txn = |success| TxnRequest { success, failure: ops([put.clone()]), ..Default::default() };
    let bytes = |success| store.command_response_bytes(&Op::Txn(txn(success)));
    assert_eq!(bytes(Vec::new()), Some(row_bytes));
    assert_eq!(bytes(ops([delete.clone(), put.clone()])), Some(11 * row_bytes));
    assert_eq!(bytes(ops(vec![delete; thresholds().inline_candidates])), None);
}

#[test]
fn a_step_that_must_not_block_moves_few_candidates() {
    let store = Store::open(Arc::new(ColdEngine::default()), StoreOptions::default()).unwrap();
    let keys = 3 * moved_candidates_max();
    for number in 0..keys {
        apply(&store, Op::Put(PutRequest { key: key(number).into(), ..Default::default() }), None);
    }
    let (mut read, mut long_steps) = (store.range(&all()).unwrap(), 0);
    let response = loop {
        while let Some(step) = read.try_step().unwrap() {
            assert!(matches!(step, Step::More), "it has built the response");
        }
        long_steps += 1;
        if let Step::Done(response) = read.step().unwrap() {
            break response;
        }
    };
    assert_eq!((response.kvs.len(), long_steps), (keys, 2), "a larger buffer, and the response");
}
