//! Tests of the whole store. They compare it with a simple model of etcd's rules.

mod alarms;
mod basics;
mod blocking;
mod crash;
mod growth;
mod lengths;
mod members;
mod memory;
mod model;
mod random;
mod usage;

use std::sync::Arc;

use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseCheckpoint, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse,
};
use proto::internal::{Command, command::Op};

use self::model::{Model, ModelResponse};
use super::{
    ApplyInput, ApplyResult, ChangeEvent, HistoryLimits, KeySpan, Lease, Response, RevisionEvents,
    Step, Store, StoreOptions, StoredRow,
};
use crate::engine::{Blocking, Engine, MemoryEngine};
use crate::{LogId, ReadError, Refusal};

/// A store, the commands applied to it, and a model with the same commands.
pub(super) struct Harness {
    pub(super) engine: MemoryEngine,
    pub(super) store: Arc<Store>,
    model: Model,
    pub(super) log: Vec<Command>,
    /// Events by main revision, as they were published.
    pub(super) published: Vec<Arc<RevisionEvents>>,
}

impl Harness {
    pub(super) fn new() -> Self {
        let engine = MemoryEngine::new();
        let store = Store::open(Arc::new(engine.clone()), StoreOptions::default()).unwrap();
        Self { engine, store, model: Model::new(), log: Vec::new(), published: Vec::new() }
    }

    pub(super) fn apply(&mut self, op: Op) -> Result<Response, Refusal> {
        let command = Command::from(op);
        let applied = apply_next(&self.store, &command);
        self.log.push(command);
        self.published.extend(applied.events);
        applied.outcome
    }

    /// Applies a command to the store and the model, and compares the responses.
    pub(super) fn check(&mut self, op: Op) {
        let expected = match &op {
            Op::Put(put) => self.model.put(put),
            Op::DeleteRange(delete) => Ok(self.model.delete(delete)),
            Op::Txn(txn) => self.model.txn(txn),
            Op::LeaseGrant(grant) => self.model.grant(grant.id, grant.ttl),
            Op::LeaseRevoke(revoke) => self.model.revoke(revoke.id),
            other => panic!("no model of {other:?}"),
        };
        let answer = self.apply(op).map(|response| match response {
            Response::Put(put) => ModelResponse::from(put),
            Response::DeleteRange(delete) => ModelResponse::from(delete),
            Response::Txn(txn) => ModelResponse::from(txn),
            Response::LeaseGrant(grant) => ModelResponse::from(grant),
            Response::LeaseRevoke(revoke) => {
                ModelResponse::Revoke { revision: revoke.header.unwrap().revision }
            }
            other => panic!("no model of {other:?}"),
        });
        assert_eq!(answer, expected);
        assert_eq!(self.store.revision(), self.model.revision);
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) -> i64 {
        let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        self.check(Op::Put(put));
        self.model.revision
    }

