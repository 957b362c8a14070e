//! Bodies of requests to a service: from a connection, or made by the JSON gateway. Incomplete messages
//! count towards a budget and have a time limit.
//!
//! A client may send the beginning of a message on each of its streams, and nothing more. The bytes
//! beyond [`limits::INCOMPLETE_REQUEST_BYTES_UNCOUNTED`] of each message count towards
//! [`budget::INCOMPLETE_REQUESTS`], and the call fails if the rest does not arrive within
//! [`limits::MESSAGE_TIMEOUT`]. In a gRPC stream each message has that time. The buffer that a stream
//! reads its messages into counts towards [`budget::READ_BUFFERS`] while the stream is open.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::sync::mpsc;
use tokio::time::{Sleep, sleep};
use tonic::Status;

use crate::limits;
use crate::net::budget::{self, BudgetExhausted, BudgetShare};
use crate::net::gzip::CompressedBody;
use crate::net::incoming::Incoming;
use crate::telemetry::metrics::{MessageScanner, Method};

/// One type for both sources, so that the services are compiled for one type only.
pub enum RequestBody {
    Incoming(ReceivedBody),
    /// The whole body in one buffer.
    Whole(Option<Bytes>),
    /// Messages of a stream, and the budget of the buffer that they are read into.
    Messages(mpsc::Receiver<Result<Bytes, Status>>, BudgetShare),
    /// A stream whose messages are counted.
    Counted(Box<(RequestBody, Method, MessageScanner)>),
    /// Messages that may be compressed.
    Compressed(Box<CompressedBody>),
}

impl RequestBody {
    pub fn pieces(pieces: mpsc::Receiver<Result<Bytes, Status>>) -> RequestBody {
        RequestBody::Messages(pieces, budget::READ_BUFFERS.claim())
    }

    /// Counts the messages of a streaming request.
    pub fn counted(self, method: Method) -> RequestBody {
        let body = match self {
            RequestBody::Incoming(received) => RequestBody::Incoming(received.stream()),
            body => body,
        };
        RequestBody::Counted(Box::new((body, method, MessageScanner::default())))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.get_mut() {
            RequestBody::Incoming(body) => body.poll_frame(cx),
            RequestBody::Whole(bytes) => Poll::Ready(bytes.take().map(|b| Ok(Frame::data(b)))),
            RequestBody::Messages(pieces, buffer) => {
                let Some(piece) = ready!(pieces.poll_recv(cx)) else { return Poll::Ready(None) };
                let piece = piece?;
                let bytes = piece.len();
                if bytes > limits::READ_BUFFER_BYTES_UNCOUNTED.max(buffer.size())
                    && let Err(exhausted) = buffer.resize(bytes)
                {
                    return Poll::Ready(Some(Err(exhausted.into())));
                }
                Poll::Ready(Some(Ok(Frame::data(piece))))
            }
            RequestBody::Compressed(compressed) => compressed.poll_frame(cx),
            RequestBody::Counted(counted) => {
                let (body, method, messages) = &mut **counted;
                let polled = Pin::new(body).poll_frame(cx);
                if let Poll::Ready(Some(Ok(frame))) = &polled
                    && let Some(data) = frame.data_ref()
                {
                    method.received(messages.scan(data));
                }
                polled
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            RequestBody::Incoming(body) => body.is_end_stream(),
            RequestBody::Whole(bytes) => bytes.is_none(),
            RequestBody::Messages(..) => false,
            RequestBody::Counted(counted) => counted.0.is_end_stream(),
            RequestBody::Compressed(compressed) => compressed.is_end_stream(),
        }
    }
}

/// A request's body from a connection.
pub struct ReceivedBody<B = Incoming> {
    body: B,
    /// For a stream: the position within its messages, because there is no time limit between two
    /// messages, and the budget of the buffer that they are read into, which never shrinks.
    messages: Option<(MessageScanner, BudgetShare)>,
    /// Received bytes of the incomplete message.
    unfinished: usize,
    /// Length in the header of a unary gRPC message. 0 for other bodies.
    announced: usize,
    claim: BudgetShare,
    /// Time limit, and the deadline for the rest of the current message. The deadline is set only
    /// while a reader waits for it.
    timeout: Duration,
    deadline: Option<Pin<Box<Sleep>>>,
    /// True if a reader waits between two messages, where there is no deadline.
    is_between_messages: bool,
}

impl<B> ReceivedBody<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin,
{
    pub fn new(body: B) -> ReceivedBody<B> {
        ReceivedBody::within(body, limits::MESSAGE_TIMEOUT)
    }

    pub fn within(body: B, timeout: Duration) -> ReceivedBody<B> {
        let (messages, deadline) = Default::default();
        let claim = budget::INCOMPLETE_REQUESTS.claim();
        ReceivedBody {
            body,
            messages,
            unfinished: 0,
            announced: 0,
            claim,
            timeout,
            deadline,
            is_between_messages: false,
        }
    }

    /// Converts the body for a method that takes a stream of messages.
    pub fn stream(mut self) -> ReceivedBody<B> {
        self.messages = Some((MessageScanner::default(), budget::READ_BUFFERS.claim()));
        self
    }

