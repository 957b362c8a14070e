//! Catching up: steps through the ring and the store's history for one lagging watcher.
//!
//! The lane's lock is not held while reading, and the lane's task skips lagging watchers. A step that
//! would wait for the disk, or that has a large revision, is done on another thread. The stream continues
//! meanwhile, and its client may cancel the watcher.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use base::panics;
use futures_util::future::BoxFuture;
use proto::etcdserverpb::WatchResponse;
use store::engine::Blocking;
use store::mutants::{Bug, injected};
use store::mvcc::{HistoryLimits, RevisionEvents, RowRead};
use store::{Fatal, ReadError, Refusal};
use tokio::task::JoinError;

use super::hub::{Hub, Limits};
use super::lane::{Lane, LaneState};
use super::ring::{Hold, Run};
use super::stream::Outgoing;
use super::watcher::{Batch, Position, WatchOptions, Watcher, read_previous};

/// Memory of a watcher that a compaction has canceled, until its client cancels it, too.
const ENDED_WATCHER_BYTES: usize = 64;

/// Runs taken from the ring at a time, which bounds the time its lock is held.
const STEP_RUNS: usize = 64;

/// Result of a step.
pub(super) enum Step {
    /// The watcher's next response, or its last one.
    Response(Outgoing),
    /// The watcher advanced, or caught up, with nothing to send.
    Advanced,
    /// The step has to be done on another thread.
    NeedsDisk(DiskStep),
    /// No lagging watcher of the stream can continue at present.
    Idle,
}

/// A step on a thread that may wait for the disk. Its watcher is not in the list of lagging ones.
pub(super) struct DiskStep {
    stream: usize,
    key: usize,
    /// Identifies the watcher: after a cancellation, another one may have its key.
    options: Arc<WatchOptions>,
    read: BoxFuture<'static, Result<Result<StepResult, Failure>, JoinError>>,
}

impl Lane {
    /// Does one step for the first lagging watcher of a stream that can continue.
    pub(super) fn catch_up(&self, stream: usize) -> Step {
        let (key, read) = {
            let mut state = self.state();
            let Some((key, next)) = state.next_lagging(stream) else { return Step::Idle };
            let Watcher { options, batch, hold, .. } = &state.watchers[key];
            let follows_ring = hold.as_ref().is_some_and(Hold::is_in_ring);
            let (options, room) = (options.clone(), state.room(batch));
            (key, StepRead { next, options, follows_ring, room, blocking: Blocking::Forbidden })
        };
        match read.run(&self.hub) {
            Err(Failure::WouldBlock) => {
                let mut state = self.state();
                // The other thread joins the batches, because that moves all events of the step.
                let batch = std::mem::take(&mut state.watchers[key].batch);
                state.set_reading_bytes(stream, batch.bytes + read.room.bytes);
                drop(state);
                let (hub, options) = (self.hub.clone(), read.options.clone());
                let threads =
                    if read.follows_ring { &hub.ring_threads } else { &hub.history_threads };
                let read = StepRead { blocking: Blocking::Allowed, ..read };
                let read = Box::pin(threads.clone().run(move || read.run_after(batch, &hub)));
                Step::NeedsDisk(DiskStep { stream, key, options, read })
            }
            read => self.state().caught_up_to(key, read),
        }
    }

    /// Returns the result of a step on another thread. The step ends at once if its watcher is canceled.
    pub(super) fn poll_disk_step(&self, step: &mut DiskStep, cx: &mut Context<'_>) -> Poll<Step> {
        let mut state = self.state();
        let watcher =
            state.watchers.get(step.key).filter(|it| Arc::ptr_eq(&it.options, &step.options));
        let read = if watcher.is_some() { Some(ready!(step.read.as_mut().poll(cx))) } else { None };
        state.set_reading_bytes(step.stream, 0);
        Poll::Ready(match read {
            Some(Ok(read)) => state.caught_up_to(step.key, read),
            // The runtime stops.
            Some(Err(_)) => {
                state.close();
                Step::Idle
            }
            None => Step::Advanced,
        })
    }
}

/// Reason why a step failed.
enum Failure {
    Compacted,
    /// The previous values of this revision exceed [`Limits::previous_bytes`].
    TooLarge(i64),
    WouldBlock,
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

/// End of a step: `batch` has the wanted events before `next`. `published` is the newest published
/// revision.
struct StepResult {
    batch: Batch,
    next: i64,
    published: i64,
}

/// The read of one step: the wanted events from revision `next` on.
struct StepRead {
    next: i64,
    options: Arc<WatchOptions>,
    follows_ring: bool,
    room: HistoryLimits,
    blocking: Blocking,
}

impl StepRead {
    /// Like `run`, with the events of earlier steps before those of this one.
    fn run_after(&self, mut batch: Batch, hub: &Hub) -> Result<StepResult, Failure> {
        let result = self.run(hub)?;
        batch.append(result.batch);
        Ok(StepResult { batch, ..result })
    }

