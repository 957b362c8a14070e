//! Passes revisions from the raft thread to the lanes: the ring, and a notification for each lane.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use proto::mvccpb::Event;
use store::engine::Blocking;
use store::mvcc::{ChangeEvent, History, HistoryLimits, KeySpan, RevisionEvents, RowRead};
use store::{Fatal, ReadError, Revision};
use tokio::sync::Notify;

use super::lane::Lane;
use crate::blocking_threads::BlockingThreads;
use crate::limits;
use crate::storage::store_handle::StoreHandle;

/// Limits for the memory and the work of watches. The defaults suit a small machine.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of recent revisions kept in memory, so that watchers need not read the store for them.
    pub ring_bytes: usize,
    /// Events in the ring that a step examines for a watcher with few changed keys. If there are more, the
    /// store finds its events by the index.
    pub ring_scan_events: usize,
    /// Responses waiting on one stream, as in etcd. A full queue makes watchers lag.
    pub queue_responses: usize,
    /// Bytes waiting on one stream. One response may exceed it.
    pub queue_bytes: usize,
    /// Revisions in one response of a watcher that catches up, as in etcd.
    pub batch_revisions: usize,
    /// Bytes in one response of a watcher that catches up. One revision may exceed it. The default
    /// leaves space for a revision of the largest request that is accepted by default, within the
    /// 4 MiB that most clients accept.
    pub batch_bytes: usize,
    /// Bytes of the previous values of one revision, for one watcher. Above it the watcher is canceled.
    pub previous_bytes: usize,
    /// Bytes waiting on all streams of a lane. Above it the lane is crowded: `queue_bytes` and
    /// `batch_bytes` are replaced by `crowded_bytes`, so that many slow readers do not hold much
    /// more than one.
    pub lane_bytes: usize,
    pub crowded_bytes: usize,
    /// Revisions read in one step of catching up. Other tasks can run between steps.
    pub step_revisions: usize,
    /// Bytes read in one step of catching up. One revision may exceed it.
    pub step_bytes: usize,
    /// Interval at which a watcher without events gets the revision, if it asked for that. Up to a
    /// tenth is added at random.
    pub progress_interval: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            ring_bytes: 8 << 20,
            ring_scan_events: 256,
            queue_responses: 128,
            queue_bytes: 256 << 10,
            batch_revisions: 1000,
            batch_bytes: 5 << 19,
            previous_bytes: 256 << 20,
            lane_bytes: 32 << 20,
            crowded_bytes: 32 << 10,
            step_revisions: 250,
            step_bytes: 128 << 10,
            progress_interval: Duration::from_secs(600),
        }
    }
}

impl Limits {
    /// Returns the limit for one stream while its lane holds `held_bytes`. `bytes_max` is the limit
    /// in a lane that is not crowded.
    pub(super) fn within_lane(&self, bytes_max: usize, held_bytes: usize) -> usize {
        if held_bytes < self.lane_bytes { bytes_max } else { bytes_max.min(self.crowded_bytes) }
    }

    /// Bytes of previous values that are read at once on a thread that must not block.
    pub(super) fn lane_previous_bytes(&self) -> usize {
        self.lane_bytes.min(self.previous_bytes)
    }

    /// True if a batch with `events` may get another one, when the batches of all watchers have
    /// `all_events` of one run. Keys and values do not count, because the batches share them.
    pub(super) fn may_match(&self, events: usize, all_events: usize, held_bytes: usize) -> bool {
        let matched_bytes = all_events * size_of::<Event>();
        events * size_of::<Event>() < self.within_lane(usize::MAX, held_bytes + matched_bytes)
            && matched_bytes <= self.lane_bytes
    }
}

/// Numbers of streams, of watchers, and of the events sent to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub streams: usize,
    pub watchers: usize,
    /// Watchers that are lagging.
    pub lagging: usize,
    /// Events sent since the start.
    pub events: usize,
}

