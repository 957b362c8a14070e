//! Checkpoints that are interrupted at every call they make to the engine.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::Harness;
use crate::Fatal;
use crate::engine::{Blocking, Engine, EngineStats, MemoryEngine, Reader, WriteBatch};
use crate::mvcc::persist::key_row::tests::versions_in;
use crate::mvcc::{Store, StoreOptions};

/// An engine that fails every call after the first few.
struct FailingEngine {
    inner: MemoryEngine,
    calls_left: AtomicUsize,
}

impl FailingEngine {
    fn call(&self) -> Result<(), Fatal> {
        let left = self.calls_left.load(Ordering::Relaxed);
        self.calls_left.store(left.saturating_sub(1), Ordering::Relaxed);
        match left {
            0 => Err(Fatal::Engine("cut off".into())),
            _ => Ok(()),
        }
    }
}

impl Engine for FailingEngine {
    fn reader(&self) -> Box<dyn Reader> {
        self.inner.reader()
    }

    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal> {
        self.call().and_then(|()| self.inner.apply(batch))
    }

    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal> {
        self.call().and_then(|()| self.inner.delete_many(keys))
    }

    fn flush(&self) -> Result<(), Fatal> {
        self.call().and_then(|()| self.inner.flush())
    }

    fn maintain(&self) -> Result<(), Fatal> {
        self.call().and_then(|()| self.inner.maintain())
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }
}

/// A key that does not fit into one row.
const LONG: &[u8] = &[b'h'; 1000];

/// A history whose second checkpoint writes and removes rows, and must do so in the right order. It
/// has a key that is deleted and compacted away, one whose tombstone never reaches the engine, one
/// that is overwritten, one that is created again, a large value, and a long key.
fn history(engine: MemoryEngine) -> Harness {
    let mut harness = Harness::new();
    harness.engine = engine;
    harness.store = super::open(&harness.engine);
    for key in [b"a", b"b", b"c", b"d", b"g", LONG] {
        harness.put(key, b"first");
        harness.put(key, &[7; 10_000]);
    }
    for lease in 1..=4 {
        harness.grant(lease, lease * 10);
    }
    harness.put_leased(b"l1", 1);
    harness.put_leased(b"l2", 1);
    harness.put_leased(b"l3", 2);
    harness.delete(b"a", b"");
    harness.store.checkpoint().unwrap();
    // One lease is revoked with its keys, one changes, one is granted again, and one never reaches
    // the engine.
    harness.put_leased(b"l2", 2);
    harness.revoke(1);
    harness.checkpoint_lease(2, 7);
    harness.revoke(3);
    harness.grant(3, 99);
    harness.put_leased(b"l4", 3);
    harness.grant(5, 50);
    harness.revoke(5);
    harness.put(b"b", b"second");
    harness.delete(b"c", b"d");
    harness.delete(b"g", b"");
    harness.delete(LONG, b"");
    harness.put(b"c", b"anew");
    harness.put(b"e", &vec![1; 550 << 10]);
    harness.put(b"f", &vec![2; 550 << 10]);
    let compacted = harness.model.revision - 1;
    harness.compact(compacted).unwrap();
    harness.complete_compactions();
    harness.put(b"b", b"third");
    harness
}

/// A history whose second checkpoint removes rows in many places, of keys that are gone from the
/// index.
fn long_history(engine: MemoryEngine) -> Harness {
    let mut harness = Harness::new();
    harness.engine = engine;
    harness.store = super::open(&harness.engine);
    for number in 0..400 {
        harness.put(format!("key{}", number % 130).as_bytes(), b"value");
    }
    harness.store.checkpoint().unwrap();
    harness.delete(b"key1", b"key9");
    harness.put(b"key100", b"anew");
    let compacted = harness.model.revision;
    harness.compact(compacted).unwrap();
    harness.complete_compactions();
    harness
}

/// Interrupts the second checkpoint of a history after every possible number of calls, on two
/// threads. Then simulates crashes that keep different numbers of the calls that were not flushed, in
/// steps of `kept_step`.
fn check_interrupted_checkpoints(
    history: fn(MemoryEngine) -> Harness,
    options: &StoreOptions,
    kept_step: usize,
) {
    let is_interrupted = |calls: &usize| !check_checkpoint(history, options, kept_step, *calls);
    std::thread::scope(|scope| {
        for first in [0, 1] {
            scope.spawn(move || (first..).step_by(2).take_while(is_interrupted).count());
        }
    });
}

