//! Reads ranges: at one revision, in bounded steps. Values that are not in RAM are read without
//! holding the lock.
//!
//! A range walks over the index, collects candidates and counts. Then it filters and sorts the
//! candidates. Then it reads the missing rows. Once it only has to count, it skips whole leaves
//! that have not changed since its revision.
//!
//! If a filter, or a limit after a sort, leaves out keys, the range filters and sorts during the walk
//! as well. Its memory thus depends on the size of the response, not on the number of keys.

mod candidate;
mod plan;

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};

use self::candidate::{Candidate, CandidateRow, RowPart, compare};
use self::plan::{Filter, RangePlan};
use crate::engine::Blocking;
use crate::mutants::{Bug, injected};
use crate::mvcc::index::key_list::KeyParts;
use crate::mvcc::index::leaf::Leaf;
use crate::mvcc::index::slot::Slot;
use crate::mvcc::index::{IndexVisitor, LeafAction};
use crate::mvcc::persist::rows;
use crate::mvcc::pins::Pin;
use crate::mvcc::state::State;
use crate::mvcc::store::Step;
use crate::mvcc::{Store, check, span_end};
use crate::{Fatal, ReadError, Refusal, thresholds};

pub(crate) use self::plan::ChunkBounds;

/// Candidates that a thread that must not block may move, to a larger buffer or to the response.
pub(crate) fn moved_candidates_max() -> usize {
    4 * thresholds().inline_candidates
}

/// A range in progress; see [`Store::range`].
pub struct RangeRead {
    store: Arc<Store>,
    work: RangeWork,
    /// `None` if the first step has completed the range.
    _pin: Option<Pin>,
}

impl Store {
    /// Begins a range at the current revision, or at the one asked for.
    ///
    /// # Errors
    /// When the request is malformed, or its revision is compacted or in the future.
    pub fn range(self: &Arc<Self>, request: &RangeRequest) -> Result<RangeRead, Refusal> {
        check::range(request)?;
        let state = self.state();
        let work = RangeWork::begin(&state, request, state.revision, state.compacted)?;
        let pin = (!work.is_done()).then(|| self.pin(work.plan.revision));
        Ok(RangeRead { store: self.clone(), work, _pin: pin })
    }
}

impl RangeRead {
    /// Does a bounded step of work. Callers yield between two calls.
    pub fn step(&mut self) -> Result<Step<RangeResponse>, ReadError> {
        Ok(self.work.step(&self.store)?)
    }

    /// Like [`RangeRead::step`], but never waits for the disk. `None` if the next step has to.
    pub fn try_step(&mut self) -> Result<Option<Step<RangeResponse>>, ReadError> {
        Ok(self.work.step_if(&self.store, Blocking::Forbidden)?)
    }

    /// Approximate bytes that the read holds in memory, including rows that it shares with the
    /// store, and rows that it has selected and not read yet.
    pub fn held_bytes(&self) -> usize {
        self.work.held_bytes()
    }
}

/// State of a range, without the pin that keeps its rows.
pub(crate) struct RangeWork {
    plan: RangePlan,
    stage: Stage,
    candidates: Vec<Candidate>,
    /// Number of live keys found.
    count: i64,
    /// Bytes of the keys and rows in `candidates`.
    bytes: usize,
    /// The value that `bytes` will have when the selected rows are read.
    expected_bytes: usize,
    /// Number of candidates at which the walk pauses to drop those that cannot be in the response.
    prune_at: usize,
    /// The rest of the walk during such a pause.
    paused_walk: Option<Walk>,
}

/// The keys that a walk has not visited yet.
struct Walk {
    from: Vec<u8>,
    end: Option<Vec<u8>>,
}

/// Result of reading rows in one step.
enum Fetched {
    All,
    /// The next step continues at this position.
    Until(usize),
    /// The next step continues at this position, and has to wait for the disk.
    Blocked(usize),
}

enum Stage {
    Walk(Walk),
    /// The walk has collected more than `inline_candidates`.
    Walked,
    /// Reads the rows that filtering and sorting need, from this position on.
    FetchForSort(usize, RowPart),
    /// Filters and sorts more than `inline_candidates`.
    Sort,
    /// Reads the rows of the response, from this position on.
    Fetch(usize),
    Done,
}

impl RangeWork {
    /// A range that finds nothing.
    pub(crate) fn empty(current: i64) -> Self {
        Self::new(RangePlan::new(&RangeRequest::default(), current, current))
    }