/// Receives applied revisions from the raft thread and wakes the lanes.
pub struct Hub {
    pub(super) source: Arc<dyn HistorySource>,
    pub(super) limits: Limits,
    /// Threads that read from the disk: for watchers that follow the ring, and for other lagging ones.
    pub(super) ring_threads: BlockingThreads,
    pub(super) history_threads: BlockingThreads,
    /// Held by the one of these threads that reads more previous values than a lane may hold.
    pub(super) large_read: Mutex<()>,
    ring: Mutex<Ring>,
    signals: RwLock<Vec<Arc<LaneSignal>>>,
    closed: AtomicBool,
    on_fatal: Box<dyn Fn(Fatal) + Send + Sync>,
}

/// The part of a lane that other threads use.
#[derive(Default)]
pub(super) struct LaneSignal {
    /// Notified when there is a new run, and when the hub closes.
    pub(super) wake: Notify,
    /// False while no watcher of the lane is synced, so that the lane is not woken for nothing.
    pub(super) listening: AtomicBool,
    pub(super) streams: AtomicUsize,
    pub(super) watchers: AtomicUsize,
    pub(super) lagging: AtomicUsize,
    pub(super) events: AtomicUsize,
}

impl Hub {
    /// Creates a hub for the revisions after the source's newest one. If the source fails, all
    /// streams end and `on_fatal` is called.
    pub fn new(
        source: Arc<dyn HistorySource>,
        limits: Limits,
        on_fatal: Box<dyn Fn(Fatal) + Send + Sync>,
    ) -> Arc<Self> {
        let ring = Mutex::new(Ring::new(source.revision(), limits.ring_bytes));
        let (large_read, signals, closed) = Default::default();
        let [ring_threads, history_threads] =
            [limits::WATCH_DISK_READS_MAX; 2].map(BlockingThreads::new);
        Arc::new(Self {
            source,
            limits,
            ring_threads,
            history_threads,
            large_read,
            ring,
            signals,
            closed,
            on_fatal,
        })
    }

    /// Publishes a run of applied revisions, in ascending order and each once. Called by the raft
    /// thread when reads of the store see them, and before their writers are answered.
    ///
    /// The runtimes that have synced watchers are woken once each, and do the rest.
    pub fn publish(&self, run: Vec<Arc<RevisionEvents>>) {
        if run.is_empty() {
            return;
        }
        let (bytes, run) = (run_bytes(&run), Arc::new(run));
        let displaced = self.ring().push(bytes, run);
        self.wake_lanes();
        drop(displaced);
    }

    /// Called after an installed snapshot has replaced the source by a newer one. Watchers read
    /// from it what they missed.
    pub fn reset_to_revision(&self, revision: i64) {
        let displaced = self.ring().restart(revision);
        self.wake_lanes();
        drop(displaced);
    }

    fn wake_lanes(&self) {
        for signal in self.signals.read().expect("no panic under the lock").iter() {
            if signal.listening.load(Ordering::SeqCst) {
                signal.wake.notify_one();
            }
        }
    }

    /// Creates a lane for the streams of one runtime, which must run [`Lane::run`].
    pub fn lane(self: &Arc<Self>) -> Arc<Lane> {
        let signal = Arc::new(LaneSignal::default());
        self.signals.write().expect("no panic under the lock").push(signal.clone());
        Arc::new(Lane::new(self.clone(), signal))
    }

    /// Ends all streams, and the lanes' tasks.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        for signal in self.signals.read().expect("no panic under the lock").iter() {
            signal.wake.notify_one();
        }
    }

    pub fn stats(&self) -> Stats {
        let mut stats = Stats::default();
        for signal in self.signals.read().expect("no panic under the lock").iter() {
            stats.streams += signal.streams.load(Ordering::Relaxed);
            stats.watchers += signal.watchers.load(Ordering::Relaxed);
            stats.lagging += signal.lagging.load(Ordering::Relaxed);
            stats.events += signal.events.load(Ordering::Relaxed);
        }
        stats
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Ends all streams because the source has failed: what watchers get next might be wrong.
    pub(super) fn fail(&self, fatal: Fatal) {
        self.close();
        (self.on_fatal)(fatal);
    }

    pub(super) fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().expect("no panic under the lock")
    }
}

