//! The requests of clients: to create a watcher, to cancel one, and for the progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::lane::LaneState;
use super::stream::{NO_WATCHER, Outgoing};
use super::watcher::{Batch, Position, WatchOptions, Watcher};
use crate::memory::WATCHERS;

/// Memory of one watcher without its keys; 780 bytes were measured.
const WATCHER_BYTES: usize = 1 << 10;

/// Reasons not to create a watcher, in etcd's words, because clients look for some of them.
const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// A reason that etcd does not have, with a text that clients look for.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

impl LaneState {
    /// Carries out a request. Unknown kinds are ignored.
    pub(super) fn handle(&mut self, stream: usize, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(stream, create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(stream, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.progress_of_all(stream),
            None => {}
        }
    }

    /// Creates a watcher. The answer is queued before the watcher becomes synced or lagging, and so
    /// before any event.
    fn create(&mut self, stream: usize, request: WatchCreateRequest) {
        self.drain();
        // At least the newest revision that this member has returned to a client.
        let current = self.hub.source.revision();
        let (start, wanted_id) = (request.start_revision, request.watch_id);
        let reservation = WATCHERS.reservation();
        let room = reservation.try_grow(bytes_of(&request));
        let created = match WatchOptions::new(request) {
            _ if start < 0 => Err(NEGATIVE_START),
            None => Err(EMPTY_RANGE),
            Some(_) if room.is_err() => Err(TOO_MANY_REQUESTS),
            Some(options) => match self.choose_id(stream, wanted_id) {
                None => Err(DUPLICATE_ID),
                Some(id) => Ok((id, options)),
            },
        };
        let outcome = created.as_ref().map(|(id, _)| *id).map_err(|reason| *reason);
        self.respond_to_create(stream, current, outcome);

        let Ok((id, options)) = created else { return };
        let key = self.watchers.insert(Watcher {
            stream,
            id,
            options: Arc::new(options),
            position: Position::Synced { from: 0 },
            batch: Batch::default(),
            hold: None,
            had_events: false,
            last_event: 0,
            reservation,
        });
        self.streams[stream].watchers.insert(id, key);
        self.signal.watchers.fetch_add(1, Ordering::Relaxed);
        self.set_position(key, if start == 0 { current + 1 } else { start });
    }

    pub(super) fn refuse(&mut self, stream: usize, reason: &str) {
        self.drain();
        let current = self.hub.source.revision();
        self.respond_to_create(stream, current, Err(reason));
    }

    /// Responds with the ID of the new watcher, or with the reason why there is none.
    fn respond_to_create(&mut self, stream: usize, revision: i64, created: Result<i64, &str>) {
        let response = WatchResponse {
            watch_id: created.unwrap_or(NO_WATCHER),
            created: true,
            canceled: created.is_err(),
            cancel_reason: created.err().unwrap_or_default().into(),
            ..Default::default()
        };
        self.push(stream, Outgoing::control(revision, response));
    }

    /// Returns the ID for a new watcher: the wanted one, or the next free one for 0. `None` if the
    /// wanted one is in use.
    fn choose_id(&mut self, stream: usize, wanted: i64) -> Option<i64> {
        let stream = &mut self.streams[stream];
        if wanted != 0 {
            return (!stream.has_id(wanted)).then_some(wanted);
        }
        while stream.has_id(stream.next_id) {
            stream.next_id += 1;
        }
        stream.next_id += 1;
        Some(stream.next_id - 1)
    }

    fn cancel(&mut self, stream: usize, watch_id: i64) {
        if let Some(key) = self.streams[stream].watchers.get(&watch_id).copied() {
            self.remove_watcher(key);
        } else if self.streams[stream].compacted.remove(&watch_id).is_none() {
            return;
        }
        let response = WatchResponse { watch_id, canceled: true, ..Default::default() };
        let current = self.hub.source.revision();
        self.push(stream, Outgoing::control(current, response));
    }

    pub(super) fn is_full(&self, stream: usize) -> bool {
        self.streams[stream].is_full(&self.hub.limits, self.held_bytes)
    }

    pub(super) fn push(&mut self, stream: usize, outgoing: Outgoing) {
        self.held_bytes += self.streams[stream].push(outgoing);
    }
}

/// Memory of a watcher in bytes. Its keys count once, because all that store them share them.
pub fn bytes_of(request: &WatchCreateRequest) -> usize {
    WATCHER_BYTES + request.key.len() + request.range_end.len()
}
