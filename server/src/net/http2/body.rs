//! Body of a request, which the connection receives and a service reads.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use panics::lock;

use super::streams::Woken;

/// The service's side.
pub struct RequestData(Arc<BodyQueue>);

/// Data that the service has not read yet. Flow control limits it.
pub(super) struct BodyQueue {
    state: Mutex<QueueState>,
    /// Slot of the stream. The connection extends its window when the service has read data.
    slot: usize,
    connection: Arc<Woken>,
}

#[derive(Default)]
struct QueueState {
    pieces: VecDeque<Bytes>,
    /// Bytes in `pieces`.
    waiting: usize,
    /// Bytes that the service has read, and for which the client has not got a new window.
    read: usize,
    end: Option<End>,
    reader: Option<Waker>,
    /// The service has dropped its side.
    is_dropped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    /// The client or the connection has ended the stream before.
    Aborted,
}

/// The client has ended the stream before the end of its request.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the client canceled the request")]
pub struct Canceled;

impl BodyQueue {
    pub(super) fn new(slot: usize, connection: Arc<Woken>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), slot, connection })
    }

    pub(super) fn reader(self: &Arc<Self>) -> RequestData {
        RequestData(self.clone())
    }

    /// Adds received data. It is copied, because a piece of the connection's buffer would keep all of
    /// that in memory. Returns false if no service reads it.
    pub(super) fn push(&self, data: &[u8]) -> bool {
        let mut state = lock(&self.state);
        if !state.is_dropped && !data.is_empty() {
            state.pieces.push_back(Bytes::copy_from_slice(data));
            state.waiting += data.len();
            state.wake();
        }
        !state.is_dropped
    }

    pub(super) fn complete(&self) {
        let mut state = lock(&self.state);
        state.end.get_or_insert(End::Complete);
        state.wake();
    }

    /// Ends the body at once, and returns the bytes that count towards the connection's window.
    pub(super) fn abort(&self) -> usize {
        let mut state = lock(&self.state);
        if state.end != Some(End::Complete) || !state.pieces.is_empty() {
            state.end = Some(End::Aborted);
        }
        state.pieces.clear();
        state.wake();
        std::mem::take(&mut state.waiting) + std::mem::take(&mut state.read)
    }

    /// Returns the bytes that were read since the last call.
    pub(super) fn take_read(&self) -> usize {
        std::mem::take(&mut lock(&self.state).read)
    }
}

impl QueueState {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl Body for RequestData {
    type Data = Bytes;
    type Error = Canceled;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Canceled>>> {
        let mut state = lock(&self.0.state);
        if let Some(piece) = state.pieces.pop_front() {
            state.waiting -= piece.len();
            let is_first = state.read == 0;
            state.read += piece.len();
            drop(state);
            if is_first {
                self.0.connection.body_was_read(self.0.slot);
            }
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        match state.end {
            Some(End::Complete) => Poll::Ready(None),
            Some(End::Aborted) => Poll::Ready(Some(Err(Canceled))),
            None => {
                state.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let state = lock(&self.0.state);
        state.end == Some(End::Complete) && state.pieces.is_empty()
    }
}

impl Drop for RequestData {
    /// Returns the unread bytes to the connection's window, so that other streams can continue.
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.pieces.clear();
        state.is_dropped = true;
        let unread = std::mem::take(&mut state.waiting);
        state.read += unread;
        drop(state);
        if unread > 0 {
            self.0.connection.body_was_read(self.0.slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(body: &mut RequestData) -> Poll<Option<Result<Bytes, Canceled>>> {
        let polled = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()));
        polled.map(|frame| frame.map(|frame| frame.map(|frame| frame.into_data().unwrap())))
    }

    #[test]
    fn data_is_read_in_order_and_credited_once() {
        let queue = BodyQueue::new(0, Arc::default());
        let mut body = queue.reader();
        assert!(poll(&mut body).is_pending());
        assert!(queue.push(b"one") && queue.push(b"") && queue.push(b"three"));
        assert_eq!(queue.take_read(), 0);
        assert!(matches!(poll(&mut body), Poll::Ready(Some(Ok(data))) if data == "one"));
        assert_eq!((queue.take_read(), queue.take_read()), (3, 0));
        queue.complete();
        assert!(!body.is_end_stream());
        assert!(matches!(poll(&mut body), Poll::Ready(Some(Ok(data))) if data == "three"));
        assert!(body.is_end_stream() && matches!(poll(&mut body), Poll::Ready(None)));
    }

    #[test]
    fn aborted_and_dropped_bodies_return_all_bytes() {
        let queue = BodyQueue::new(0, Arc::default());
        let mut body = queue.reader();
        queue.push(b"four");
        assert_eq!(queue.abort(), 4);
        assert!(matches!(poll(&mut body), Poll::Ready(Some(Err(Canceled)))));
        let queue = BodyQueue::new(0, Arc::default());
        let body = queue.reader();
        queue.push(b"seven77");
        drop(body);
        assert_eq!(queue.take_read(), 7);
        assert!(!queue.push(b"more"));
    }
}