    fn new(plan: RangePlan) -> Self {
        let (candidates, count, bytes, expected_bytes, paused_walk) = Default::default();
        let (stage, prune_at) = (Stage::Done, plan.prune_at(0));
        Self { plan, stage, candidates, count, bytes, expected_bytes, prune_at, paused_walk }
    }

    /// Checks the revision against `current` and `compacted`, and does the first step.
    pub(crate) fn begin(
        state: &State,
        request: &RangeRequest,
        current: i64,
        compacted: i64,
    ) -> Result<Self, Refusal> {
        Self::begin_chunk(state, request, (current, compacted), ChunkBounds::WHOLE)
    }

    /// Like `begin`, for a part of a range.
    pub(crate) fn begin_chunk(
        state: &State,
        request: &RangeRequest,
        (current, compacted): (i64, i64),
        bounds: ChunkBounds,
    ) -> Result<Self, Refusal> {
        if request.revision > current {
            return Err(Refusal::FutureRevision);
        }
        let revision = match request.revision {
            1.. if !injected(Bug::IgnoresReadRevision) => request.revision,
            _ => current,
        };
        if revision < compacted && !injected(Bug::ReadsCompactedRevision) {
            return Err(Refusal::Compacted);
        }
        let mut work =
            Self::new(RangePlan { bounds, ..RangePlan::new(request, revision, current) });
        match &request.range_end[..] {
            [] => work.collect_key(state, &request.key),
            end => work.collect_range(state, &request.key, span_end(end)),
        }
        Ok(work)
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.bytes.max(self.expected_bytes) + self.candidates.capacity() * size_of::<Candidate>()
    }

    pub(crate) fn step(&mut self, store: &Store) -> Result<Step<RangeResponse>, Fatal> {
        Ok(self.step_if(store, Blocking::Allowed)?.expect("it may wait for the disk"))
    }

