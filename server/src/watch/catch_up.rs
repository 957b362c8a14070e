//! Catching up: steps through the ring and the store's history for one lagging watcher.
//!
//! The lane's lock is not held while reading. Nothing else changes the watcher meanwhile: the
//! lane's task skips lagging watchers, and the stream that reads also handles the requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::etcdserverpb::WatchResponse;
use store::mutants::{Bug, injected};
use store::mvcc::{HistoryLimits, RevisionEvents};
use store::{Fatal, ReadError, Refusal};

use super::hub::{Hub, Limits, Run};
use super::lane::{Lane, LaneState};
use super::stream::Outgoing;
use super::watcher::{Batch, Position, PreviousValue, WatchOptions};
use crate::limits;

/// Runs taken from the ring at a time, which bounds the time its lock is held.
const STEP_RUNS: usize = 64;

/// Result of a step.
pub(super) enum Step {
    /// The watcher's next response, or its last one.
    Response(Outgoing),
    /// The watcher advanced, or caught up, with nothing to send.
    Advanced,
    /// No lagging watcher of the stream can continue at present.
    Idle,
}

impl Lane {
    /// Does one step for the first lagging watcher of a stream that can continue.
    pub(super) fn catch_up(&self, stream: usize) -> Step {
        let (key, next, spec, mut batch, room) = {
            let mut state = self.state();
            let Some((key, next)) = state.next_lagging(stream) else { return Step::Idle };
            let watcher = &mut state.watchers[key];
            let batch = std::mem::take(&mut watcher.batch);
            let spec = watcher.spec.clone();
            let room = state.room(&batch);
            (key, next, spec, batch, room)
        };
        let read = self.hub.read(next, &spec, &mut batch, room);
        self.state().caught_up_to(key, batch, read)
    }
}

/// Reason why a step failed.
enum Failure {
    Compacted,
    Fatal(Fatal),
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Refused(Refusal::Compacted) => Failure::Compacted,
            ReadError::Refused(other) => {
                Failure::Fatal(Fatal::Engine(format!("cannot read the history: {other}")))
            }
            ReadError::Fatal(fatal) => Failure::Fatal(fatal),
        }
    }
}

impl From<Fatal> for Failure {
    fn from(fatal: Fatal) -> Self {
        Failure::Fatal(fatal)
    }
}

/// End of a step: all wanted events before `next` are in the batch. `published` is the newest
/// published revision.
struct Reached {
    next: i64,
    published: i64,
}

impl Hub {
    /// Does one step: adds the wanted events from revision `next` on to the batch.
    fn read(
        &self,
        next: i64,
        spec: &WatchOptions,
        batch: &mut Batch,
        room: HistoryLimits,
    ) -> Result<Reached, Failure> {
        if next < self.source.compacted() {
            return Err(Failure::Compacted);
        }
        // Revisions that changed other keys are skipped. The store has all that was published before
        // it is asked.
        let published = self.ring().last();
        let changed = self.source.next_change(next, spec.span.keys())?;
        if changed > published {
            return Ok(Reached { next: next.max(published + 1), published });
        }
        let next = changed;
        let (runs, published) = {
            let ring = self.ring();
            (ring.since(next, STEP_RUNS), ring.last())
        };
        let next = match runs {
            Some(runs) => self.read_runs(&runs, next, room, spec, batch)?,
            None => {
                let history = self.source.history(next, room, spec.span.keys())?;
                let skipped = usize::from(injected(Bug::SkipsRevisionCatchingUp));
                for revision in history.events.iter().skip(skipped) {
                    // What is not published yet will come through the ring.
                    if revision.main <= published {
                        self.add(revision, spec, batch)?;
                    }
                }
                history.next.min(published + 1)
            }
        };
        Ok(Reached { next, published })
    }

    /// Adds the wanted events of these runs to the batch. Returns the revision after the last one
    /// read.
    fn read_runs(
        &self,
        runs: &[(usize, Run)],
        mut next: i64,
        room: HistoryLimits,
        spec: &WatchOptions,
        batch: &mut Batch,
    ) -> Result<i64, Failure> {
        let (revisions_max, bytes_max) =
            (batch.revisions + room.revisions, batch.bytes + room.bytes);
        for revision in runs.iter().flat_map(|(_, run)| run.iter()) {
            if batch.revisions >= revisions_max || batch.bytes >= bytes_max {
                break;
            }
            if revision.main >= next {
                self.add(revision, spec, batch)?;
                next = revision.main + 1;
            }
        }
        Ok(next)
    }

