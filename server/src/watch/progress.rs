//! Progress notifications: on request for all watchers of a stream, and in rounds for each watcher with
//! `progress_notify`.
//!
//! A round is periodic, or **early**: it follows a write, if the stream has recently asked for the progress.
//! A Kubernetes API server answers a read when its watch cache has reached the store's revision, and asks
//! for the progress only every 100 ms. With early rounds, the cache is there before the next read.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use proto::etcdserverpb::WatchResponse;
use store::mutants::{Bug, injected};
use tokio::time::{Instant, Sleep, sleep};

use super::lane::LaneState;
use super::stream::{NO_WATCHER, Outgoing, Round, RoundKind, Stream};
use super::watcher::Position;
use crate::telemetry::metrics::METRICS;

/// Begins the rounds of a stream that has had a watcher with `progress_notify`.
pub(super) struct RoundTimers {
    period: Duration,
    next_period: Pin<Box<Sleep>>,
    early: Option<EarlyRounds>,
    /// Follows each early round. Writes meanwhile share the round at its end.
    pause: Option<Pin<Box<Sleep>>>,
}

struct EarlyRounds {
    until: Instant,
    /// The cursor at the last round or request. A round needs a later revision.
    revision: i64,
}

impl RoundTimers {
    pub(super) fn new(interval: Duration) -> Self {
        // Random, so that watchers created together do not all get their progress at once.
        let period = interval + interval.mul_f64(0.1 * rand::random::<f64>());
        Self { period, next_period: Box::pin(sleep(period)), early: None, pause: None }
    }

    /// Begins or extends the time of early rounds, because the stream asks for the progress.
    pub(super) fn progress_requested(&mut self, state: &mut LaneState) {
        let Some(time) = state.hub.limits.early_progress_time else { return };
        state.drain();
        self.early = Some(EarlyRounds { until: Instant::now() + time, revision: state.cursor });
    }

    /// Begins a round that is due. The stream is woken when the next one is.
    pub(super) fn poll(&mut self, state: &mut LaneState, stream: usize, context: &mut Context<'_>) {
        while self.next_period.as_mut().poll(context).is_ready() {
            self.next_period.as_mut().reset(Instant::now() + self.period);
            let began = std::time::Instant::now();
            state.begin_round(stream, RoundKind::Periodic);
            METRICS.watches.progress.record(began.elapsed());
        }
        self.early.take_if(|early| early.until < Instant::now());
        let Some(early) = &mut self.early else { return };
        while self.pause.as_mut().is_none_or(|pause| pause.as_mut().poll(context).is_ready()) {
            if state.cursor <= early.revision {
                self.pause = None;
                state.streams_awaiting_run.insert(stream);
                return;
            }
            state.begin_round(stream, RoundKind::Early);
            early.revision = state.cursor;
            let watchers = u32::try_from(state.streams[stream].watchers.len()).unwrap_or(u32::MAX);
            let pause = state.hub.limits.early_progress_pause * watchers.max(1);
            self.pause = Some(Box::pin(sleep(pause)));
        }
    }
}

impl LaneState {
    /// Sends the revision for all watchers of a stream, if all have started. The request waits while a
    /// watcher is lagging, or starts at a revision that is applied but not published, or the queue is
    /// full. All requests that wait get one response.
    pub(super) fn progress_of_all(&mut self, stream: usize) {
        self.drain();
        let mut watchers = self.streams[stream].watchers.values().peekable();
        let is_lagging =
            |key: &usize| matches!(self.watchers[*key].position, Position::Lagging { .. });
        let applied = self.hub.source.revision();
        let awaits_run =
            |key: &usize| !self.is_current(*key) && self.watchers[*key].options.start <= applied;
        let needs_run = watchers.clone().any(awaits_run);
        let must_wait = needs_run || watchers.clone().any(is_lagging) || self.is_full(stream);
        if watchers.peek().is_some() && watchers.all(|key| self.is_current(*key)) {
            self.push_progress(stream, NO_WATCHER);
        }
        if needs_run {
            self.streams_awaiting_run.insert(stream);
        }
        self.streams[stream].progress_requested = must_wait;
    }

    /// Answers a request for the progress that has waited, if it can. No step of the stream may be under way.
    pub(super) fn answer_waiting_progress(&mut self, stream: usize) {
        let Stream { progress_requested, lagging, .. } = &self.streams[stream];
        if *progress_requested && lagging.is_empty() && !self.is_full(stream) {
            self.progress_of_all(stream);
        }
    }

    /// Begins a round. An unfinished one continues instead.
    pub(super) fn begin_round(&mut self, stream: usize, kind: RoundKind) {
        self.drain();
        self.streams[stream].round.get_or_insert(Round { kind, from: i64::MIN });
        self.continue_round(stream);
    }

    /// Queues the notifications of a round for which there is room. Half of the queue is left to events.
    pub(super) fn continue_round(&mut self, stream: usize) {
        while let Some(Round { kind, from }) = self.streams[stream].round
            && !self.is_full(stream)
            && !self.streams[stream].is_half_full(&self.hub.limits)
        {
            let next = self.streams[stream].watchers.range(from..).next().map(|(_, key)| *key);
            let Some(key) = next else {
                self.streams[stream].round = None;
                return;
            };
            let watcher = &mut self.watchers[key];
            let is_due = match kind {
                RoundKind::Periodic => !std::mem::take(&mut watcher.had_events),
                RoundKind::Early => watcher.last_event < self.cursor,
            };
            let id = watcher.id;
            self.streams[stream].round = id.checked_add(1).map(|from| Round { kind, from });
            if watcher.options.progress && is_due && self.is_current(key) {
                self.push_progress(stream, id);
            }
        }
    }

    /// True if the watcher has everything up to the cursor, and the cursor has reached its
    /// requested start revision or, without one, the revision in the answer to its creation.
    fn is_current(&self, key: usize) -> bool {
        let watcher = &self.watchers[key];
        let Position::Synced { from } = watcher.position else { return false };
        from <= self.cursor + 1 && watcher.options.start <= self.cursor
    }

    /// Queues the cursor's revision behind all events up to it: they are in the queue already, or
    /// were taken from it. Does nothing if the queue is full.
    fn push_progress(&mut self, stream: usize, watch_id: i64) {
        if !self.is_full(stream) {
            let response = WatchResponse { watch_id, ..Default::default() };
            let ahead = i64::from(injected(Bug::ProgressAheadOfEvents));
            self.push(stream, Outgoing::control(self.cursor + ahead, response));
        }
    }
}