/// A replica's history of changes: the interface of the hub to the store. The tests implement it
/// with a model.
pub trait HistorySource: Send + Sync + 'static {
    /// The newest revision.
    fn revision(&self) -> i64;
    /// The revision compacted to; -1 if never.
    fn compacted(&self) -> i64;
    /// Returns the first revision from `from` on that may have changed a key of the span, or `None` if
    /// too many of its keys have changed. Refused if `from` is below the compacted revision.
    fn next_change(&self, from: i64, span: KeySpan<'_>) -> Result<Option<i64>, ReadError>;
    /// Returns the changes of the span from revision `from` on, one step of them. A step goes further
    /// than `from` if there was anything to read. Refused if `from` is below the compacted revision.
    /// `None` if that would wait for the disk and `blocking` forbids it.
    fn history(
        &self,
        from: i64,
        limits: HistoryLimits,
        span: KeySpan<'_>,
        blocking: Blocking,
    ) -> Result<Option<History>, ReadError>;
    /// The key-value written at a revision.
    fn row(&self, at: Revision, blocking: Blocking) -> Result<RowRead, Fatal>;
}

impl HistorySource for StoreHandle {
    fn revision(&self) -> i64 {
        self.load().revision()
    }

    fn compacted(&self) -> i64 {
        self.load().compacted()
    }

    fn next_change(&self, from: i64, span: KeySpan<'_>) -> Result<Option<i64>, ReadError> {
        self.load().next_change(from, span)
    }

    fn history(
        &self,
        from: i64,
        limits: HistoryLimits,
        span: KeySpan<'_>,
        blocking: Blocking,
    ) -> Result<Option<History>, ReadError> {
        self.load().history(from, limits, span, blocking)
    }

    fn row(&self, at: Revision, blocking: Blocking) -> Result<RowRead, Fatal> {
        self.load().row(at, blocking)
    }
}

/// Consecutive revisions that were applied together. Never empty.
pub(super) type Run = Arc<Vec<Arc<RevisionEvents>>>;

/// Overhead of a run in the ring, in bytes: pointers and allocations.
const RUN_BYTES: usize = 64;
const REVISION_BYTES: usize = 64;

/// The newest revisions, kept in memory for the watchers that follow them.
///
/// Runs are kept as they were published, so that publishing and reading move one pointer for each
/// run however many revisions it has.
pub(super) struct Ring {
    runs: VecDeque<(usize, Run)>,
    bytes: usize,
    bytes_max: usize,
    /// The newest published revision.
    last: i64,
}

impl Ring {
    fn new(last: i64, bytes_max: usize) -> Self {
        Self { runs: VecDeque::new(), bytes: 0, bytes_max, last }
    }

    pub(super) fn last(&self) -> i64 {
        self.last
    }

    /// Adds the run after the last one. Returns the runs that it displaced, so that the caller can
    /// drop them without the lock.
    fn push(&mut self, bytes: usize, run: Run) -> Vec<(usize, Run)> {
        let consecutive = run.windows(2).all(|pair| pair[1].main == pair[0].main + 1);
        assert!(consecutive && first(&run) == self.last + 1, "revisions are published in order");
        self.last = run.last().expect("a run is never empty").main;
        self.runs.push_back((bytes, run));
        self.bytes += bytes;
        self.shrink(self.bytes_max)
    }

    /// Removes and returns the oldest runs, until the others have `bytes_max` at most.
    fn shrink(&mut self, bytes_max: usize) -> Vec<(usize, Run)> {
        let mut displaced = Vec::new();
        while self.bytes > bytes_max
            && let Some(oldest) = self.runs.pop_front()
        {
            self.bytes -= oldest.0;
            displaced.push(oldest);
        }
        displaced
    }

    /// Removes and returns all runs. History continues after `last`, and what is before it is in
    /// the store.
    fn restart(&mut self, last: i64) -> VecDeque<(usize, Run)> {
        self.last = last;
        self.bytes = 0;
        std::mem::take(&mut self.runs)
    }

