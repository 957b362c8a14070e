//! A lane: the watchers of all streams of one runtime, and the task that queues events for the
//! synced ones.
//!
//! The task and the streams run on the thread of that runtime, so the lane's lock is rarely
//! contended: another thread takes it only to drop the stream of a client that does not read.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use slab::Slab;
use store::Fatal;
use store::engine::Blocking;
use store::mvcc::RowRead;

use super::hub::{HistorySource, Hub, LaneSignal};
use super::index::Index;
use super::ring::{Hold, Run};
use super::stream::{Outgoing, Stream};
use super::watcher::{Position, Watcher, read_previous};

/// Runs matched before other tasks of the runtime can run.
const MATCH_RUNS: usize = 16;

pub struct Lane {
    pub(super) hub: Arc<Hub>,
    signal: Arc<LaneSignal>,
    state: Mutex<LaneState>,
}

pub(super) struct LaneState {
    pub(super) hub: Arc<Hub>,
    pub(super) signal: Arc<LaneSignal>,
    /// Synced watchers.
    pub(super) index: Index,
    /// Revision up to which every synced watcher's events are in its stream's queue. It does not
    /// change while there is no synced watcher.
    pub(super) cursor: i64,
    /// Holds the ring after the cursor, while there is a synced watcher.
    hold: Option<Hold>,
    pub(super) watchers: Slab<Watcher>,
    pub(super) streams: Slab<Stream>,
    /// Bytes in the queues of all streams, of responses that were taken from them and are not yet sent,
    /// and of the unfinished batches of lagging watchers.
    pub(super) held_bytes: usize,
    /// Synced watchers whose batch is not empty. Only while a run is matched.
    watchers_with_batch: Vec<usize>,
    /// Streams that wait for the next run to report the progress.
    pub(super) streams_awaiting_run: BTreeSet<usize>,
    pub(super) closed: bool,
}

impl Lane {
    /// Creates a lane for the streams of one runtime, which must run [`Self::run`].
    pub fn new(hub: &Arc<Hub>) -> Arc<Self> {
        let signal = hub.add_lane();
        let state = Mutex::new(LaneState {
            hub: hub.clone(),
            signal: signal.clone(),
            index: Index::default(),
            cursor: 0,
            hold: None,
            watchers: Slab::new(),
            streams: Slab::new(),
            held_bytes: 0,
            watchers_with_batch: Vec::new(),
            streams_awaiting_run: BTreeSet::new(),
            closed: false,
        });
        Arc::new(Self { hub: hub.clone(), signal, state })
    }

