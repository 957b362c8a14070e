//! Deferred deletions. A deletion of a million keys takes most of a second, and the commands after it
//! would wait. So applying it only takes its revision and counts its keys. The tombstones are added
//! afterwards, in steps, while later commands are applied.
//!
//! # Invariants
//! - There is at most one deferred deletion.
//! - In a transaction, no later operation uses its keys. The other changes are visible at once, and
//!   their events follow with those of the deletion.
//! - The index is exact for all revisions before the deletion, and for all keys that the deletion
//!   does not [overlap](Deletion::overlaps). A command or a read that needs more finishes the
//!   deletion first. So its result does not depend on how far the deletion has come.
//! - The history ends before the revision of the deletion, and no row is dropped or written to the
//!   engine, until the deletion is finished.
//! - The sizes of the store count a key as live until it has its tombstone.

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use proto::etcdserverpb::RangeRequest;
use proto::internal::command::Op;

use super::index::{IndexVisitor, LeafAction};
use super::key_list::KeyParts;
use super::leaf::Leaf;
use super::leases::{LeaseHandle, Leases};
use super::pending::PendingChanges;
use super::range::STEP_KEYS;
use super::recent::{self, ChangeEvent, RevisionEvents};
use super::slot::Slot;
use super::span::KeySpan;
use super::state::State;
use super::store::Store;
use super::txn::{LaterOps, any_span};
use super::write::{CommandWriter, live_keys};
use crate::Revision;

/// Keys that are deleted while the lock is held once. The tests have few keys, and need several steps.
const STEP_DELETIONS: usize = if cfg!(test) { 1 } else { STEP_KEYS };

/// Progress of the deferred deletion.
#[derive(Debug)]
pub(super) struct Deletion {
    pub(super) main: i64,
    remaining: Remaining,
    /// The other changes of its transaction.
    others: PendingChanges,
    /// The events of its revision up to the last tombstone.
    events: Vec<ChangeEvent>,
    /// RAM of the tombstones and the other changes.
    bytes: usize,
    finished: Arc<OnceLock<Arc<RevisionEvents>>>,
}

/// The keys that have no tombstone yet.
#[derive(Debug)]
pub(super) enum Remaining {
    Range { from: Vec<u8>, end: Option<Vec<u8>> },
    Lease(LeaseHandle),
}

/// A deletion that is applied, and whose events do not exist yet.
#[derive(Debug)]
#[must_use = "watchers need its events"]
pub struct DeferredDeletion {
    pub revision: i64,
    /// Number of deleted keys.
    pub keys: usize,
    /// Size of the rows that its transaction has put.
    pub put_bytes: usize,
    finished: Arc<OnceLock<Arc<RevisionEvents>>>,
}

impl DeferredDeletion {
    /// Adds the remaining tombstones to the store that has applied the deletion. Returns all events.
    pub fn finish(self, store: &Store) -> Arc<RevisionEvents> {
        store.finish_deletion(self.revision);
        self.finished.get().expect("the deletion is one of this store").clone()
    }
}

impl Deletion {
    /// The row at `at`, if it is one of the other changes.
    pub(super) fn other_row(&self, at: Revision) -> Option<&ChangeEvent> {
        self.others.row(at.sub).filter(|_| at.main == self.main)
    }

    /// True if a key of the span may still lack its tombstone.
    pub(super) fn overlaps(&self, leases: &Leases, span: KeySpan<'_>) -> bool {
        match &self.remaining {
            Remaining::Range { from, end } => span.overlaps(from, end.as_deref()),
            Remaining::Lease(lease) => leases.has_key_in(*lease, span),
        }
    }

