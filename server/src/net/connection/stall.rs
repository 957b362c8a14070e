//! Fails the writes to a client that has stopped reading while others wait for its memory.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::time::{Instant, Sleep, sleep};

use crate::limits::STALLED_CLIENT_TIMEOUT;
use crate::memory::{EVICTION_INTERVAL, Reservation};

pub(super) struct StallTimer {
    memory: Reservation,
    /// Set while the socket accepts no bytes.
    next_check: Option<Pin<Box<Sleep>>>,
}

impl StallTimer {
    pub(super) fn new(memory: Reservation) -> Self {
        Self { memory, next_check: None }
    }

    /// Passes on the result of a write, or an error if the client has to be evicted.
    pub(super) fn check<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if write.is_ready() {
            self.next_check = None;
            return write;
        }

        let next_check =
            self.next_check.get_or_insert_with(|| Box::pin(sleep(STALLED_CLIENT_TIMEOUT)));
        loop {
            ready!(next_check.as_mut().poll(cx));
            if self.memory.delays_others() {
                return Poll::Ready(Err(io::Error::other("the response was not read")));
            }
            next_check.as_mut().reset(Instant::now() + EVICTION_INTERVAL);
        }
    }
}