    fn add(
        &self,
        revision: &Arc<RevisionEvents>,
        spec: &WatchOptions,
        batch: &mut Batch,
    ) -> Result<(), Fatal> {
        for change in &revision.events {
            if spec.wants(change.kind) && spec.span.contains(change.key()) {
                let mut previous = PreviousValue::new(&*self.source, revision, change);
                let prev_kv = if spec.prev_kv { previous.get()? } else { None };
                batch.push(revision.main, change, prev_kv);
            }
        }
        Ok(())
    }
}

impl LaneState {
    /// Limits for what one step may add to a batch.
    fn room(&self, batch: &Batch) -> HistoryLimits {
        let Limits { batch_revisions, step_revisions, step_bytes, .. } = self.hub.limits;
        HistoryLimits {
            revisions: batch_revisions.saturating_sub(batch.revisions).clamp(1, step_revisions),
            bytes: self.batch_bytes().saturating_sub(batch.bytes).clamp(1, step_bytes),
        }
    }

    fn is_complete(&self, batch: &Batch) -> bool {
        batch.revisions >= self.hub.limits.batch_revisions || batch.bytes >= self.batch_bytes()
    }

    fn batch_bytes(&self) -> usize {
        self.hub.limits.within_lane(self.hub.limits.batch_bytes, self.held)
    }

    /// Removes the first lagging watcher without responses in the queue from the list, and returns
    /// it.
    fn next_lagging(&mut self, stream: usize) -> Option<(usize, i64)> {
        let stream = &mut self.streams[stream];
        for (at, key) in stream.lagging.iter().copied().enumerate() {
            match self.watchers[key].place {
                Position::Lagging { next, after } if stream.passed(after) => {
                    stream.lagging.remove(at);
                    return Some((key, next));
                }
                _ => {}
            }
        }
        None
    }

    /// Stores the result of a step. Sends the batch if it is complete, or if the watcher has caught
    /// up.
    fn caught_up_to(&mut self, key: usize, batch: Batch, read: Result<Reached, Failure>) -> Step {
        let reached = match read {
            Ok(reached) => reached,
            Err(Failure::Compacted) => return Step::Response(self.cancel_compacted(key)),
            Err(Failure::Fatal(fatal)) => {
                self.hub.fail(fatal);
                self.close();
                return Step::Idle;
            }
        };
        let caught_up = reached.next > reached.published;
        let complete = self.is_complete(&batch);
        let watcher = &mut self.watchers[key];
        let Position::Lagging { next, after } = &mut watcher.place else {
            unreachable!("only the stream that catches up moves a lagging watcher");
        };
        assert!(reached.next > *next || caught_up, "a step through history goes forward");
        *next = reached.next;
        *after = 0;
        let (id, stream, fragment) = (watcher.id, watcher.stream, watcher.spec.fragment);
        let lagging = &mut self.streams[stream].lagging;
        if caught_up {
            self.signal.lagging.fetch_sub(1, Ordering::Relaxed);
            self.set_position(
                key,
                reached.next - i64::from(injected(Bug::RepeatsRevisionCaughtUp)),
            );
        } else if complete {
            lagging.push_back(key);
        } else {
            // The same watcher continues, so that a stream holds one unfinished batch at most.
            lagging.push_front(key);
            watcher.batch = batch;
            return Step::Advanced;
        }
        if batch.events.is_empty() {
            return Step::Advanced;
        }
        self.watchers[key].had_events = true;
        self.signal.events.fetch_add(batch.events.len(), Ordering::Relaxed);
        let outgoing = Outgoing::events(reached.published, id, batch, fragment);
        self.held += self.streams[stream].send(&outgoing);
        Step::Response(outgoing)
    }

    /// Cancels a watcher because its next revision was compacted. The revision in the header is 0,
    /// as in etcd.
    fn cancel_compacted(&mut self, key: usize) -> Outgoing {
        let mut watcher = self.remove_watcher(key);
        // A smaller reservation always succeeds.
        let _ = watcher.reservation.resize(limits::ENDED_WATCHER_BYTES);
        self.streams[watcher.stream].compacted.insert(watcher.id, watcher.reservation);
        let compact_revision = self.hub.source.compacted();
        let response = WatchResponse {
            watch_id: watcher.id,
            canceled: true,
            compact_revision,
            ..Default::default()
        };
        Outgoing::control(0, response)
    }
}