    /// True if the result of a command, or the state after it, depends on the remaining keys.
    fn conflicts_with(&self, leases: &Leases, op: &Op) -> bool {
        let overlaps = |key: &[u8], end: &[u8]| self.overlaps(leases, KeySpan::of(key, end));
        match (op, &self.remaining) {
            (Op::Put(put), _) => overlaps(&put.key, &[]),
            (Op::DeleteRange(delete), _) => overlaps(&delete.key, &delete.range_end),
            (Op::Txn(txn), _) => any_span(txn, &overlaps),
            (Op::LeaseRevoke(revoke), Remaining::Range { from, end }) => {
                let span = KeySpan::Range { start: from, end: end.as_deref() };
                leases.handle(revoke.id).is_some_and(|lease| leases.has_key_in(lease, span))
            }
            // The caller expects it to free the space of the deleted keys.
            (Op::Compaction(compaction), _) => compaction.revision >= self.main,
            _ => false,
        }
    }
}

impl State {
    /// True if a read of the span at a revision has to finish the deferred deletion first.
    pub(super) fn is_deleting(&self, span: KeySpan<'_>, revision: i64) -> bool {
        let deletion = self.deletion.as_ref();
        deletion.is_some_and(|it| it.main <= revision && it.overlaps(&self.leases, span))
    }

    /// Start and end of the keys that the deferred deletion of a range has not reached yet.
    pub(super) fn deleting_range(&self) -> Option<(&[u8], Option<&[u8]>)> {
        match &self.deletion.as_ref()?.remaining {
            Remaining::Range { from, end } => Some((from, end.as_deref())),
            Remaining::Lease(_) => None,
        }
    }

    /// True if a command has to finish the deferred deletion first.
    pub(super) fn deletion_conflicts_with(&self, op: &Op) -> bool {
        self.deletion.as_ref().is_some_and(|it| it.conflicts_with(&self.leases, op))
    }

    /// The newest revision up to which all events exist.
    pub(super) fn history_end(&self) -> i64 {
        self.deletion.as_ref().map_or(self.revision, |deletion| deletion.main - 1)
    }

    /// Makes the pending changes and the deletion of these keys the next revision.
    pub(super) fn begin_deletion(&mut self, remaining: Remaining) -> DeferredDeletion {
        let (main, others) = (self.revision + 1, std::mem::take(&mut self.pending));
        let (keys, finished) = (others.deferred.len(), Arc::default());
        let put_bytes = others.events.iter().map(ChangeEvent::put_bytes).sum();
        let deferred =
            DeferredDeletion { revision: main, keys, put_bytes, finished: Arc::clone(&finished) };
        let mut events = Vec::with_capacity(keys + others.events.len());
        events.extend_from_slice(others.before_deferred());
        let bytes = others.events.iter().map(recent::event_bytes).sum();
        self.deletion = Some(Deletion { main, remaining, others, events, bytes, finished });
        self.recent.reserve(main);
        self.revision = main;
        deferred
    }

    /// Adds some tombstones. Returns true if more are left.
    fn continue_deletion(&mut self, deletion: &mut Deletion) -> bool {
        let (keys, is_last) = match &mut deletion.remaining {
            Remaining::Range { from, end } => {
                let (keys, next) = live_keys(&self.index, from, end.as_deref(), STEP_DELETIONS);
                let is_last = next.map(|next| *from = next).is_none();
                (keys, is_last)
            }
            Remaining::Lease(lease) => {
                let keys = self.leases.first_keys(*lease, STEP_DELETIONS);
                let is_last = keys.len() < STEP_DELETIONS;
                (keys, is_last)
            }
        };
        for key in keys {
            let at = Revision::new(deletion.main, deletion.events.len() as i64);
            let event = self.delete(&key, at).expect("no command has changed the key");
            deletion.bytes += recent::event_bytes(&event);
            deletion.events.push(event);
        }
        !is_last
    }