    fn run(&self, hub: &Hub) -> Result<StepResult, Failure> {
        match self.read_changes(hub) {
            Err(Failure::Compacted) if self.follows_ring => {
                let (runs, published) = runs_since(hub, self.next);
                self.read_runs(hub, &runs.ok_or(Failure::Compacted)?, self.next, published)
            }
            read => read,
        }
    }

    /// Skips the revisions that changed other keys, and reads from the ring or the store.
    fn read_changes(&self, hub: &Hub) -> Result<StepResult, Failure> {
        // The store has all that was published before it is asked.
        let published = hub.ring().last();
        let indexed = hub.source.next_change(self.next, self.options.span.keys())?;
        let changed = indexed.unwrap_or(self.next);
        if changed > published {
            let next = self.next.max(published + 1);
            return Ok(StepResult { batch: Batch::default(), next, published });
        }
        let (runs, published) = runs_since(hub, changed);
        // Otherwise each watcher of a few keys would examine the events of all others.
        let prefers_index = |runs: &[(usize, Run)]| {
            let mut events = revisions_from(runs, changed).flat_map(|revision| &revision.events);
            indexed.is_some() && events.nth(hub.limits.ring_scan_events).is_some()
        };
        match runs.filter(|runs| !prefers_index(runs)) {
            Some(runs) => self.read_runs(hub, &runs, changed, published),
            None => self.read_history(hub, changed, published),
        }
    }

    fn read_runs(
        &self,
        hub: &Hub,
        runs: &[(usize, Run)],
        from: i64,
        published: i64,
    ) -> Result<StepResult, Failure> {
        let end = revisions_from(runs, from).next_back().map_or(from, |last| last.main + 1);
        let (batch, rest) = self.collect(hub, revisions_from(runs, from))?;
        Ok(StepResult { batch, next: rest.unwrap_or(end), published })
    }

    fn read_history(&self, hub: &Hub, from: i64, published: i64) -> Result<StepResult, Failure> {
        let history =
            hub.source.history(from, self.room, self.options.span.keys(), self.blocking)?;
        let history = history.ok_or(Failure::WouldBlock)?;
        let skipped = usize::from(injected(Bug::SkipsRevisionCatchingUp));
        // What is not published yet will come through the ring.
        let revisions = history.events.iter().skip(skipped).filter(|it| it.main <= published);
        let (batch, rest) = self.collect(hub, revisions)?;
        Ok(StepResult { batch, next: rest.unwrap_or(history.next.min(published + 1)), published })
    }

    /// Returns the wanted events of these revisions, and the first revision for which there is no room.
    fn collect<'r>(
        &self,
        hub: &Hub,
        revisions: impl Iterator<Item = &'r Arc<RevisionEvents>>,
    ) -> Result<(Batch, Option<i64>), Failure> {
        let mut batch = Batch::default();
        for revision in revisions {
            if batch.revisions >= self.room.revisions || batch.bytes >= self.room.bytes {
                return Ok((batch, Some(revision.main)));
            }
            self.add(hub, revision, &mut batch)?;
        }
        Ok((batch, None))
    }

    fn add(&self, hub: &Hub, revision: &RevisionEvents, batch: &mut Batch) -> Result<(), Failure> {
        if self.blocking == Blocking::Forbidden && revision.is_large() {
            return Err(Failure::WouldBlock);
        }
        let WatchOptions { span, prev_kv, .. } = &*self.options;
        let (mut previous_bytes, mut large_read) = (0, None);
        for change in &revision.events {
            if !self.options.wants(change.kind) || !span.contains(change.key()) {
                continue;
            }
            let read = || read_previous(&*hub.source, revision.main, change, self.blocking);
            let previous = match prev_kv.then(read).transpose()? {
                Some(RowRead::Found(row)) => Some(row),
                Some(RowRead::WouldBlock) => return Err(Failure::WouldBlock),
                Some(RowRead::Absent) | None => None,
            };
            previous_bytes += previous.as_ref().map_or(0, |row| row.as_bytes().len());
            if previous_bytes > hub.limits.lane_previous_bytes() {
                if self.blocking == Blocking::Forbidden {
                    return Err(Failure::WouldBlock);
                }
                if previous_bytes > hub.limits.previous_bytes {
                    return Err(Failure::TooLarge(revision.main));
                }
                large_read.get_or_insert_with(|| panics::lock(&hub.large_read));
            }
            batch.push(revision.main, change, previous);
        }
        Ok(())
    }
}

/// Returns the next runs of the ring as [`Ring::since`](super::ring::Ring::since), and the newest published
/// revision.
fn runs_since(hub: &Hub, revision: i64) -> (Option<Vec<(usize, Run)>>, i64) {
    let ring = hub.ring();
    (ring.since(revision, STEP_RUNS), ring.last())
}

