//! A watch stream: the gRPC service's side of it, and its queue of responses in the lane.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use prost::encoding::message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse};
use proto::mvccpb::Event;
use tokio::time::{Instant, Sleep, sleep};

use super::catch_up::{DiskStep, Step};
use super::hub::Limits;
use super::lane::Lane;
use super::watcher::Batch;
use crate::memory::Reservation;
use crate::telemetry::metrics::METRICS;

/// Steps of catching up in a row before other tasks of the runtime can run.
const STEPS_MAX: usize = 3;

/// A watch stream for the gRPC service, which passes requests to it and polls responses from it.
pub struct Subscription {
    lane: Arc<Lane>,
    stream: usize,
    /// Timer of progress responses. Set once a watcher has asked for them.
    ticks: Option<Ticks>,
    /// The step of a lagging watcher that waits for the disk. The other lagging watchers wait for it.
    disk_step: Option<DiskStep>,
    /// The later revisions of a response that was too large.
    rest: Option<Outgoing>,
    /// When the last response was returned, and its number of events. Until the next one is polled,
    /// it waits for the connection.
    sending: Option<(std::time::Instant, usize)>,
}

struct Ticks {
    period: Duration,
    next: Pin<Box<Sleep>>,
}

impl Subscription {
    pub(super) fn new(lane: Arc<Lane>, stream: usize) -> Self {
        Self { lane, stream, ticks: None, disk_step: None, rest: None, sending: None }
    }

    /// True if requests should be taken from the client. False while it leaves responses unread.
    pub fn has_room(&self) -> bool {
        !self.lane.state().is_full(self.stream)
    }

