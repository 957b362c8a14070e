//! A watch stream as the gRPC service sees it: takes requests, and returns responses.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use proto::etcdserverpb::WatchRequest;
use proto::etcdserverpb::watch_request::RequestUnion;

use super::catch_up::{DiskStep, Step};
use super::lane::Lane;
use super::progress::RoundTimers;
use super::stream::Outgoing;
use crate::telemetry::metrics::METRICS;

/// Steps of catching up in a row before other tasks of the runtime can run.
const STEPS_MAX: usize = 3;

/// A watch stream for the gRPC service, which passes requests to it and polls responses from it.
pub struct Subscription {
    lane: Arc<Lane>,
    stream: usize,
    /// Set once a watcher has asked for progress notifications.
    rounds: Option<RoundTimers>,
    /// The step of a lagging watcher that waits for the disk. The other lagging watchers wait for it.
    disk_step: Option<DiskStep>,
    /// The later revisions of a response that was too large.
    rest: Option<Outgoing>,
    /// When the last response was returned, and its number of events. Until the next one is polled,
    /// it waits for the connection.
    sending: Option<(Instant, usize)>,
}

impl Subscription {
    /// Creates a stream of a lane. Dropping it releases everything it holds.
    pub fn new(lane: &Arc<Lane>) -> Self {
        let stream = lane.state().add_stream();
        Self {
            lane: lane.clone(),
            stream,
            rounds: None,
            disk_step: None,
            rest: None,
            sending: None,
        }
    }

    /// True if requests should be taken from the client. False while it leaves responses unread.
    pub fn has_room(&self) -> bool {
        !self.lane.state().is_full(self.stream)
    }

    pub fn handle(&mut self, request: WatchRequest) {
        let mut state = self.lane.state();
        match (&request.request_union, &mut self.rounds) {
            (Some(RequestUnion::CreateRequest(create)), None) if create.progress_notify => {
                self.rounds = Some(RoundTimers::new(self.lane.hub.limits.progress_interval));
            }
            (Some(RequestUnion::ProgressRequest(_)), Some(rounds)) => {
                rounds.progress_requested(&mut state);
            }
            _ => {}
        }
        state.handle(self.stream, request);
    }

    /// Answers a request for a watcher that must not be created.
    pub fn refuse(&mut self, reason: &str) {
        self.lane.state().refuse(self.stream, reason);
    }

    /// The next response; `None` when the hub has closed.
    pub fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<Option<Outgoing>> {
        if let Some((since, events)) = self.sending.take() {
            METRICS.watches.sent(events, since.elapsed());
        }
        let mut outgoing = match self.rest.take() {
            Some(rest) => rest,
            None => match ready!(self.poll_next(context)) {
                Some(outgoing) => outgoing,
                None => return Poll::Ready(None),
            },
        };
        self.rest = outgoing.split_off(self.lane.hub.limits.response_bytes);
        self.sending = Some((Instant::now(), outgoing.response.events.len()));
        Poll::Ready(Some(outgoing))
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Outgoing>> {
        self.lane.state().sent(self.stream);
        for _ in 0..STEPS_MAX {
            match self.step(context) {
                Step::Response(outgoing) => return Poll::Ready(Some(outgoing)),
                Step::Advanced => {}
                Step::NeedsDisk(step) => self.disk_step = Some(step),
                Step::Idle => {
                    let mut state = self.lane.state();
                    if state.closed {
                        return Poll::Ready(None);
                    }
                    let stream = &mut state.streams[self.stream];
                    if stream.is_empty() {
                        stream.wait(context.waker());
                        return Poll::Pending;
                    }
                }
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Ends a step that has waited for the disk, takes a response from the queue, or begins a step.
    fn step(&mut self, context: &mut Context<'_>) -> Step {
        if self.lane.state().closed {
            return Step::Idle;
        }
        if let Some(waiting) = &mut self.disk_step
            && let Poll::Ready(step) = self.lane.poll_disk_step(waiting, context)
        {
            self.disk_step = None;
            return step;
        }
        let queued = {
            let mut state = self.lane.state();
            if self.disk_step.is_none() {
                state.answer_waiting_progress(self.stream);
            }
            if let Some(rounds) = &mut self.rounds {
                rounds.poll(&mut state, self.stream, context);
            }
            state.continue_round(self.stream);
            state.streams[self.stream].take()
        };
        match queued {
            Some(outgoing) => Step::Response(outgoing),
            None if self.disk_step.is_some() => Step::Idle,
            None => self.lane.catch_up(self.stream),
        }
    }

    #[cfg(test)]
    pub(super) fn stream(&self) -> usize {
        self.stream
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.lane.state().remove_stream(self.stream);
    }
}
