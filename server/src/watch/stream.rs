//! The queue of responses that a watch stream has in its lane.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use prost::encoding::message;
use proto::etcdserverpb::{ResponseHeader, WatchResponse};
use proto::mvccpb::Event;

use super::hub::Limits;
use super::watcher::Batch;
use crate::memory::Reservation;

/// Watch ID for no watcher, in answers to refused requests, and for all watchers of a stream.
pub(super) const NO_WATCHER: i64 = -1;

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
    pub(super) fn split_off(&mut self, bytes_max: usize) -> Option<Self> {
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

/// A pass over the watchers of a stream, which sends the revision to those with `progress_notify`.
#[derive(Clone, Copy)]
pub(super) struct Round {
    pub(super) kind: RoundKind,
    /// Watch ID from which it continues.
    pub(super) from: i64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum RoundKind {
    /// For the watchers that had no event since the last periodic round.
    Periodic,
    /// For the watchers that had no event in the newest revision.
    Early,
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
    /// The round of progress notifications that waits for room in the queue.
    pub(super) round: Option<Round>,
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
    pub(super) fn take(&mut self) -> Option<Outgoing> {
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

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the value that `taken` will have once every response in the queue has been taken.
    pub(super) fn mark(&self) -> u64 {
        self.taken + self.queue.len() as u64
    }

    pub(super) fn passed(&self, mark: u64) -> bool {
        self.taken >= mark
    }

    pub(super) fn wait(&mut self, waker: &Waker) {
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