    pub(super) fn delete(&mut self, key: &[u8], range_end: &[u8]) {
        let (key, range_end) = (key.into(), range_end.into());
        self.check(Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true }));
    }

    pub(super) fn put_leased(&mut self, key: &[u8], lease: i64) {
        let (key, value) = (key.into(), b"leased".into());
        self.check(Op::Put(PutRequest { key, value, lease, ..Default::default() }));
    }

    pub(super) fn grant(&mut self, id: i64, ttl: i64) {
        self.check(Op::LeaseGrant(LeaseGrantRequest { id, ttl }));
    }

    pub(super) fn revoke(&mut self, id: i64) {
        self.check(Op::LeaseRevoke(LeaseRevokeRequest { id }));
    }

    /// Applies a lease checkpoint with the remaining TTL of a lease.
    pub(super) fn checkpoint_lease(&mut self, id: i64, remaining_ttl: i64) {
        self.model.checkpoint_lease(id, remaining_ttl);
        let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl }];
        let request = LeaseCheckpointRequest { checkpoints };
        assert_eq!(self.apply(Op::LeaseCheckpoint(request)), Ok(Response::None));
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<(), Refusal> {
        let request = CompactionRequest { revision, physical: false };
        let result = self.apply(Op::Compaction(request)).map(|_| ());
        assert_eq!(result, self.model.compact(revision));
        result
    }

    pub(super) fn complete_compactions(&self) {
        while self.store.compact_step().unwrap() {}
    }

    pub(super) fn check_range(&self, request: &RangeRequest) {
        let answer = range(&self.store, request).map(ModelResponse::from);
        assert_eq!(answer, self.model.range(request), "{request:?}");
    }

    /// Continues with the engine as a crash has left it, and replays the log entries that it lacks.
    pub(super) fn reopen(&mut self, engine: MemoryEngine) {
        self.engine = engine;
        self.store =
            Store::open(Arc::new(self.engine.clone()), self.store.options.clone()).unwrap();
        let applied = self.store.applied().index as usize;
        for command in &self.log[applied..] {
            apply_next(&self.store, command);
        }
    }

    /// Compares the whole state with the model.
    pub(super) fn check_all(&mut self) {
        let (store, model) = (&self.store, &self.model);
        assert_eq!((store.revision(), store.compacted()), (model.revision, model.compacted));
        let source = store.snapshot_source();
        let rows: Vec<StoredRow> = source.rows().collect::<Result<_, _>>().unwrap();
        let expected: Vec<StoredRow> =
            model.rows_after_compaction().into_iter().map(|at| model.stored(at)).collect();
        assert_eq!(rows, expected);
        for revision in model.compacted.max(1)..=model.revision {
            let all =
                RangeRequest { key: vec![0], range_end: vec![0], revision, ..Default::default() };
            self.check_range(&all);
        }
        let leases: Vec<Lease> = model.leases.values().copied().collect();
        assert_eq!((store.leases(), source.leases), (leases.clone(), leases));
        for id in model.leases.keys() {
            assert_eq!(store.lease_keys(*id), Some(model.attached(*id)));
        }
        let (live, rest) = model.bytes();
        let sizes = store.sizes();
        assert_eq!((sizes.live_bytes, sizes.keys), (live, model.live(model.revision).len() as u64));
        if store.compaction_finished() == model.compacted {
            assert_eq!(sizes.history_bytes, rest);
        }
        self.check_usage();
        // At the compacted revision itself, only the last change of each key is left.
        self.check_history(model.compacted.max(0) + 1);
    }

    /// Reads the events from a revision on, a few at a time, and compares with what was published.
    pub(super) fn check_history(&self, from: i64) {
        for span in [
            KeySpan::Key(b"a"),
            KeySpan::Range { start: b"a", end: Some(b"c") },
            KeySpan::Range { start: b"b", end: None },
            KeySpan::Range { start: b"\0", end: None },
        ] {
            self.check_history_of(span, from);
        }
    }

    fn check_history_of(&self, span: KeySpan<'_>, from: i64) {
        let limits = HistoryLimits { revisions: 3, bytes: 1 << 20 };
        let mut next = from;
        let mut seen = Vec::new();
        while next <= self.model.revision {
            let history =
                self.store.history(next, limits, span, Blocking::Allowed).unwrap().unwrap();
            assert!(history.next > next && history.events.len() <= 3);
            if let Some(first) = history.events.first() {
                assert!(self.store.next_change(next, span).unwrap().unwrap_or(next) <= first.main);
            }
            seen.extend(history.events.iter().flat_map(|events| describe(events, span)));
            next = history.next;
        }
        let published = self.published.iter().filter(|events| events.main >= from);
        let expected: Vec<String> = published.flat_map(|events| describe(events, span)).collect();
        assert_eq!(seen, expected, "{span:?}");
    }
}

/// Describes the wanted events as text, without the previous version, which a compaction may have
/// removed.
fn describe(events: &RevisionEvents, span: KeySpan<'_>) -> Vec<String> {
    let wanted = events.events.iter().filter(|event| span.contains(event.key()));
    let describe_event = |event: &ChangeEvent| {
        format!(
            "{} {:?} {:?} {:?} {}",
            events.main,
            event.kind,
            event.key(),
            event.kv,
            event.create
        )
    };
    wanted.map(describe_event).collect()
}

pub(super) fn open(engine: &MemoryEngine) -> Arc<Store> {
    let shared: Arc<dyn Engine> = Arc::new(engine.clone());
    Store::open(shared, StoreOptions::default()).unwrap()
}

pub(crate) fn apply_next(store: &Store, command: &Command) -> ApplyResult {
    let index = store.applied().index + 1;
    store.apply(LogId { term: 1, index }, ApplyInput::Command(command)).unwrap()
}

pub(super) fn run<T>(mut step: impl FnMut() -> Result<Step<T>, ReadError>) -> Result<T, ReadError> {
    loop {
        if let Step::Done(done) = step()? {
            return Ok(done);
        }
    }
}

pub(super) fn refused<T>(result: Result<T, ReadError>) -> Result<T, Refusal> {
    result.map_err(|error| match error {
        ReadError::Refused(refusal) => refusal,
        ReadError::Fatal(fatal) => panic!("{fatal}"),
    })
}

pub(super) fn range(store: &Arc<Store>, request: &RangeRequest) -> Result<RangeResponse, Refusal> {
    let mut read = store.range(request)?;
    refused(run(|| read.step()))
}