fn revisions_from(
    runs: &[(usize, Run)],
    from: i64,
) -> impl DoubleEndedIterator<Item = &Arc<RevisionEvents>> {
    runs.iter().flat_map(move |(_, run)| &run[run.partition_point(|it| it.main < from)..])
}

impl LaneState {
    /// Sets the bytes of a stream's unfinished batch, which count towards those that the lane holds.
    pub(super) fn set_reading_bytes(&mut self, stream: usize, bytes: usize) {
        let before = std::mem::replace(&mut self.streams[stream].reading_bytes, bytes);
        self.held_bytes = self.held_bytes + bytes - before;
    }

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
        self.hub.limits.within_lane(self.hub.limits.batch_bytes, self.held_bytes)
    }

    /// Removes the first lagging watcher without responses in the queue from the list, and returns
    /// it.
    fn next_lagging(&mut self, stream: usize) -> Option<(usize, i64)> {
        let stream = &mut self.streams[stream];
        for (at, key) in stream.lagging.iter().copied().enumerate() {
            match self.watchers[key].position {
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
    fn caught_up_to(&mut self, key: usize, read: Result<StepResult, Failure>) -> Step {
        let result = match read {
            Ok(result) => result,
            Err(Failure::Compacted) => {
                let compacted = self.hub.source.compacted();
                return Step::Response(self.cancel_compacted(key, compacted, String::new()));
            }
            Err(Failure::TooLarge(revision)) => {
                return Step::Response(self.cancel_too_large(key, revision));
            }
            Err(Failure::WouldBlock) => unreachable!("such a step is repeated on another thread"),
            Err(Failure::Fatal(fatal)) => {
                self.hub.fail(fatal);
                self.close();
                return Step::Idle;
            }
        };
        let caught_up = result.next > result.published;
        let mut batch = std::mem::take(&mut self.watchers[key].batch);
        self.set_reading_bytes(self.watchers[key].stream, 0);
        batch.append(result.batch);
        let complete = self.is_complete(&batch);
        let watcher = &mut self.watchers[key];
        let Position::Lagging { next, after } = &mut watcher.position else {
            unreachable!("only the stream that catches up moves a lagging watcher");
        };
        assert!(result.next > *next || caught_up, "a step through history goes forward");
        *next = result.next;
        *after = 0;
        if let Some(hold) = &mut watcher.hold {
            hold.move_to(result.next);
        }
        let (id, stream, fragment) = (watcher.id, watcher.stream, watcher.options.fragment);
        let lagging = &mut self.streams[stream].lagging;
        if caught_up {
            self.signal.lagging.fetch_sub(1, Ordering::Relaxed);
            self.set_position(key, result.next - i64::from(injected(Bug::RepeatsRevisionCaughtUp)));
        } else if complete {
            lagging.push_back(key);
        } else {
            // The same watcher continues, so that a stream holds one unfinished batch at most.
            lagging.push_front(key);
            self.set_reading_bytes(stream, batch.bytes);
            self.watchers[key].batch = batch;
            return Step::Advanced;
        }
        if batch.events.is_empty() {
            return Step::Advanced;
        }
        self.watchers[key].record_sent(&batch);
        self.signal.events.fetch_add(batch.events.len(), Ordering::Relaxed);
        let outgoing = Outgoing::events(result.published, id, batch, fragment);
        self.held_bytes += self.streams[stream].send(&outgoing);
        Step::Response(outgoing)
    }

    /// Cancels a watcher as if the revision were compacted. That is the only cancellation after which
    /// clients read the keys again, and do not resume before the same revision.
    fn cancel_too_large(&mut self, key: usize, revision: i64) -> Outgoing {
        let reason = format!(
            "etcdserver: the previous values of revision {revision} need more memory than \
             --max-response-bytes ({}); watch without prev_kv, delete fewer keys at a time, or \
             raise that option",
            self.hub.limits.previous_bytes
        );
        tracing::warn!(%reason, "canceled a watcher");
        self.cancel_compacted(key, revision + 1, reason)
    }

    /// Cancels a watcher that cannot get the revisions before `compact_revision`. The revision in the
    /// header is 0, as in etcd.
    fn cancel_compacted(&mut self, key: usize, compact_revision: i64, reason: String) -> Outgoing {
        let watcher = self.remove_watcher(key);
        watcher.reservation.resize(ENDED_WATCHER_BYTES);
        self.streams[watcher.stream].compacted.insert(watcher.id, watcher.reservation);
        let response = WatchResponse {
            watch_id: watcher.id,
            canceled: true,
            compact_revision,
            cancel_reason: reason,
            ..Default::default()
        };
        Outgoing::control(0, response)
    }
}
