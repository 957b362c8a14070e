//! The conditions of a transaction.

use std::cmp::Ordering;

use proto::EncodedKeyValue;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::{Compare, RangeRequest};

use crate::Fatal;
use crate::engine::Blocking;
use crate::mutants::{Bug, injected};
use crate::mvcc::Store;
use crate::mvcc::persist::rows::{self, KeyValueFields};
use crate::mvcc::read::range::{ChunkBounds, RangeWork};
use crate::mvcc::state::State;
use crate::mvcc::store::Step;

/// Bounds of the keys of a condition that are in memory at a time.
const CHUNK_KEYS: i64 = 1024;
const CHUNK_BOUNDS: ChunkBounds = ChunkBounds { bytes_max: 1 << 20, counts_all: false };

/// Evaluates one condition in bounded steps, at one revision.
pub(crate) struct CompareWork {
    /// Reads the next chunk of the keys, if the index is not enough to decide the condition.
    range: RangeWork,
    revision: i64,
    result: Option<bool>,
}

/// Begins to read the keys of a condition from `key` on.
fn begin_chunk(state: &State, compare: &Compare, key: Vec<u8>, revision: i64) -> RangeWork {
    let target = CompareTarget::try_from(compare.target);
    let request = RangeRequest {
        key,
        range_end: compare.range_end.clone(),
        limit: CHUNK_KEYS,
        keys_only: !matches!(target, Ok(CompareTarget::Value | CompareTarget::Lease)),
        ..RangeRequest::default()
    };
    RangeWork::begin_chunk(state, &request, (revision, -1), CHUNK_BOUNDS)
        .expect("the current revision is neither compacted nor in the future")
}

impl CompareWork {
    /// Begins at `revision`, which must be the current one, or pinned.
    pub(crate) fn begin(state: &State, compare: &Compare, revision: i64) -> Self {
        let result = decide_in_memory(state, compare, revision);
        let range = match result {
            Some(_) => RangeWork::empty(revision),
            None => begin_chunk(state, compare, compare.key.clone(), revision),
        };
        Self { range, revision, result }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.range.held_bytes()
    }

    pub(crate) fn step(&mut self, store: &Store, compare: &Compare) -> Result<Step<bool>, Fatal> {
        Ok(self.step_if(store, compare, Blocking::Allowed)?.expect("it may wait for the disk"))
    }

    /// Like `step`. `None` if the next step would wait for the disk and `blocking` forbids it.
    pub(crate) fn step_if(
        &mut self,
        store: &Store,
        compare: &Compare,
        blocking: Blocking,
    ) -> Result<Option<Step<bool>>, Fatal> {
        if let Some(result) = self.result {
            return Ok(Some(Step::Done(result)));
        }
        let chunk = match self.range.step_if(store, blocking)? {
            Some(Step::Done(chunk)) => chunk,
            unfinished => return Ok(unfinished.map(|_| Step::More)),
        };
        let holds = holds_for_all(compare, &chunk.kvs);
        let Some(last) = chunk.kvs.last().filter(|_| holds && chunk.more) else {
            return Ok(Some(Step::Done(holds)));
        };
        self.range = begin_chunk(&store.state(), compare, rows::key_after(last), self.revision);
        Ok(Some(Step::More))
    }
}

/// Decides a condition on a single key whose row is in RAM, or for which the index has enough.
/// `None` otherwise.
pub(crate) fn decide_in_memory(state: &State, compare: &Compare, revision: i64) -> Option<bool> {
    if !compare.range_end.is_empty() {
        return None;
    }
    let found = state.index.find(&compare.key).and_then(|slot| slot.at(revision));
    let Some((record, generation)) = found.filter(|(record, _)| !record.is_tombstone()) else {
        return Some(holds_for_all(compare, &[]));
    };
    if let Some(row) = state.row(record.revision()) {
        return Some(holds_for_all(compare, std::slice::from_ref(&row.kv)));
    }
    let needs_row = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => true,
        Ok(CompareTarget::Lease) => record.is_leased(),
        _ => false,
    };
    let fields =
        KeyValueFields { generation: generation?, main: record.main, ..KeyValueFields::default() };
    (!needs_row).then(|| holds(compare, &fields, b""))
}

/// True if the condition holds for all keys. Without any key, it must hold for a key whose numbers
/// are all zero. A condition on the value of a missing key is always false, for `NotEqual`, too.
fn holds_for_all(compare: &Compare, kvs: &[EncodedKeyValue]) -> bool {
    if kvs.is_empty() {
        let by_value = compare.target == CompareTarget::Value as i32;
        return !by_value && holds(compare, &KeyValueFields::default(), b"");
    }
    kvs.iter().all(|kv| {
        let fields = rows::own_fields(kv);
        holds(compare, &fields, &kv.as_bytes()[fields.value.clone()])
    })
}

/// Evaluates a condition for one key. An operand of another kind than the target counts as zero, as
/// in etcd.
fn holds(compare: &Compare, fields: &KeyValueFields, value: &[u8]) -> bool {
    let operand = compare.target_union.as_ref();
    let number = |number: i64, pick: fn(&TargetUnion) -> Option<i64>| {
        number.cmp(&operand.and_then(pick).unwrap_or(0))
    };
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => match operand {
            Some(TargetUnion::Value(operand)) => value.cmp(operand),
            _ => value.cmp(b""),
        },
        Ok(CompareTarget::Version) => number(fields.generation.version, |operand| match operand {
            TargetUnion::Version(version) => Some(*version),
            _ => None,
        }),
        Ok(CompareTarget::Create) => number(fields.generation.created, |operand| match operand {
            TargetUnion::CreateRevision(revision) => Some(*revision),
            _ => None,
        }),
        Ok(CompareTarget::Mod) => number(fields.main, |operand| match operand {
            TargetUnion::ModRevision(revision) => Some(*revision),
            _ => None,
        }),
        Ok(CompareTarget::Lease) => number(fields.lease, |operand| match operand {
            TargetUnion::Lease(lease) => Some(*lease),
            _ => None,
        }),
        Err(_) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq() || injected(Bug::GuardsAlwaysHold),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
