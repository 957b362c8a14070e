//! Sends a response that holds memory in pieces, and evicts it if its client stops reading.
//!
//! A connection gets the next piece when the client has had room for the last. If that takes longer than
//! [`limits::STALLED_CLIENT_TIMEOUT`] while others wait for memory, the rest is dropped, and the call
//! fails when the client reads on.

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use base::panics::lock;
use bytes::{Buf as _, Bytes};
use http::Response;
use hyper::body::Frame;
use proto::MethodKind;
use store::thresholds;
use tonic::body::Body;
use tonic::{Code, Status};

use super::budget::Reservation;
use crate::limits;

pub const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// The responses that are being sent, and some that have ended.
static SENDING: Mutex<Vec<Weak<Mutex<Rest>>>> = Mutex::new(Vec::new());

/// Returns the response unchanged if it has no [`Reservation`] as an extension. It is small then.
pub fn in_pieces(mut response: Response<Body>, kind: MethodKind) -> Response<Body> {
    match response.extensions_mut().remove::<Reservation>() {
        Some(memory) => response.map(|body| Body::new(Pieces::new(body, memory, kind))),
        None => response,
    }
}

/// A task that runs once in a member.
pub async fn keep_evicting_stalled_readers() {
    loop {
        crate::ticks::wait(EVICTION_INTERVAL).await;
        let mut alive = Vec::new();
        lock(&SENDING).retain(|rest| rest.upgrade().map(|rest| alive.push(rest)).is_some());
        for rest in alive {
            lock(&rest).evict_if_stalled(limits::STALLED_CLIENT_TIMEOUT);
        }
    }
}

struct Pieces {
    rest: Arc<Mutex<Rest>>,
    kind: MethodKind,
}

struct Rest {
    /// `None` after an eviction.
    body: Option<Body>,
    /// Rest of the last frame.
    data: Bytes,
    memory: Reservation,
    /// Time since which the connection has to ask for a piece. `None` while it waits for the service.
    unread_since: Option<Instant>,
}

impl Pieces {
    fn new(body: Body, memory: Reservation, kind: MethodKind) -> Self {
        let (body, unread_since) = (Some(body), Some(Instant::now()));
        let rest = Arc::new(Mutex::new(Rest { body, data: Bytes::new(), memory, unread_since }));
        lock(&SENDING).push(Arc::downgrade(&rest));
        Self { rest, kind }
    }

    /// Watch clients resume by themselves, unless the code is `ResourceExhausted`.
    fn evicted(&self) -> Status {
        let code = match self.kind {
            MethodKind::BidiStream => Code::Unavailable,
            MethodKind::Unary | MethodKind::ServerStream => Code::ResourceExhausted,
        };
        Status::new(code, "etcdserver: the response was not read")
    }
}

impl Rest {
    fn evict_if_stalled(&mut self, timeout: Duration) {
        let is_stalled = self.unread_since.is_some_and(|since| since.elapsed() >= timeout);
        if is_stalled && self.memory.delays_others() {
            (self.body, self.data) = (None, Bytes::new());
            self.memory.resize(0);
        }
    }

    fn next_piece(&mut self) -> Bytes {
        let count = self.data.len().min(thresholds().response_piece_bytes);
        // Copied, because a slice would keep the whole frame in memory until the client has read it.
        let piece = Bytes::copy_from_slice(&self.data[..count]);
        self.data.advance(count);
        if self.data.is_empty() {
            self.data = Bytes::new();
        }
        piece
    }
}

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let rest = &mut *lock(&self.rest);
        if rest.data.is_empty() {
            let Some(body) = &mut rest.body else { return Poll::Ready(Some(Err(self.evicted()))) };
            rest.unread_since = None;
            let Some(frame) = ready!(Pin::new(body).poll_frame(cx)?) else {
                return Poll::Ready(None);
            };
            match frame.into_data() {
                Ok(data) => rest.data = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        rest.unread_since = Some(Instant::now());
        Poll::Ready(Some(Ok(Frame::data(rest.next_piece()))))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use hyper::body::Body as _;

    use super::*;
    use crate::memory::Budget;

    fn poll(pieces: &mut Pieces) -> Option<Result<Bytes, Status>> {
        match Pin::new(pieces).poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(frame) => frame.map(|frame| frame.map(|it| it.into_data().unwrap())),
            Poll::Pending => panic!("all of it is there"),
        }
    }

    #[test]
    fn only_a_stalled_response_that_delays_others_is_evicted() {
        static BUDGET: Budget = Budget::new();
        let piece_bytes = thresholds().response_piece_bytes;
        let (memory, other) = (BUDGET.reservation(), BUDGET.reservation());
        BUDGET.set_sizes(0, 0, 3 * piece_bytes);
        memory.resize(3 * piece_bytes);
        let body = Body::new("x".repeat(3 * piece_bytes));
        let mut pieces = Pieces::new(body, memory, MethodKind::Unary);
        let mut reads_after = |timeout| {
            lock(&pieces.rest).evict_if_stalled(timeout);
            poll(&mut pieces).unwrap().map(|piece| piece.len()).ok()
        };
        let other_gets_memory =
            || other.poll_grow(&mut Context::from_waker(Waker::noop()), 1).is_ready();

        assert_eq!(reads_after(Duration::ZERO), Some(piece_bytes));
        assert!(!other_gets_memory());
        assert_eq!(reads_after(Duration::from_secs(3600)), Some(piece_bytes));
        assert_eq!(reads_after(Duration::ZERO), None);
        assert!(other_gets_memory());
    }
}
