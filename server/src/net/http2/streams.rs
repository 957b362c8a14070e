//! The open streams of a connection, and which of them can make progress.
//!
//! The calls of all streams run in the connection's task. Each stream has a waker of its own, so that
//! only the calls that were woken are polled.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use panics::lock;
use slab::Slab;
use tonic::body::Body;

use super::UnaryCall;
use super::body::BodyQueue;
use super::head::RequestHead;
use crate::net::budget::{Budget, BudgetShare};
use crate::net::page::Answer;

/// Number of unused slots for streams from which their memory is freed when no stream is open.
const SLOTS_KEPT: usize = 32;

/// The same while a few streams stay open, such as watches.
const SLOTS_KEPT_WITH_STREAMS: usize = 512;
const FEW_STREAMS: usize = 16;

pub(super) struct Stream {
    pub(super) id: u32,
    /// Bytes of data that the client accepts.
    pub(super) send_window: i64,
    /// Bytes of data that the client may send, and bytes that were read since the last window update.
    pub(super) receive_window: usize,
    pub(super) read: usize,
    /// The end of the request has not arrived.
    pub(super) is_receiving: bool,
    /// Waits for the connection's window or for room in its output.
    pub(super) is_blocked: bool,
    /// The request's body, unless it was complete when the call began.
    pub(super) body: Option<Arc<BodyQueue>>,
    pub(super) state: StreamState,
}

pub(super) enum StreamState {
    /// The call begins with its first data, or when all that has arrived is processed.
    Opened {
        head: Arc<RequestHead>,
        /// Decided when the stream is opened, so that later streams cannot cause its refusal.
        is_above_limit: bool,
    },
    Unary(UnaryCall),
    Call(Answer),
    Response(ResponseBody),
}

/// The rest of a response whose head is sent.
pub(super) struct ResponseBody {
    pub(super) body: Body,
    /// The rest of the body's last frame.
    pub(super) data: Bytes,
}

/// What has changed since the connection's last turn, from any thread.
#[derive(Default)]
pub(super) struct Woken {
    slots: Mutex<WokenSlots>,
    task: AtomicWaker,
}

#[derive(Default)]
pub(super) struct WokenSlots {
    /// Streams whose call or response body was woken.
    pub(super) calls: Vec<usize>,
    /// Streams of whose request the service has read something.
    pub(super) bodies: Vec<usize>,
}

impl Woken {
    pub(super) fn body_was_read(&self, slot: usize) {
        self.add(|slots| slots.bodies.push(slot));
    }

    fn add(&self, push: impl FnOnce(&mut WokenSlots)) {
        let is_first = {
            let mut slots = lock(&self.slots);
            let is_first = slots.calls.is_empty() && slots.bodies.is_empty();
            push(&mut slots);
            is_first
        };
        if is_first {
            self.task.wake();
        }
    }
}

/// Waker of the call in one slot.
struct SlotWaker {
    slot: usize,
    is_woken: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.woken.add(|slots| slots.calls.push(self.slot));
        }
    }
}

pub(super) struct Streams {
    pub(super) open: Slab<Stream>,
    slots: HashMap<u32, usize>,
    /// One for each slot that was ever used. A late wake of an earlier call only costs a poll.
    wakers: Vec<(Arc<SlotWaker>, Waker)>,
    pub(super) woken: Arc<Woken>,
    /// The vectors of the last turn, which are used again.
    spare: WokenSlots,
    /// `None` if the streams count towards no budget.
    budget: Option<(&'static Budget, BudgetShare)>,
}

impl Streams {
    pub(super) fn new(budget: Option<&'static Budget>) -> Self {
        Self {
            open: Slab::new(),
            slots: HashMap::new(),
            wakers: Vec::new(),
            woken: Arc::default(),
            spare: WokenSlots::default(),
            budget: budget.map(|budget| (budget, budget.claim())),
        }
    }

