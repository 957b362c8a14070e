//! Passes revisions from the raft thread to the lanes: the ring, and a notification for each lane.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use proto::mvccpb::Event;
use store::engine::Blocking;
use store::mvcc::{History, HistoryLimits, KeySpan, RevisionEvents, RowRead};
use store::{Fatal, ReadError, Revision};
use tokio::sync::Notify;

use super::ring::{Ring, run_bytes};
use crate::blocking_threads::BlockingThreads;
use crate::limits::{EARLY_PROGRESS_PAUSE, EARLY_PROGRESS_TIME};
use crate::storage::store_handle::StoreHandle;

/// Reads of history for watchers that wait for the disk at the same time, and the same for previous values
/// of new changes. Each kind has its own threads, so that no other read waits behind thousands of watchers.
pub const WATCH_DISK_READS_MAX: usize = 4;

/// Limits for the memory and the work of watches. The defaults suit a small machine.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of recent revisions kept in memory, so that watchers need not read the store for them.
    pub ring_bytes: usize,
    /// The same while a watcher that was current needs them. The largest run does not count.
    pub held_ring_bytes: usize,
    /// Bytes of events above which a response is split between two revisions.
    pub response_bytes: usize,
    /// Events in the ring that a step examines for a watcher with few changed keys. If there are more, the
    /// store finds its events by the index.
    pub ring_scan_events: usize,
    /// Responses waiting on one stream, as in etcd. A full queue makes watchers lag.
    pub queue_responses: usize,
    /// Bytes waiting on one stream. One response may exceed it.
    pub queue_bytes: usize,
    /// Revisions in one response of a watcher that catches up, as in etcd.
    pub batch_revisions: usize,
    /// Bytes that a watcher collects for a response while it catches up. One revision may exceed it.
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
    /// Time after a request for the progress in which such a watcher also gets the revision after each write.
    pub early_progress_time: Option<Duration>,
    /// Pause after these notifications, for each watcher of the stream.
    pub early_progress_pause: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let thresholds = store::thresholds();
        Self {
            ring_bytes: 8 << 20,
            held_ring_bytes: 128 << 20,
            response_bytes: thresholds.watch_response_bytes,
            ring_scan_events: thresholds.ring_scan_events,
            queue_responses: thresholds.watch_queue_responses,
            queue_bytes: thresholds.watch_queue_bytes,
            batch_revisions: thresholds.watch_batch_revisions,
            batch_bytes: thresholds.watch_batch_bytes,
            previous_bytes: 256 << 20,
            lane_bytes: thresholds.watch_lane_bytes,
            crowded_bytes: thresholds.watch_crowded_bytes,
            step_revisions: thresholds.watch_step_revisions,
            step_bytes: thresholds.watch_step_bytes,
            progress_interval: Duration::from_secs(600),
            early_progress_time: Some(EARLY_PROGRESS_TIME),
            early_progress_pause: EARLY_PROGRESS_PAUSE,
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
    pub(super) ring: Arc<Mutex<Ring>>,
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
        let ring = Ring::new(source.revision(), limits.ring_bytes, limits.held_ring_bytes);
        let ring = Arc::new(Mutex::new(ring));
        let (large_read, signals, closed) = Default::default();
        let [ring_threads, history_threads] = [WATCH_DISK_READS_MAX; 2].map(BlockingThreads::new);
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

    /// Returns the signal with which this hub wakes a new lane.
    pub(super) fn add_lane(&self) -> Arc<LaneSignal> {
        let signal = Arc::new(LaneSignal::default());
        self.signals.write().expect("no panic under the lock").push(signal.clone());
        signal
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