    fn end_deletion(&mut self, mut deletion: Deletion) {
        assert_eq!(deletion.events.len(), deletion.others.deferred.end, "the keys were counted");
        deletion.events.extend_from_slice(deletion.others.after_deferred());
        if let Remaining::Lease(lease) = deletion.remaining {
            self.leases.release(lease);
        }
        let events = RevisionEvents { main: deletion.main, events: deletion.events.into() };
        let events = deletion.finished.get_or_init(|| Arc::new(events));
        self.recent.fill(events.clone(), deletion.bytes);
    }
}

impl Store {
    /// True if this command would have to finish the deferred deletion first.
    pub fn deletion_conflicts_with(&self, op: &Op) -> bool {
        self.state.has_deletion() && self.state().deletion_conflicts_with(op)
    }

    /// True if this range would have to finish the deferred deletion first.
    pub fn deletion_overlaps(&self, range: &RangeRequest) -> bool {
        let revision = if range.revision > 0 { range.revision } else { i64::MAX };
        self.state.has_deletion()
            && self.state().is_deleting(KeySpan::of(&range.key, &range.range_end), revision)
    }

    /// Does a bounded step of the deferred deletion, if its revision is at most `upto`. Returns true
    /// if it needs another step.
    pub(super) fn deletion_step(&self, upto: i64) -> bool {
        if !self.state.has_deletion() {
            return false;
        }
        let mut state = self.state_mut();
        let Some(mut deletion) = state.deletion.take_if(|it| it.main <= upto) else { return false };
        let is_unfinished = state.continue_deletion(&mut deletion);
        match is_unfinished {
            true => state.deletion = Some(deletion),
            false => state.end_deletion(deletion),
        }
        is_unfinished
    }

    /// Finishes the deferred deletion, if its revision is at most `upto`.
    pub(super) fn finish_deletion(&self, upto: i64) {
        if !self.state.has_deletion() || self.state().history_end() >= upto {
            return;
        }
        let _guard = self.deleting.lock().expect("a panic ends the process");
        while self.deletion_step(upto) {
            self.state.yield_to_waiting();
        }
    }
}

impl CommandWriter<'_> {
    /// Defers the deletion of a range if it has many keys, and returns their number.
    pub(super) fn defer_range(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        later: LaterOps<'_>,
    ) -> Option<usize> {
        if self.deferred_keys.is_some() || later.may_use(KeySpan::Range { start, end }) {
            return None;
        }
        let mut live = LiveKeyCounter(0);
        self.state().index.walk(start, end, &mut live);
        let remaining = || Remaining::Range { from: start.to_vec(), end: end.map(<[u8]>::to_vec) };
        self.defer(live.0, remaining).then_some(live.0)
    }

    /// Defers the deletion of the keys of a lease if they are many. Returns true if so.
    pub(super) fn defer_attached(&mut self, id: i64, lease: LeaseHandle) -> bool {
        let keys = self.state().leases.key_count(id);
        self.defer(keys, || Remaining::Lease(lease))
    }

    /// Reserves the sub-revisions of the keys. The deletion begins at the end of the command.
    fn defer(&mut self, keys: usize, remaining: impl FnOnce() -> Remaining) -> bool {
        if keys <= self.store.options.immediate_deletions_max {
            return false;
        }
        self.finish_deletion();
        let first = self.changes as usize;
        self.state().pending.deferred = first..first + keys;
        self.changes += keys as i64;
        self.deferred_keys = Some(remaining());
        true
    }

    /// Finishes the deferred deletion of an earlier command.
    pub(super) fn finish_deletion(&mut self) {
        self.release();
        self.store.finish_deletion(self.revision_before);
    }
}

struct LiveKeyCounter(usize);

impl IndexVisitor<'_> for LiveKeyCounter {
    fn leaf(&mut self, leaf: &Leaf) -> LeafAction {
        self.0 += leaf.live() as usize;
        LeafAction::Skip
    }

    fn slot(&mut self, _: KeyParts<'_>, slot: &Slot) -> ControlFlow<()> {
        self.0 += usize::from(slot.is_live());
        ControlFlow::Continue(())
    }
}