    pub(super) fn insert(&mut self, stream: Stream) -> usize {
        let id = stream.id;
        let slot = self.open.insert(stream);
        self.slots.insert(id, slot);
        if slot == self.wakers.len() {
            let woken = self.woken.clone();
            let waker = Arc::new(SlotWaker { slot, is_woken: AtomicBool::new(false), woken });
            self.wakers.push((waker.clone(), Waker::from(waker)));
        }
        slot
    }

    pub(super) fn find(&self, id: u32) -> Option<usize> {
        self.slots.get(&id).copied()
    }

    pub(super) fn remove(&mut self, slot: usize) -> Stream {
        let stream = self.open.remove(slot);
        self.slots.remove(&stream.id);
        let kept = if self.open.is_empty() { SLOTS_KEPT } else { SLOTS_KEPT_WITH_STREAMS };
        if self.open.len() <= FEW_STREAMS && self.wakers.len() > kept {
            self.shrink();
        }
        stream
    }

    /// Frees the slots after the last one in use, if that leaves few.
    fn shrink(&mut self) {
        self.slots.shrink_to_fit();
        let used = self.slots.values().max().map_or(0, |last| last + 1);
        if used <= SLOTS_KEPT_WITH_STREAMS {
            self.open.shrink_to_fit();
            self.wakers.truncate(used);
            self.wakers.shrink_to_fit();
        }
    }

    /// The stream in this slot, and the waker for its call.
    pub(super) fn at(&mut self, slot: usize) -> Option<(&mut Stream, &Waker)> {
        Some((self.open.get_mut(slot)?, &self.wakers.get(slot)?.1))
    }

    /// True if the stream in this slot has sent the head of its response, but not the end.
    pub(super) fn is_responding(&self, slot: usize) -> bool {
        self.open.get(slot).is_some_and(|stream| matches!(stream.state, StreamState::Response(_)))
    }

    /// True if all connections together have so many streams that the next one is above the limit.
    pub(super) fn is_at_limit(&self) -> bool {
        self.budget.as_ref().is_some_and(|(_, share)| !share.has_room_for(self.open.len() + 1))
    }

    /// Counts the open streams of all connections. Returns false if this connection has opened more
    /// although there are far too many.
    pub(super) fn count(&mut self) -> bool {
        let Some((budget, share)) = &mut self.budget else { return true };
        let (before, now) = (share.size(), self.open.len());
        if now != before {
            share.force_resize(now);
        }
        now <= before || !budget.is_far_exceeded()
    }

    /// Returns what was woken since the last call. The task with this waker is woken for the next.
    pub(super) fn take_woken(&mut self, task: &Waker) -> WokenSlots {
        self.woken.task.register(task);
        std::mem::replace(&mut *lock(&self.woken.slots), std::mem::take(&mut self.spare))
    }

    /// Must be called before the call in this slot is polled.
    pub(super) fn clear_woken(&self, slot: usize) {
        if let Some((waker, _)) = self.wakers.get(slot) {
            // With a plain store, the poll could miss the change of a waker that found the flag set.
            waker.is_woken.swap(false, Ordering::AcqRel);
        }
    }

    /// Wakes the call in this slot in the next turn.
    pub(super) fn wake(&self, slot: usize) {
        if let Some((_, waker)) = self.wakers.get(slot) {
            waker.wake_by_ref();
        }
    }

    /// Makes woken calls that were not polled the first of the next turn, which the caller must cause.
    pub(super) fn put_back(&self, calls: &[usize]) {
        lock(&self.woken.slots).calls.splice(..0, calls.iter().copied());
    }

    /// Takes the vectors back.
    pub(super) fn reuse(&mut self, mut woken: WokenSlots) {
        woken.calls.clear();
        woken.bodies.clear();
        self.spare = woken;
    }
}

impl Drop for Streams {
    /// Other tasks may wait for the bodies of requests.
    fn drop(&mut self) {
        for body in self.open.iter().filter_map(|(_, stream)| stream.body.as_ref()) {
            body.abort();
        }
    }
}