    /// Like `step`. `None` if the next step would wait for the disk and `blocking` forbids it.
    pub(crate) fn step_if(
        &mut self,
        store: &Store,
        blocking: Blocking,
    ) -> Result<Option<Step<RangeResponse>>, Fatal> {
        if blocking == Blocking::Forbidden && self.is_next_step_long() {
            return Ok(None);
        }
        let mut blocked = false;
        match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Done => return Ok(Some(Step::Done(self.respond()))),
            Stage::Walk(Walk { from, end }) => {
                if self.needs_larger_buffer() {
                    // Before the lock is taken, because it copies all candidates.
                    self.candidates.reserve(thresholds().step_keys);
                }
                self.collect_range(&store.state(), &from, end.as_deref())
            }
            Stage::Walked => self.select(),
            Stage::FetchForSort(next, part) => {
                match self.fetch(store, next..usize::MAX, part, blocking)? {
                    Fetched::All if self.has_many_candidates() => self.stage = Stage::Sort,
                    Fetched::All => self.filter_and_sort(),
                    Fetched::Until(next) => self.stage = Stage::FetchForSort(next, part),
                    Fetched::Blocked(next) => {
                        (self.stage, blocked) = (Stage::FetchForSort(next, part), true)
                    }
                }
            }
            Stage::Sort => self.filter_and_sort(),
            Stage::Fetch(next) => {
                match self.fetch(store, next..self.plan.limit, self.plan.row_part(), blocking)? {
                    Fetched::All => {}
                    Fetched::Until(next) => self.stage = Stage::Fetch(next),
                    Fetched::Blocked(next) => (self.stage, blocked) = (Stage::Fetch(next), true),
                }
            }
        }
        let may_respond = blocking == Blocking::Allowed || !self.is_next_step_long();
        Ok(match self.is_done() && may_respond {
            true => Some(Step::Done(self.respond())),
            false => (!blocked).then_some(Step::More),
        })
    }

    /// True if the time of the next step grows with the number of keys.
    fn is_next_step_long(&self) -> bool {
        match self.stage {
            Stage::Walked | Stage::Sort => true,
            Stage::Walk(_) => self.needs_larger_buffer(),
            Stage::Done => self.candidates.len() > moved_candidates_max(),
            Stage::FetchForSort(..) | Stage::Fetch(_) => false,
        }
    }

    /// True if there are many candidates, and those of the next step may not fit behind them.
    fn needs_larger_buffer(&self) -> bool {
        let count = self.candidates.len();
        let next_count = self.plan.candidates_max.min(count + thresholds().step_keys);
        count > moved_candidates_max() && next_count > self.candidates.capacity()
    }

    fn collect_key(&mut self, state: &State, key: &[u8]) {
        let found = state.index.find(key).and_then(|slot| slot.at(self.plan.revision));
        if let Some((record, generation)) = found.filter(|(record, _)| !record.is_tombstone()) {
            self.count = 1;
            if self.plan.candidates_max > 0 {
                let row = match state.row(record.revision()) {
                    Some(row) => CandidateRow::Loaded(row.kv.clone()),
                    None if self.plan.needs_keys() => CandidateRow::InEngine(key.into()),
                    None => CandidateRow::InEngine(Box::default()),
                };
                self.candidates = vec![Candidate { record, generation, key_bytes: key.len(), row }];
            }
        }
        self.finish_walk();
    }

    fn collect_range(&mut self, state: &State, from: &[u8], end: Option<&[u8]>) {
        let mut collector =
            CandidateCollector { work: self, state, budget: thresholds().step_keys, bytes: 0 };
        let rest = state.index.walk(from, end, &mut collector).filter(|_| !self.has_all_it_needs());
        match rest.map(|from| Walk { from, end: end.map(<[u8]>::to_vec) }) {
            Some(rest) if self.candidates.len() < self.prune_at => self.stage = Stage::Walk(rest),
            rest => {
                self.paused_walk = rest;
                self.finish_walk();
            }
        }
    }

    /// True if the rest of the range has no effect on the response.
    fn has_all_it_needs(&self) -> bool {
        !self.plan.bounds.counts_all && self.candidates.len() >= self.plan.candidates_max
    }

    fn has_many_candidates(&self) -> bool {
        self.candidates.len() > thresholds().inline_candidates
    }

    /// Called with the lock held, when the walk has ended or is paused.
    fn finish_walk(&mut self) {
        match self.has_many_candidates() {
            true => self.stage = Stage::Walked,
            false => self.select(),
        }
    }

    /// Decides which rows to read next.
    fn select(&mut self) {
        let part = match self.plan.sort.map(|(target, _)| target) {
            Some(SortTarget::Value) => RowPart::Whole,
            Some(SortTarget::Version | SortTarget::Create) => RowPart::Generation,
            _ if self.plan.filter.by_create() => RowPart::Generation,
            _ => return self.filter_and_sort(),
        };
        match self.expect_rows(usize::MAX, part) {
            true => self.stage = Stage::FetchForSort(0, part),
            false => self.filter_and_sort(),
        }
    }

    /// Counts the bytes of the rows that the first `count` candidates lack. True if there are any.
    fn expect_rows(&mut self, count: usize, part: RowPart) -> bool {
        let (mut has_any, mut bytes) = (false, self.bytes);
        for candidate in self.candidates.iter().take(count).filter(|it| it.lacks(part)) {
            has_any = true;
            bytes += candidate.bytes_of(part);
        }
        self.expected_bytes = bytes;
        has_any
    }

    fn filter_and_sort(&mut self) {
        let RangePlan { limit, sort, filter, .. } = self.plan;
        if filter != Filter::NONE {
            self.candidates.retain(|candidate| filter.matches(candidate));
        }
        if let Some((target, order)) = sort {
            self.candidates.sort_by(|a, b| match order {
                SortOrder::Descend => compare(target, b, a),
                _ => compare(target, a, b),
            });
        }
        if sort.is_some() || filter != Filter::NONE {
            self.candidates.truncate(limit.saturating_add(1));
            self.bytes = self.candidates.iter().map(Candidate::held_bytes).sum();
        }
        if let Some(rest) = self.paused_walk.take() {
            return self.resume_walk(rest);
        }
        if self.plan.bounds.bytes_max < usize::MAX {
            let mut bytes = 0;
            let fits = |candidate: &&Candidate| {
                let before = bytes;
                bytes += candidate.bytes_of(self.plan.row_part());
                before <= self.plan.bounds.bytes_max
            };
            self.plan.limit = self.candidates.iter().take(limit).take_while(fits).count();
        }
        let needs_fetch = self.expect_rows(self.plan.limit, self.plan.row_part());
        self.stage = if needs_fetch { Stage::Fetch(0) } else { Stage::Done };
    }

    fn resume_walk(&mut self, rest: Walk) {
        let kept = self.candidates.len();
        self.prune_at = self.plan.prune_at(kept);
        if self.plan.sort.is_none() && kept > self.plan.limit {
            // The other keys come after these, so they only have to be counted.
            self.plan.candidates_max = kept;
        }
        (self.stage, self.expected_bytes) = (Stage::Walk(rest), self.bytes);
    }

    /// Reads the rows at `positions`, as many as one step may.
    fn fetch(
        &mut self,
        store: &Store,
        positions: Range<usize>,
        part: RowPart,
        blocking: Blocking,
    ) -> Result<Fetched, Fatal> {
        let (mut rows, mut bytes, mut fetched) = (0, 0, Fetched::All);
        let mut wanted = Vec::new();
        let found = self.candidates.iter_mut().enumerate();
        for (position, candidate) in found.take(positions.end).skip(positions.start) {
            if !candidate.lacks(part) {
                continue;
            }
            if rows == thresholds().step_rows || bytes >= thresholds().step_row_bytes {
                fetched = Fetched::Until(position);
                break;
            }
            rows += 1;
            let at = candidate.record.revision();
            match candidate.generation.filter(|_| part == RowPart::Head) {
                // The index has all that the response needs.
                Some(generation) => {
                    let head = rows::encode(candidate.key(), generation, at.main, b"", 0);
                    self.bytes += candidate.load(head, RowPart::Whole);
                }
                None => {
                    bytes += candidate.bytes_of(RowPart::Whole);
                    wanted.push(at);
                }
            }
        }
        if wanted.is_empty() {
            return Ok(fetched);
        }
        let Some(rows) = store.read_many(&wanted, blocking)? else {
            return Ok(Fetched::Blocked(positions.start));
        };
        let lacking = self.candidates[positions.start..].iter_mut().filter(|it| it.lacks(part));
        for (row, candidate) in rows.into_iter().zip(lacking) {
            self.bytes += candidate.load(row, part);
        }
        Ok(fetched)
    }

    fn respond(&mut self) -> RangeResponse {
        let RangePlan { limit, keys_only, .. } = self.plan;
        // As in etcd: with `keys_only` it reads the rows only to sort them by value, and only then
        // returns leases.
        let with_lease = self.plan.sorts_by_value();
        let more = self.candidates.len() > limit;
        let kvs = std::mem::take(&mut self.candidates).into_iter().take(limit);
        let kvs = kvs.map(|candidate| match candidate.row {
            CandidateRow::Loaded(row) if keys_only && with_lease => rows::without_value(row),
            CandidateRow::Loaded(row) if keys_only => rows::head(row),
            CandidateRow::Loaded(row) => row,
            CandidateRow::InEngine(_) => unreachable!("all rows of the response were read"),
        });
        // `collect` would keep the buffer of all candidates.
        let mut selected = Vec::with_capacity(kvs.len());
        selected.extend(kvs);
        RangeResponse {
            header: Some(ResponseHeader { revision: self.plan.current, ..Default::default() }),
            kvs: selected,
            more,
            count: self.count,
        }
    }
}