    /// Queues events for the lane's watchers until the hub closes. Must be spawned on the runtime
    /// of the streams.
    pub async fn run(self: Arc<Self>) {
        loop {
            if self.hub.is_closed() {
                return self.state().close();
            }
            let more = self.state().advance();
            if more {
                tokio::task::yield_now().await;
            } else {
                self.signal.wake.notified().await;
            }
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LaneState> {
        self.state.lock().expect("no panic under the lock")
    }
}

impl LaneState {
    /// Matches everything that is published for the synced watchers.
    pub(super) fn drain(&mut self) {
        while self.advance() {}
    }

    /// Matches the next runs for the synced watchers. Returns true if there are more.
    fn advance(&mut self) -> bool {
        if self.index.is_empty() {
            return false;
        }
        let (runs, last) = {
            let ring = self.hub.ring();
            (ring.since(self.cursor + 1, MATCH_RUNS), ring.last())
        };
        let Some(runs) = runs else {
            // The ring has displaced runs that this runtime has not matched yet. The store still
            // has them.
            self.fall_behind();
            return false;
        };
        let source = self.hub.source.clone();
        for (_, run) in runs {
            if let Err(fatal) = self.match_run(&run, &*source) {
                self.hub.fail(fatal);
                self.close();
                return false;
            }
            // Sent after each run: a client that waits for one write before it makes the next gets
            // two responses.
            self.queue_batches();
            while let Some(stream) = self.streams_awaiting_run.pop_first() {
                self.streams[stream].wake();
            }
        }
        if let Some(hold) = &mut self.hold {
            hold.move_to(self.cursor + 1);
        }
        self.cursor < last
    }

    /// Adds a run's events to the batches of the synced watchers that want them.
    fn match_run(&mut self, run: &Run, source: &dyn HistorySource) -> Result<(), Fatal> {
        let Self { hub, index, watchers, watchers_with_batch, cursor, held_bytes, .. } = self;
        let (mut all_events, mut previous_bytes) = (0, 0);
        for revision in run.iter().filter(|revision| revision.main > *cursor) {
            for change in &revision.events {
                // Read for the first watcher that wants it.
                let mut previous = None;
                index.for_each_watcher(change.key(), |key| {
                    let watcher = &mut watchers[key];
                    let Position::Synced { from } = watcher.position else {
                        unreachable!("the index holds synced watchers only");
                    };
                    let Watcher { options, batch, .. } = watcher;
                    if revision.main < from || !options.wants(change.kind) || batch.is_abandoned {
                        return;
                    }
                    if batch.events.is_empty() {
                        watchers_with_batch.push(key);
                    }
                    let read = || read_previous(source, revision.main, change, Blocking::Forbidden);
                    let previous = options.prev_kv.then(|| &*previous.get_or_insert_with(read));
                    all_events += 1;
                    batch.is_abandoned = matches!(previous, Some(Ok(RowRead::WouldBlock)))
                        || (options.prev_kv && previous_bytes > hub.limits.lane_previous_bytes())
                        || !hub.limits.may_match(batch.events.len(), all_events, *held_bytes);
                    let prev_kv = match previous {
                        Some(Ok(RowRead::Found(row))) => Some(row.clone()),
                        _ => None,
                    };
                    batch.push(revision.main, change, prev_kv);
                });
                if let Some(RowRead::Found(row)) = previous.transpose()? {
                    previous_bytes += row.as_bytes().len();
                }
            }
        }
        self.cursor = run.last().expect("a run is never empty").main;
        Ok(())
    }

    /// Queues the batches of synced watchers. A watcher becomes lagging if its stream has a full queue,
    /// or if its batch is abandoned.
    fn queue_batches(&mut self) {
        for key in std::mem::take(&mut self.watchers_with_batch) {
            let watcher = &mut self.watchers[key];
            let batch = std::mem::take(&mut watcher.batch);
            let stream = &mut self.streams[watcher.stream];
            if batch.is_abandoned || stream.is_full(&self.hub.limits, self.held_bytes) {
                let after = stream.mark();
                stream.lagging.push_back(key);
                stream.wake();
                watcher.position = Position::Lagging { next: batch.first, after };
                watcher.hold = Some(Hold::at(&self.hub.ring, batch.first));
                self.index.remove(&watcher.options.span, key);
                self.signal.lagging.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            watcher.record_sent(&batch);
            self.signal.events.fetch_add(batch.events.len(), Ordering::Relaxed);
            let (id, fragment) = (watcher.id, watcher.options.fragment);
            self.held_bytes += stream.push(Outgoing::events(batch.last, id, batch, fragment));
        }
        self.update_listening();
    }

    /// Makes all synced watchers lagging.
    fn fall_behind(&mut self) {
        for (key, watcher) in &mut self.watchers {
            let Position::Synced { from } = watcher.position else { continue };
            let stream = &mut self.streams[watcher.stream];
            let (next, after) = (from.max(self.cursor + 1), stream.mark());
            watcher.position = Position::Lagging { next, after };
            stream.lagging.push_back(key);
            stream.wake();
            self.signal.lagging.fetch_add(1, Ordering::Relaxed);
        }
        self.index.clear();
        self.update_listening();
    }

    /// Makes a watcher that has everything before `next` synced or lagging.
    pub(super) fn set_position(&mut self, key: usize, next: i64) {
        if self.index.is_empty() {
            // Order matters: runs that are published after the ring is read here notify the lane.
            self.signal.listening.store(true, Ordering::SeqCst);
            self.cursor = self.hold.insert(Hold::at_end(&self.hub.ring)).revision() - 1;
        }
        let watcher = &mut self.watchers[key];
        let stream = &mut self.streams[watcher.stream];
        if next > self.cursor {
            watcher.position = Position::Synced { from: next };
            watcher.hold = None;
            self.index.insert(&watcher.options.span, key);
        } else {
            watcher.position = Position::Lagging { next, after: stream.mark() };
            stream.lagging.push_back(key);
            stream.wake();
            self.signal.lagging.fetch_add(1, Ordering::Relaxed);
        }
        self.update_listening();
    }

    /// Removes a watcher. What is queued for it stays queued.
    pub(super) fn remove_watcher(&mut self, key: usize) -> Watcher {
        let watcher = self.watchers.remove(key);
        self.signal.watchers.fetch_sub(1, Ordering::Relaxed);
        match watcher.position {
            Position::Synced { .. } => self.index.remove(&watcher.options.span, key),
            Position::Lagging { .. } => {
                self.streams[watcher.stream].lagging.retain(|other| *other != key);
                self.signal.lagging.fetch_sub(1, Ordering::Relaxed);
            }
        }
        if watcher.batch.bytes > 0 {
            self.set_reading_bytes(watcher.stream, 0);
        }
        self.streams[watcher.stream].watchers.remove(&watcher.id);
        self.update_listening();
        watcher
    }

    pub(super) fn add_stream(&mut self) -> usize {
        self.signal.streams.fetch_add(1, Ordering::Relaxed);
        self.streams.insert(Stream::default())
    }

    /// Removes a stream with its watchers.
    pub(super) fn remove_stream(&mut self, stream: usize) {
        // All at once: searching the list for each of them takes quadratic time.
        self.streams[stream].lagging.clear();
        for key in self.streams[stream].watchers.values().copied().collect::<Vec<_>>() {
            self.remove_watcher(key);
        }
        self.streams_awaiting_run.remove(&stream);
        self.held_bytes -= self.streams.remove(stream).held_bytes();
        self.signal.streams.fetch_sub(1, Ordering::Relaxed);
    }

    /// Releases the bytes of the last response of a stream. The connection has sent it, or it would
    /// not ask for another one.
    pub(super) fn sent(&mut self, stream: usize) {
        self.held_bytes -= self.streams[stream].sent();
    }

    fn update_listening(&mut self) {
        self.hold.take_if(|_| self.index.is_empty());
        self.signal.listening.store(!self.index.is_empty(), Ordering::SeqCst);
    }

    pub(super) fn close(&mut self) {
        self.closed = true;
        self.streams.iter_mut().for_each(|(_, stream)| stream.wake());
    }
}