    /// Called by a reader that finds the ends of messages itself: one is complete, and `begun` bytes of the
    /// next have arrived. The next message has its own deadline, which is not set before its first byte.
    pub fn message_ended(&mut self, begun: usize) {
        self.unfinished = begun;
        self.is_between_messages = begun == 0;
        self.deadline = None;
        // A budget share can always shrink.
        let _ = self.claim.resize(begun.saturating_sub(limits::INCOMPLETE_REQUEST_BYTES_UNCOUNTED));
    }

    pub fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    pub fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => self.poll_deadline(cx),
            Poll::Ready(None) => Poll::Ready(None),
            Poll::Ready(Some(Err(error))) => {
                Poll::Ready(Some(Err(Status::from_error(error.into()))))
            }
            Poll::Ready(Some(Ok(frame))) => {
                let counted = frame.data_ref().map_or(Ok(()), |data| self.count_data(data));
                Poll::Ready(Some(counted.map(|()| frame)))
            }
        }
    }

    fn count_data(&mut self, data: &Bytes) -> Result<(), Status> {
        self.is_between_messages = false;
        if self.unfinished == 0 && self.messages.is_none() {
            self.announced = announced_bytes(data);
        }
        self.unfinished = match &mut self.messages {
            None => self.unfinished + data.len(),
            Some((messages, buffer)) => {
                messages.scan(data);
                let unfinished = messages.unfinished();
                if unfinished < self.unfinished + data.len() {
                    // A message is complete, so the next one has its own deadline.
                    self.deadline = None;
                }
                let bytes = unfinished.max(data.len());
                if bytes > limits::READ_BUFFER_BYTES_UNCOUNTED.max(buffer.size()) {
                    buffer.resize(bytes)?;
                }
                unfinished
            }
        };
        let counted = self.unfinished.saturating_sub(limits::INCOMPLETE_REQUEST_BYTES_UNCOUNTED);
        if counted != self.claim.size() {
            reserve_request(&mut self.claim, counted, self.unfinished.max(self.announced))?;
        }
        Ok(())
    }

    fn poll_deadline(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_between_messages || self.messages.is_some() && self.unfinished == 0 {
            return Poll::Pending;
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(self.timeout)));
        match deadline.as_mut().poll(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(()) => {
                let late = "etcdserver: timed out reading the request";
                Poll::Ready(Some(Err(Status::deadline_exceeded(late))))
            }
        }
    }
}

/// Reserves `bytes` of [`budget::INCOMPLETE_REQUESTS`] for a message of at least `message_bytes`.
pub fn reserve_request(
    claim: &mut BudgetShare,
    bytes: usize,
    message_bytes: usize,
) -> Result<(), BudgetExhausted> {
    match message_bytes {
        0..=limits::SMALL_REQUEST_BYTES_MAX => claim.resize_small(bytes),
        _ => claim.resize(bytes),
    }
}

/// Returns the length in a gRPC header at the start of a body. JSON does not begin with such a flag.
fn announced_bytes(start: &[u8]) -> usize {
    match *start {
        [0 | 1, a, b, c, d, ..] => u32::from_be_bytes([a, b, c, d]) as usize,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A message of 1,000 bytes in a stream, of which one byte arrives each millisecond.
    struct SlowMessage {
        sent: usize,
        next: Pin<Box<Sleep>>,
    }

    impl Body for SlowMessage {
        type Data = Bytes;
        type Error = std::io::Error;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
            const BYTES: usize = 1000;
            std::task::ready!(self.next.as_mut().poll(cx));
            self.next = Box::pin(sleep(Duration::from_millis(1)));
            self.sent += 1;
            let header = || Bytes::copy_from_slice(&[0, 0, 0, 3, 0xe8]);
            Poll::Ready(match self.sent {
                1 => Some(Ok(Frame::data(header()))),
                2..=BYTES => Some(Ok(Frame::data(Bytes::from_static(b"x")))),
                _ => None,
            })
        }
    }

    #[test]
    fn only_small_messages_exceed_the_budget() {
        static BUDGET: budget::Budget = budget::Budget::new(1 << 20);
        let mut others = BUDGET.claim();
        others.force_resize(1 << 20);
        for (length, is_admitted) in [(20_000_u32, true), (1_000_000, false)] {
            let body = RequestBody::Whole(None);
            let mut body = ReceivedBody { claim: BUDGET.claim(), ..ReceivedBody::new(body) };
            let start = [&[0][..], &length.to_be_bytes(), &[7; 16_000]].concat();
            assert_eq!(body.count_data(&start.into()).is_ok(), is_admitted, "{length}");
        }
    }

    #[tokio::test]
    async fn a_slow_message_of_a_stream_exceeds_its_deadline() {
        let slow = SlowMessage { sent: 0, next: Box::pin(sleep(Duration::ZERO)) };
        let mut body = ReceivedBody::within(slow, Duration::from_millis(50)).stream();
        let error = loop {
            match poll_fn(|cx| body.poll_frame(cx)).await {
                Some(Ok(_)) => {}
                Some(Err(status)) => break status,
                None => panic!("the message arrived within its deadline"),
            }
        };
        assert_eq!(error.code(), tonic::Code::DeadlineExceeded);
    }
}
