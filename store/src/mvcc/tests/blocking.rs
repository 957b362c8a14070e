//! Steps that must not wait for the disk read nothing from the engine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use proto::internal::{Command, command::Op};

use super::{apply_next, refused, run};
use crate::engine::{
    Blocking, Engine, EngineStats, MemoryEngine, Reader, ValueRead, Visit, WriteBatch,
};
use crate::mvcc::{HistoryLimits, KeySpan, RowRead, Step, Store, StoreOptions};
use crate::thresholds;
use crate::{Fatal, ReadError, Refusal, Revision};

type Range<'r> = (std::ops::Bound<&'r [u8]>, std::ops::Bound<&'r [u8]>);

/// An engine that has nothing in memory, and counts the reads.
#[derive(Clone, Default)]
pub(super) struct ColdEngine {
    rows: MemoryEngine,
    pub(super) reads: Arc<AtomicU64>,
}

impl Engine for ColdEngine {
    fn reader(&self) -> Box<dyn Reader> {
        Box::new(self.clone())
    }

    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal> {
        self.rows.apply(batch)
    }

    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal> {
        self.rows.delete_many(keys)
    }

    fn flush(&self) -> Result<(), Fatal> {
        self.rows.flush()
    }

    fn maintain(&self) -> Result<(), Fatal> {
        self.rows.maintain()
    }

    fn stats(&self) -> EngineStats {
        self.rows.stats()
    }
}

impl Reader for ColdEngine {
    fn get_values(&self, revisions: &[Revision], blocking: Blocking) -> Result<ValueRead, Fatal> {
        if blocking == Blocking::Forbidden {
            return Ok(ValueRead::WouldBlock);
        }
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.rows.get_values(revisions, blocking)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Reader::get(&self.rows, key)
    }

    fn scan(&self, range: Range<'_>, visit: Visit<'_>) -> Result<(), Fatal> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Reader::scan(&self.rows, range, visit)
    }
}

/// A store with many keys in the engine only, and one in RAM.
fn cold_store() -> (Arc<Store>, ColdEngine) {
    let engine = ColdEngine::default();
    let options = StoreOptions::default();
    let store = Store::open(Arc::new(engine.clone()), options).unwrap();
    for number in 0..100 {
        apply_next(&store, &put(&format!("cold{number:02}"), false));
    }
    store.checkpoint().unwrap();
    apply_next(&store, &put("recent", false));
    (store, engine)
}

fn put(key: &str, prev_kv: bool) -> Command {
    let put = PutRequest { key: key.into(), value: key.into(), prev_kv, ..Default::default() };
    Command::from(Op::Put(put))
}