    /// Returns the runs from the one with `revision` on, at most `runs_max`. `None` if the ring
    /// does not reach back that far; empty if `revision` is later than the last one.
    pub(super) fn since(&self, revision: i64, runs_max: usize) -> Option<Vec<(usize, Run)>> {
        if revision > self.last {
            return Some(Vec::new());
        }
        let (_, oldest) = self.runs.front()?;
        if revision < first(oldest) {
            return None;
        }
        let at = self.runs.partition_point(|(_, run)| first(run) <= revision) - 1;
        Some(self.runs.iter().skip(at).take(runs_max).cloned().collect())
    }
}

/// Size of a run in the ring, in bytes.
fn run_bytes(run: &[Arc<RevisionEvents>]) -> usize {
    let events = run.iter().flat_map(|revision| &revision.events);
    RUN_BYTES + run.len() * REVISION_BYTES + events.map(event_bytes).sum::<usize>()
}

/// Size of an event in memory, in bytes.
fn event_bytes(event: &ChangeEvent) -> usize {
    size_of::<ChangeEvent>() + event.kv.as_bytes().len()
}

fn first(run: &Run) -> i64 {
    run.first().expect("a run is never empty").main
}

#[cfg(test)]
mod tests {
    //! The ring holds the newest runs, whole, within its bytes.

    use super::*;

    fn run(revisions: std::ops::RangeInclusive<i64>) -> Run {
        let revision = |main| Arc::new(RevisionEvents { main, events: Default::default() });
        Arc::new(revisions.map(revision).collect())
    }

    fn push(ring: &mut Ring, run: Run) -> usize {
        ring.push(run_bytes(&run), run).len()
    }

    /// The revisions that the ring returns from `revision` on.
    fn from(ring: &Ring, revision: i64) -> Option<Vec<i64>> {
        let runs = ring.since(revision, usize::MAX)?;
        Some(runs.iter().flat_map(|(_, run)| run.iter()).map(|revision| revision.main).collect())
    }

    #[test]
    fn the_ring_returns_all_runs_since_a_revision() {
        let mut ring = Ring::new(4, usize::MAX);
        assert_eq!(from(&ring, 5), Some(vec![]));
        assert_eq!(from(&ring, 4), None);
        push(&mut ring, run(5..=7));
        push(&mut ring, run(8..=8));
        push(&mut ring, run(9..=10));
        assert_eq!(ring.last(), 10);
        assert_eq!(from(&ring, 4), None);
        assert_eq!(from(&ring, 5), Some(vec![5, 6, 7, 8, 9, 10]));
        assert_eq!(from(&ring, 6), from(&ring, 5));
        assert_eq!(from(&ring, 8), Some(vec![8, 9, 10]));
        assert_eq!(from(&ring, 11), Some(vec![]));
        assert_eq!(ring.since(6, 2).unwrap().len(), 2);
    }

    #[test]
    fn the_ring_drops_its_oldest_runs() {
        let bytes = run_bytes(&run(2..=3));
        let mut ring = Ring::new(1, 2 * bytes);
        assert_eq!(push(&mut ring, run(2..=3)), 0);
        assert_eq!(push(&mut ring, run(4..=5)), 0);
        assert_eq!(push(&mut ring, run(6..=7)), 1);
        assert_eq!(from(&ring, 3), None);
        assert_eq!(from(&ring, 4), Some(vec![4, 5, 6, 7]));
        // A run that is larger than the ring displaces all others and itself.
        assert_eq!(push(&mut ring, run(8..=20)), 3);
        assert_eq!((from(&ring, 20), from(&ring, 21)), (None, Some(vec![])));
    }

    #[test]
    fn the_ring_restarts_after_a_jump_of_the_revision() {
        let mut ring = Ring::new(1, usize::MAX);
        push(&mut ring, run(2..=3));
        assert_eq!(ring.restart(10).len(), 1);
        assert_eq!((from(&ring, 3), from(&ring, 10), from(&ring, 11)), (None, None, Some(vec![])));
        push(&mut ring, run(11..=11));
        assert_eq!(from(&ring, 11), Some(vec![11]));
    }

    #[test]
    #[should_panic(expected = "revisions are published in order")]
    fn a_gap_between_revisions_causes_a_panic() {
        push(&mut Ring::new(1, usize::MAX), run(3..=3));
    }
}
