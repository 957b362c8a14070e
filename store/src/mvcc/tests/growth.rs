//! Costs that must stay small with many keys, versions or writes.

use std::ops::Bound;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use proto::internal::Command;
use proto::internal::command::Op;

use super::Harness;
use crate::disk::allocated_bytes;
use crate::engine::{
    Engine, EngineStats, MemoryEngine, Reader, SledEngine, SledOptions, Visit, WriteBatch,
};
use crate::mvcc::index::Index;
use crate::mvcc::index::slot::Record;
use crate::mvcc::{Store, StoreOptions};
use crate::{Fatal, Revision};

#[test]
fn the_index_uses_little_memory_besides_its_keys() {
    let random = |n: u64| n.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    for order in [(|n| n) as fn(u64) -> u64, random] {
        let mut index = Index::new();
        let (mut key_bytes, keys) = (0, 100_000);
        for n in 0..keys {
            let key = format!("/registry/pods/default/pod-{:016x}", order(n));
            key_bytes += key.len();
            index.put(
                key.as_bytes(),
                Record::put(Revision::new(n as i64 + 2, 0), 256, false),
                None,
            );
        }
        let per_key = (index.heap_bytes() - key_bytes.min(index.heap_bytes())) / keys as usize;
        assert!(per_key <= 80, "{per_key} bytes a key");
    }
}

fn apply(store: &Store, op: Op) {
    super::apply_next(store, &Command::from(op));
}

#[test]
fn the_cost_of_overwriting_one_key_is_not_quadratic() {
    let harness = Harness::new();
    let put = PutRequest { key: b"hot".to_vec(), value: vec![1; 8], ..Default::default() };
    for round in 0..40_i64 {
        for _ in 0..5_000 {
            apply(&harness.store, Op::Put(put.clone()));
        }
        if round % 10 == 9 {
            // Each compaction removes a few records from the front of a long history.
            let revision = harness.store.revision() - 30_000;
            apply(&harness.store, Op::Compaction(CompactionRequest { revision, physical: false }));
            harness.complete_compactions();
        }
    }
    let sizes = harness.store.sizes();
    assert_eq!(sizes.live_bytes, 3 + 8 + 24);
    assert_eq!(sizes.history_bytes, 30_000 * (3 + 8 + 24));
}

/// An engine so slow that a client writes before each scan.
#[derive(Default)]
struct SlowEngine {
    inner: MemoryEngine,
    maintained: AtomicU32,
    writes_to: Arc<OnceLock<Weak<Store>>>,
}

struct SlowReader {
    inner: Box<dyn Reader>,
    writes_to: Arc<OnceLock<Weak<Store>>>,
}

const VALUE_BYTES: usize = 4096;

impl Reader for SlowReader {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        self.inner.get(key)
    }

    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal> {
        if let Some(store) = self.writes_to.get().and_then(Weak::upgrade) {
            let (key, value) = (store.revision().to_be_bytes(), vec![1; VALUE_BYTES]);
            let put = PutRequest { key: key.to_vec(), value, ..Default::default() };
            apply(&store, Op::Put(put));
        }
        self.inner.scan(range, visit)
    }
}

impl Engine for SlowEngine {
    fn reader(&self) -> Box<dyn Reader> {
        let writes_to = self.writes_to.clone();
        Box::new(SlowReader { inner: self.inner.reader(), writes_to })
    }

    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal> {
        self.inner.apply(batch)
    }

    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal> {
        self.inner.delete_many(keys)
    }

    fn flush(&self) -> Result<(), Fatal> {
        self.inner.flush()
    }

    fn maintain(&self) -> Result<(), Fatal> {
        self.maintained.fetch_add(1, Relaxed);
        self.inner.maintain()
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }
}

#[test]
fn writes_during_a_compaction_stay_within_the_memory_limit() {
    const RECENT_BYTES_MAX: usize = 16 * VALUE_BYTES;
    const STEP_WRITES: u64 = 4;
    let writes_to = Arc::new(OnceLock::new());
    let engine = SlowEngine { writes_to: writes_to.clone(), ..SlowEngine::default() };
    let store = Arc::new(Store::open(Arc::new(engine), StoreOptions::default()).unwrap());
    for key in 0..20_000_u32 {
        let put = PutRequest { key: key.to_le_bytes().to_vec(), ..Default::default() };
        apply(&store, Op::Put(put));
    }
    store.checkpoint().unwrap();
    let revision = store.revision();
    apply(&store, Op::Compaction(CompactionRequest { revision, physical: false }));
    writes_to.set(Arc::downgrade(&store)).unwrap();
    let mut rounds = 0;
    while store.compact(RECENT_BYTES_MAX).unwrap() {
        let waiting = store.sizes().recent_bytes;
        assert!(waiting < RECENT_BYTES_MAX as u64 + STEP_WRITES * 2 * VALUE_BYTES as u64);
        store.checkpoint().unwrap();
        rounds += 1;
    }
    assert_eq!(store.compaction_finished(), revision);
    assert!(rounds > 3, "{} bytes were written meanwhile", store.sizes().live_bytes);
}