/// Returns true if the checkpoint was complete after this number of calls.
fn check_checkpoint(
    history: fn(MemoryEngine) -> Harness,
    options: &StoreOptions,
    kept_step: usize,
    calls: usize,
) -> bool {
    let mut harness = history(MemoryEngine::new());
    // The same engine, but it fails after some calls.
    let failing =
        FailingEngine { inner: harness.engine.clone(), calls_left: AtomicUsize::new(calls) };
    let store = Store::open(Arc::new(failing), options.clone()).unwrap();
    let applied = store.applied().index as usize;
    for command in &harness.log[applied..] {
        super::apply_next(&store, command);
    }
    while store.compact_step().unwrap() {}
    let complete = store.checkpoint().is_ok();
    for kept in (0..=harness.engine.unflushed()).step_by(kept_step) {
        let crashed = harness.engine.after_crash(kept);
        harness.reopen(crashed);
        harness.check_all();
        harness.complete_compactions();
        harness.check_all();
        // What the interrupted checkpoint left behind does no harm later.
        harness.store.checkpoint().unwrap();
        let crashed = harness.engine.after_crash(0);
        harness.reopen(crashed);
        harness.check_all();
        assert_eq!(versions_in(&harness.engine).len(), harness.model.rows_after_compaction().len());
        assert_eq!(rows_in(&harness.engine, 0xE1), 0);
        assert_eq!(rows_in(&harness.engine, 0x03), harness.model.leases.len());
    }
    complete
}

/// Number of rows of a kind in the engine.
fn rows_in(engine: &MemoryEngine, kind: u8) -> usize {
    let mut rows = 0;
    let (start, end) = ([kind], [kind + 1]);
    let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
    let count = &mut |_: &[u8], _: &[u8]| {
        rows += 1;
        ControlFlow::Continue(())
    };
    engine.reader().scan(range, count).unwrap();
    rows
}

#[test]
#[ignore = "slow"]
fn an_interrupted_checkpoint_loses_nothing() {
    check_interrupted_checkpoints(history, &StoreOptions::default(), 1);
}

/// The engine is maintained all the time, and the next checkpoint is always due, so most rows stay
/// in the backlog.
#[test]
fn an_interrupted_removal_restores_no_deleted_keys() {
    let options = StoreOptions { recent_bytes_max: 0, rewrite_bytes: 1, ..StoreOptions::default() };
    check_interrupted_checkpoints(long_history, &options, 7);
}

#[test]
fn a_compaction_waits_for_a_delayed_checkpoint() {
    let mut harness = Harness::new();
    harness.put(b"a", b"value");
    harness.store.checkpoint().unwrap();
    harness.delete(b"a", b"");
    let compacted = harness.model.revision;
    harness.compact(compacted).unwrap();
    assert!(!harness.store.checkpoint_if(|_| false).unwrap());
    harness.complete_compactions();
    assert!(harness.store.compaction_finished() < compacted);
    harness.store.checkpoint().unwrap();
    let crashed = harness.engine.after_crash(0);
    harness.reopen(crashed);
    harness.check_all();
    harness.complete_compactions();
    harness.check_all();
    assert_eq!(harness.store.compaction_finished(), compacted);
}

#[test]
fn damaged_rows_are_reported_when_they_are_read() {
    let mut harness = Harness::new();
    harness.put(b"key", b"value");
    harness.grant(7, 60);
    harness.store.checkpoint().unwrap();
    let mut rows = Vec::new();
    let everything = (Bound::Unbounded, Bound::Unbounded);
    harness
        .engine
        .reader()
        .scan(everything, &mut |key, row| {
            rows.push((Bytes::copy_from_slice(key), row.to_vec()));
            ControlFlow::Continue(())
        })
        .unwrap();
    for (key, mut row) in rows {
        let damaged = harness.engine.after_crash(usize::MAX);
        let open = || Store::open(Arc::new(damaged.clone()), StoreOptions::default());
        if key[0] == 0xF0 {
            // Values are not read when a store is opened. The engine checks them.
            damaged.delete_many(&[key]).unwrap();
            let opened = open().unwrap();
            let row = opened.row(crate::Revision::new(2, 0), Blocking::Allowed);
            assert!(matches!(row, Err(Fatal::Engine(_))));
            continue;
        }
        let mut batch = WriteBatch::default();
        row[0] ^= 1;
        batch.put(key, row);
        damaged.apply(batch).unwrap();
        assert!(open().is_err());
    }
}