pub(super) fn range_of(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

/// Alternates between steps without the disk, as long as there are any, and one step with it, until
/// the read is done. Also returns how often the disk was needed.
pub(super) fn read_in_turns<R, T>(
    mut read: R,
    engine: &ColdEngine,
    try_step: fn(&mut R) -> Result<Option<Step<T>>, ReadError>,
    step: fn(&mut R) -> Result<Step<T>, ReadError>,
) -> (T, usize) {
    let mut blocked = 0;
    loop {
        let before = engine.reads.load(Ordering::Relaxed);
        let tried = try_step(&mut read).unwrap();
        assert_eq!(engine.reads.load(Ordering::Relaxed), before, "the engine was read");
        let done = match tried {
            Some(step) => step,
            None => {
                blocked += 1;
                step(&mut read).unwrap()
            }
        };
        if let Step::Done(result) = done {
            return (result, blocked);
        }
    }
}

#[test]
fn non_blocking_steps_do_not_read_from_the_engine() {
    use crate::mvcc::{RangeRead, TxnRead};
    let (store, engine) = cold_store();
    let keys_only = RangeRequest { keys_only: true, ..range_of("cold", "cole") };
    for (request, needs_disk) in [
        (range_of("recent", ""), false),
        (range_of("absent", ""), false),
        (RangeRequest { count_only: true, ..range_of("cold", "cole") }, false),
        (range_of("cold07", ""), true),
        (range_of("a", "z"), true),
        // The index has everything but the values.
        (keys_only, false),
    ] {
        let expected = super::range(&store, &request).unwrap();
        let read = store.range(&request).unwrap();
        let (response, blocked) =
            read_in_turns(read, &engine, RangeRead::try_step, RangeRead::step);
        assert_eq!(response, expected);
        assert_eq!(blocked > 0, needs_disk, "{request:?}");

        let ops = vec![RequestOp { request: Some(Request::RequestRange(request)) }];
        let txn = TxnRequest { success: ops, ..Default::default() };
        let mut read = store.read_txn(&txn).unwrap();
        let expected = refused(run(|| read.step())).unwrap();
        let read = store.read_txn(&txn).unwrap();
        let (response, blocked) = read_in_turns(read, &engine, TxnRead::try_step, TxnRead::step);
        assert_eq!((response, blocked > 0), (expected, needs_disk));
    }
}

#[test]
fn non_blocking_reads_for_watchers_do_not_read_from_the_engine() {
    let (store, engine) = cold_store();
    let before = engine.reads.load(Ordering::Relaxed);
    let limits = HistoryLimits { revisions: 1000, bytes: 1 << 20 };
    let revisions = |from, span, blocking| {
        store.history(from, limits, span, blocking).unwrap().map(|history| history.events.len())
    };
    let (all, recent) = (KeySpan::of(b"a", b"z"), store.revision());
    assert_eq!(revisions(2, KeySpan::Key(b"cold07"), Blocking::Forbidden), None);
    assert_eq!(revisions(2, all, Blocking::Forbidden), None);
    assert_eq!(revisions(recent, all, Blocking::Forbidden), Some(1));
    let row = |main, blocking| store.row(Revision::new(main, 0), blocking).unwrap();
    assert!(matches!(row(2, Blocking::Forbidden), RowRead::WouldBlock));
    assert!(matches!(row(recent, Blocking::Forbidden), RowRead::Found(_)));
    assert_eq!(engine.reads.load(Ordering::Relaxed), before, "the engine was read");

    assert_eq!(revisions(2, all, Blocking::Allowed), Some(101));
    assert!(matches!(row(2, Blocking::Allowed), RowRead::Found(_)));
}

#[test]
fn a_streamed_range_that_is_not_continued_does_not_block_compactions() {
    let (store, _) = cold_store();
    let mut stream = store.range_stream(&range_of("a", "z")).unwrap();
    while stream.try_step(1 << 20).unwrap().is_some() {}
    apply_next(&store, &put("cold00", false));
    let compaction = CompactionRequest { revision: store.revision(), physical: true };
    apply_next(&store, &Command::from(Op::Compaction(compaction))).outcome.unwrap();
    while store.compact_step().unwrap() {}
    assert_eq!(store.sizes().history_bytes, 0);
    assert!(matches!(stream.step(1 << 20), Err(ReadError::Refused(Refusal::Compacted))));
}

pub(super) fn compare(key: &str, target: CompareTarget, target_union: TargetUnion) -> Compare {
    let (target, target_union) = (target.into(), Some(target_union));
    Compare { key: key.into(), target, target_union, ..Default::default() }
}

/// An update as Kubernetes makes it: a put if the condition holds, else a read.
fn update(key: &str, condition: Compare) -> Command {
    let Some(Op::Put(put)) = put(key, false).op else { unreachable!("it is a put") };
    let ops = |request| vec![RequestOp { request: Some(request) }];
    let success = ops(Request::RequestPut(put));
    let failure = ops(Request::RequestRange(range_of(key, "")));
    Command::from(Op::Txn(TxnRequest { compare: vec![condition], success, failure }))
}

#[test]
fn commands_that_read_from_the_engine_are_recognized() {
    let (store, engine) = cold_store();
    let delete = |key: &str, prev_kv| {
        let (key, range_end) = (key.into(), Vec::new());
        Command::from(Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv }))
    };
    let created = |key: &str, revision| {
        compare(key, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    };
    let has_value = |key: &str| compare(key, CompareTarget::Value, TargetUnion::Value(key.into()));
    for (what, command, needs_disk) in [
        ("a put", put("cold00", false), false),
        ("a put that returns what was there", put("cold01", true), true),
        ("the same, which is new", put("new", true), false),
        ("the same, which is recent", put("recent", true), false),
        ("a deletion", delete("cold02", false), false),
        ("a deletion that returns what was there", delete("cold03", true), true),
        ("an update that succeeds", update("cold04", created("cold04", 6)), false),
        ("an update that fails", update("cold05", created("cold05", 1)), true),
        ("an update by value", update("cold06", has_value("cold06")), true),
        ("an update by a recent value", update("recent", has_value("recent")), false),
    ] {
        assert_eq!(store.apply_would_block(&command), needs_disk, "{what}");
        let before = engine.reads.load(Ordering::Relaxed);
        apply_next(&store, &command).outcome.unwrap();
        let was_read = engine.reads.load(Ordering::Relaxed) > before;
        assert_eq!(was_read, needs_disk, "{what}");
    }
}

/// On the raft thread they would delay the heartbeats.
#[test]
fn commands_that_delete_many_keys_are_recognized() {
    let (store, _) = cold_store();
    apply_next(&store, &Command::from(Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })));
    let add = |number: usize| {
        let put = PutRequest { key: format!("m{number}").into(), lease: 7, ..Default::default() };
        apply_next(&store, &Command::from(Op::Put(put))).outcome.unwrap();
    };
    let delete = DeleteRangeRequest { key: "m".into(), range_end: "n".into(), prev_kv: false };
    let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(delete.clone())) }];
    let commands = [
        Op::DeleteRange(delete),
        Op::Txn(TxnRequest { success, ..Default::default() }),
        Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
    ]
    .map(Command::from);
    (0..thresholds().inline_deleted_keys).for_each(add);
    assert!(commands.iter().all(|command| !store.apply_would_block(command)));
    let count = RangeRequest { count_only: true, ..range_of("m", "n") };
    let success = vec![RequestOp { request: Some(Request::RequestRange(count)) }; 2];
    let two_ranges = Command::from(Op::Txn(TxnRequest { success, ..Default::default() }));
    assert!(store.apply_would_block(&two_ranges), "the ranges of a transaction share the limit");
    add(thresholds().inline_deleted_keys);
    assert!(commands.iter().all(|command| store.apply_would_block(command)));
}