#[test]
fn the_engine_stays_open_only_while_checkpoints_follow_each_other() {
    let engine = Arc::new(SlowEngine::default());
    let options = StoreOptions { recent_bytes_max: 4 * VALUE_BYTES, ..StoreOptions::default() };
    let store = Store::open(engine.clone(), options).unwrap();
    let put = || {
        let value = vec![1; VALUE_BYTES];
        apply(&store, Op::Put(PutRequest { key: "k".into(), value, ..Default::default() }));
        true
    };
    let checkpoint_with_writes = || assert!(store.checkpoint_if(|_| put()).unwrap());
    let maintained = || engine.maintained.swap(0, Relaxed);
    put();
    (0..3).for_each(|_| checkpoint_with_writes());
    assert_eq!(maintained(), 0);
    (0..2).for_each(|_| store.finish_checkpoints().unwrap());
    assert_eq!(maintained(), 1);
    store.checkpoint().unwrap();
    assert_eq!(maintained(), 1);

    let revision = store.revision();
    apply(&store, Op::Compaction(CompactionRequest { revision, physical: false }));
    while store.compact(usize::MAX).unwrap() {}
    checkpoint_with_writes();
    assert_eq!(maintained(), 1, "removals are flushed by their checkpoint");
    checkpoint_with_writes();
    store.retire().unwrap();
    assert_eq!(maintained(), 1);
}

#[test]
fn an_engine_under_load_is_maintained_after_enough_bytes() {
    let engine = Arc::new(SlowEngine::default());
    let options = StoreOptions { recent_bytes_max: 0, rewrite_bytes: 4000, ..Default::default() };
    let store = Store::open(engine.clone(), options).unwrap();
    let put = |n: u8| {
        apply(&store, Op::Put(PutRequest { key: vec![n; 500], ..Default::default() }));
        true
    };
    (0..80).for_each(|n| assert!(store.checkpoint_if(|_| put(n)).unwrap() && put(n + 100)));
    let maintained = engine.maintained.load(Relaxed);
    assert!((15..40).contains(&maintained), "{maintained}");
}

/// No client writes after the compaction.
#[test]
fn an_idle_store_frees_the_disk_space_of_removed_values() {
    let dir = tempfile::tempdir().unwrap();
    let engine = SledEngine::open(&dir.path().join("db"), SledOptions::default()).unwrap();
    let options = StoreOptions { recent_bytes_max: 1 << 20, ..StoreOptions::default() };
    let store = Store::open(Arc::new(engine), options).unwrap();
    let key = |n: usize| format!("{n:03}").into_bytes();
    for n in 0..300 {
        let value = vec![1; 100_000];
        apply(&store, Op::Put(PutRequest { key: key(n), value, ..Default::default() }));
        if store.checkpoint_due() {
            store.checkpoint().unwrap();
        }
    }
    store.checkpoint().unwrap();
    let before = allocated_bytes(dir.path());
    for n in (0..300).filter(|n| n % 10 > 0) {
        apply(&store, Op::DeleteRange(DeleteRangeRequest { key: key(n), ..Default::default() }));
    }
    let revision = store.revision();
    apply(&store, Op::Compaction(CompactionRequest { revision, physical: false }));
    while store.compact(usize::MAX).unwrap() {}
    // What the maintenance thread does.
    assert!(store.checkpoint_due());
    store.checkpoint().unwrap();
    while store.free_unused_space().unwrap() {}
    let after = allocated_bytes(dir.path());
    assert!(before > 30_000_000 && after < 5_000_000, "{before} to {after} bytes");
}

/// Other writes need not wait for the checkpoint of a deletion that could not be divided.
#[test]
fn a_single_large_deletion_is_no_backlog() {
    let store = Harness::new().store;
    for n in 0..1000 {
        let key = format!("{n:03}").into_bytes();
        apply(&store, Op::Put(PutRequest { key, ..Default::default() }));
    }
    store.checkpoint().unwrap();
    let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    apply(&store, Op::DeleteRange(all));
    let sizes = store.sizes();
    assert!(sizes.recent_bytes > 200_000 && store.backlog_bytes() < 1000, "{sizes:?}");
    for n in 0..1000 {
        let key = format!("{n:03}").into_bytes();
        apply(&store, Op::Put(PutRequest { key, ..Default::default() }));
    }
    assert!(store.backlog_bytes() > 200_000, "{:?}", store.sizes());
}

#[test]
fn a_compacted_deletion_does_not_hide_the_backlog() {
    let store = Harness::new().store;
    let put = |n: u32| {
        let key = format!("{n:03}").into_bytes();
        apply(&store, Op::Put(PutRequest { key, ..Default::default() }));
    };
    (0..1000).for_each(put);
    let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    apply(&store, Op::DeleteRange(all));
    put(0);
    apply(
        &store,
        Op::Compaction(CompactionRequest { revision: store.revision(), physical: false }),
    );
    while store.compact_step().unwrap() {}
    (0..100).for_each(put);
    assert!(store.backlog_bytes() > 20_000, "{:?}", store.sizes());
}

/// A stream that its client does not read holds one chunk.
#[test]
fn a_chunk_of_a_streamed_range_has_few_large_values() {
    let harness = Harness::new();
    for n in 0..20 {
        let (key, value) = (vec![b'k', n], vec![1; 100_000]);
        apply(&harness.store, Op::Put(PutRequest { key, value, ..Default::default() }));
    }
    let everything = RangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    let mut stream = harness.store.range_stream(&everything).unwrap();
    let mut found = 0;
    while let Some(chunk) = super::run(|| stream.step(150_000)).unwrap() {
        assert!(chunk.kvs.len() <= 2, "{} values", chunk.kvs.len());
        found += chunk.kvs.len();
    }
    assert_eq!(found, 20);
}