    pub fn handle(&mut self, request: WatchRequest) {
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
            && create.progress_notify
            && self.ticks.is_none()
        {
            // Random, so that watchers created together do not all get their progress at once.
            let interval = self.lane.hub.limits.progress_interval;
            let period = interval + interval.mul_f64(0.1 * rand::random::<f64>());
            self.ticks = Some(Ticks { period, next: Box::pin(sleep(period)) });
        }
        self.lane.state().handle(self.stream, request);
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
        self.sending = Some((std::time::Instant::now(), outgoing.response.events.len()));
        Poll::Ready(Some(outgoing))
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Outgoing>> {
        self.lane.state().sent(self.stream);
        self.poll_ticks(context);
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
            state.continue_tick(self.stream);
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

    fn poll_ticks(&mut self, context: &mut Context<'_>) {
        let Some(ticks) = &mut self.ticks else { return };
        while ticks.next.as_mut().poll(context).is_ready() {
            ticks.next.as_mut().reset(Instant::now() + ticks.period);
            let began = std::time::Instant::now();
            self.lane.state().tick(self.stream);
            METRICS.watches.progress.record(began.elapsed());
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.lane.state().remove_stream(self.stream);
    }
}

/// A response to a client. Its header has only the revision.
#[derive(Debug)]
pub struct Outgoing {
    pub response: WatchResponse,
    /// True if the watcher accepts the response in fragments.
    pub fragment: bool,
    bytes: usize,
}

/// Size of a response without events in a queue, in bytes.
const RESPONSE_BYTES: usize = size_of::<Outgoing>();

/// Number of responses up to which an empty queue keeps its memory. A queue that a burst has made
/// larger releases it.
const QUEUE_KEPT: usize = 16;

impl Outgoing {
    pub(super) fn control(revision: i64, response: WatchResponse) -> Self {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        let bytes = RESPONSE_BYTES + response.cancel_reason.len();
        Self { response: WatchResponse { header, ..response }, fragment: false, bytes }
    }

    pub(super) fn events(revision: i64, watch_id: i64, batch: Batch, fragment: bool) -> Self {
        let header = Some(ResponseHeader { revision, ..Default::default() });
        let events = batch.events;
        let response = WatchResponse { header, watch_id, events, ..Default::default() };
        Self { response, fragment, bytes: RESPONSE_BYTES + batch.bytes }
    }

    /// Keeps the revisions that fit into `bytes_max`, at least one, and returns the others.
    fn split_off(&mut self, bytes_max: usize) -> Option<Self> {
        if self.bytes <= bytes_max {
            return None;
        }
        let (events, mut bytes) = (&mut self.response.events, 0);
        let beyond = events.iter().find(|event| {
            bytes += event_bytes(event);
            bytes > bytes_max
        });
        let kept_upto = (revision_of(beyond?) - 1).max(revision_of(&events[0]));
        let later = events.split_off(events.partition_point(|it| revision_of(it) <= kept_upto));
        if later.is_empty() {
            return None;
        }
        let revision = revision_of(events.last()?);
        let header =
            self.response.header.replace(ResponseHeader { revision, ..Default::default() });
        let watch_id = self.response.watch_id;
        let response = WatchResponse { header, watch_id, events: later, ..Default::default() };
        Some(Self { response, ..*self })
    }
}

/// Bytes that an event takes in a response.
pub fn event_bytes(event: &Event) -> usize {
    /// The number of the field `events` in `WatchResponse`.
    const EVENTS: u32 = 11;
    message::encoded_len(EVENTS, event)
}

fn revision_of(event: &Event) -> i64 {
    let kv = event.kv.as_ref().and_then(|kv| kv.parse().ok());
    kv.expect("the store has encoded it").mod_revision
}

/// One stream: its watchers, and the queue of responses its reader has not taken yet.
#[derive(Default)]
pub(super) struct Stream {
    /// Watchers of the stream: their numbers in the lane, by watch ID.
    pub(super) watchers: BTreeMap<i64, usize>,
    /// Watch IDs of watchers that a compaction canceled. As in etcd, they stay in use until the
    /// client cancels them too. Client libraries do that, and get an answer.
    pub(super) compacted: BTreeMap<i64, Reservation>,
    /// Next watch ID to try when the client lets the server choose.
    pub(super) next_id: i64,
    /// Lagging watchers, in the order in which they continue.
    pub(super) lagging: VecDeque<usize>,
    /// True if a request for the progress waits for lagging watchers or for room in the queue.
    pub(super) progress_requested: bool,
    /// Watch ID from which an unfinished tick of progress notifications continues.
    pub(super) tick_from: Option<i64>,
    /// Bytes of a lagging watcher's unfinished batch, with what a step on another thread may add.
    pub(super) reading_bytes: usize,
    queue: VecDeque<Outgoing>,
    queue_bytes: usize,
    /// Bytes of the response that was taken last. Until the next one is polled, it waits for the
    /// connection.
    sending: usize,
    /// Number of responses ever taken from the queue.
    taken: u64,
    /// True if lagging watchers come before the queue this time. They alternate, so that neither
    /// busy nor lagging watchers can starve the others.
    lagging_first: bool,
    waker: Option<Waker>,
}

impl Stream {
    /// True if there is no room for another response. `held_bytes` is the number of bytes that the lane
    /// holds.
    pub(super) fn is_full(&self, limits: &Limits, held_bytes: usize) -> bool {
        self.queue.len() >= limits.queue_responses
            || self.queue_bytes >= limits.within_lane(limits.queue_bytes, held_bytes)
    }

    pub(super) fn is_half_full(&self, limits: &Limits) -> bool {
        2 * self.queue.len() >= limits.queue_responses
    }

    /// Queues a response. Returns the bytes that it adds to what the lane holds.
    pub(super) fn push(&mut self, outgoing: Outgoing) -> usize {
        let bytes = outgoing.bytes;
        self.queue_bytes += bytes;
        self.queue.push_back(outgoing);
        self.wake();
        bytes
    }

    /// Bytes that this stream adds to what the lane holds.
    pub(super) fn held_bytes(&self) -> usize {
        self.queue_bytes + self.sending + self.reading_bytes
    }

    /// Records a response that is sent without having been in the queue. Returns its bytes.
    pub(super) fn send(&mut self, outgoing: &Outgoing) -> usize {
        self.sending = outgoing.bytes;
        outgoing.bytes
    }

    /// Records that the last response was sent. Returns its bytes.
    pub(super) fn sent(&mut self) -> usize {
        std::mem::take(&mut self.sending)
    }

    /// Takes the next response from the queue. `None` if there is none, or if it is the turn of the
    /// lagging watchers.
    fn take(&mut self) -> Option<Outgoing> {
        if self.lagging_first {
            self.lagging_first = false;
            return None;
        }
        let outgoing = self.queue.pop_front()?;
        self.lagging_first = !self.lagging.is_empty();
        self.queue_bytes -= outgoing.bytes;
        self.sending = outgoing.bytes;
        self.taken += 1;
        if self.queue.is_empty() && self.queue.capacity() > QUEUE_KEPT {
            self.queue = VecDeque::new();
        }
        Some(outgoing)
    }

    pub(super) fn has_id(&self, id: i64) -> bool {
        self.watchers.contains_key(&id) || self.compacted.contains_key(&id)
    }

    fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the value that `taken` will have once every response in the queue has been taken.
    pub(super) fn mark(&self) -> u64 {
        self.taken + self.queue.len() as u64
    }

    pub(super) fn passed(&self, mark: u64) -> bool {
        self.taken >= mark
    }

    fn wait(&mut self, waker: &Waker) {
        match &mut self.waker {
            Some(kept) => kept.clone_from(waker),
            None => self.waker = Some(waker.clone()),
        }
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