/// Collects candidates during a walk.
struct CandidateCollector<'w, 's> {
    work: &'w mut RangeWork,
    state: &'s State,
    /// Number of keys and leaves that may still be visited.
    budget: usize,
    /// Bytes of the keys of this step that may be dropped, and of their values if a sort needs them.
    bytes: usize,
}

impl<'s> IndexVisitor<'s> for CandidateCollector<'_, 's> {
    fn leaf(&mut self, leaf: &Leaf) -> LeafAction {
        let full = self.work.candidates.len() >= self.work.plan.candidates_max;
        if !full || leaf.newest() > self.work.plan.revision {
            return LeafAction::Enter;
        }
        if self.budget == 0 || self.work.has_all_it_needs() {
            return LeafAction::Stop;
        }
        self.budget -= 1;
        self.work.count += i64::from(leaf.live());
        LeafAction::Skip
    }

    fn slot(&mut self, key: KeyParts<'s>, slot: &'s Slot) -> ControlFlow<()> {
        if self.budget == 0
            || self.bytes >= thresholds().step_pruned_bytes
            || self.work.has_all_it_needs()
        {
            return ControlFlow::Break(());
        }
        self.budget -= 1;
        let found = slot.at(self.work.plan.revision);
        if let Some((record, generation)) = found.filter(|(record, _)| !record.is_tombstone()) {
            self.work.count += 1;
            if self.work.candidates.len() < self.work.plan.candidates_max {
                let row = match self.state.row(record.revision()) {
                    Some(row) => CandidateRow::Loaded(row.kv.clone()),
                    None if self.work.plan.needs_keys() => {
                        CandidateRow::InEngine(key.to_vec().into())
                    }
                    None => CandidateRow::InEngine(Box::default()),
                };
                let candidate = Candidate { record, generation, key_bytes: key.len(), row };
                self.work.bytes += candidate.held_bytes();
                if self.work.prune_at < usize::MAX {
                    let needs_value = self.work.plan.sorts_by_value();
                    self.bytes += key.len() + if needs_value { record.value_bytes() } else { 0 };
                }
                self.work.candidates.push(candidate);
            }
        }
        ControlFlow::Continue(())
    }
}
