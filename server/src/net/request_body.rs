//! Bodies of requests to a service: from a connection, or made by the JSON gateway.
//!
//! A service gets the bytes of a message only when there is memory for all of it. Until then the client can
//! send no more than the window of its stream.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use crate::limits;
use crate::memory::{REQUESTS, Reservation, TooManyRequests, WATCHERS, counted};
use crate::net::incoming::Incoming;
use crate::telemetry::metrics::{MessageScanner, Method};

type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// One type for all sources, so that the services are compiled for one type only.
pub enum RequestBody {
    Incoming(ReceivedBody),
    /// The whole body in one buffer.
    Whole(Option<Bytes>),
    Messages(mpsc::Receiver<Result<Bytes, Status>>),
    /// A stream whose messages are counted.
    Counted(Box<(RequestBody, Method, MessageScanner)>),
    Converted(tonic::body::Body),
}

impl RequestBody {
    /// Counts the messages of a streaming request.
    pub fn counted(self, method: Method) -> RequestBody {
        RequestBody::Counted(Box::new((self, method, MessageScanner::default())))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            RequestBody::Incoming(body) => body.poll_frame(cx),
            RequestBody::Whole(bytes) => Poll::Ready(bytes.take().map(|b| Ok(Frame::data(b)))),
            RequestBody::Messages(messages) => messages.poll_recv(cx).map_ok(Frame::data),
            RequestBody::Converted(body) => Pin::new(body).poll_frame(cx),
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
            RequestBody::Incoming(body) => body.held.is_none() && body.body.is_end_stream(),
            RequestBody::Whole(bytes) => bytes.is_none(),
            RequestBody::Messages(_) => false,
            RequestBody::Counted(counted) => counted.0.is_end_stream(),
            RequestBody::Converted(body) => body.is_end_stream(),
        }
    }
}

/// The memory for the messages of a call. Clones share it.
#[derive(Clone)]
pub struct RequestMemory {
    pub reservation: Reservation,
    /// A stream keeps a buffer as large as its largest message, and may never end.
    is_stream: bool,
}

impl RequestMemory {
    pub fn new(is_stream: bool) -> Self {
        let budget = if is_stream { &WATCHERS } else { &REQUESTS };
        Self { reservation: budget.reservation(), is_stream }
    }

    /// Ready when there is memory for a message of this size.
    pub fn poll_reserve(&self, cx: &mut Context<'_>, bytes: usize) -> Poll<Result<(), Status>> {
        match counted(bytes) {
            0 => Poll::Ready(Ok(())),
            bytes if self.is_stream => Poll::Ready(Ok(self.reservation.try_grow(bytes)?)),
            bytes => self.reservation.poll_grow(cx, bytes).map(Ok),
        }
    }
}

/// How the size of a message is known before all of it has arrived.
pub enum Framing {
    /// From its header. The service refuses a message above `bytes_max` at once.
    Grpc { messages: MessageScanner, bytes_max: usize },
    /// From `Content-Length`, or 0. The reader calls [`ReceivedBody::message_ended`].
    Json { announced_bytes: usize },
}

/// A request's body from a connection.
pub struct ReceivedBody<B = Incoming> {
    body: B,
    framing: Framing,
    memory: RequestMemory,
    /// Received bytes of the incomplete message.
    unfinished: usize,
    /// Data that waits for memory, and the size of its message.
    held: Option<(Bytes, usize)>,
    /// Time limit of each message.
    pub timeout: Duration,
    /// Set once a reader has waited for the current message.
    wait: Option<Wait>,
}

struct Wait {
    deadline: Instant,
    next_check: Pin<Box<Sleep>>,
    /// True if data has been passed on since the last check.
    has_advanced: bool,
}

impl<B> ReceivedBody<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin,
{
    pub fn new(body: B, framing: Framing, memory: RequestMemory) -> Self {
        let timeout = limits::MESSAGE_TIMEOUT;
        Self { body, framing, memory, unfinished: 0, held: None, timeout, wait: None }
    }

    /// A message is complete, and `begun` bytes of the next have arrived. That has its own time limit.
    pub fn message_ended(&mut self, begun: usize) {
        (self.unfinished, self.wait) = (begun, None);
    }

    /// Some received bytes belong to no message. An incomplete message keeps its time limit.
    pub fn discount(&mut self, bytes: usize) {
        self.unfinished = self.unfinished.saturating_sub(bytes);
        if self.unfinished == 0 {
            self.wait = None;
        }
    }

    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        match self.poll_data(cx) {
            Poll::Pending => self.poll_time_limit(cx).map(|status| Some(Err(status))),
            ready => ready,
        }
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Polled {
        let message_bytes = match self.held {
            Some((_, bytes)) => bytes,
            None => {
                let polled = Pin::new(&mut self.body).poll_frame(cx);
                let frame = ready!(polled.map_err(|error| Status::from_error(error.into()))?);
                let Some(Ok(data)) = frame.map(Frame::into_data) else { return Poll::Ready(None) };
                let bytes = self.add(&data);
                self.held.insert((data, bytes)).1
            }
        };
        ready!(self.memory.poll_reserve(cx, message_bytes))?;
        if let Some(wait) = &mut self.wait {
            wait.has_advanced = true;
        }
        Poll::Ready(self.held.take().map(|(data, _)| Ok(Frame::data(data))))
    }

    /// Counts received bytes. Returns the memory that their message needs.
    fn add(&mut self, data: &Bytes) -> usize {
        self.unfinished += data.len();
        match &mut self.framing {
            Framing::Json { announced_bytes } => self.unfinished.max(*announced_bytes),
            Framing::Grpc { messages, bytes_max } => {
                messages.scan(data);
                let (length, begun) = (messages.length(), messages.unfinished());
                let bytes = if length <= *bytes_max { length.max(data.len()) } else { 0 };
                if begun < self.unfinished {
                    self.message_ended(begun);
                }
                bytes
            }
        }
    }

    /// Ready when the message is late, or its client has stalled while others wait for its memory.
    fn poll_time_limit(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if self.memory.is_stream && self.unfinished == 0 {
            return Poll::Pending;
        }
        let next_check =
            |deadline: Instant| deadline.min(Instant::now() + limits::STALLED_CLIENT_TIMEOUT);
        let wait = self.wait.get_or_insert_with(|| {
            let deadline = Instant::now() + self.timeout;
            let next_check = Box::pin(sleep_until(next_check(deadline)));
            Wait { deadline, next_check, has_advanced: false }
        });
        loop {
            ready!(wait.next_check.as_mut().poll(cx));
            let is_late = Instant::now() >= wait.deadline;
            let is_stalled = !std::mem::take(&mut wait.has_advanced);
            if self.held.is_some() {
                if is_late {
                    return Poll::Ready(TooManyRequests.into());
                }
            } else if is_late || is_stalled && self.memory.reservation.delays_others() {
                return Poll::Ready(Status::deadline_exceeded(
                    "etcdserver: timed out reading the request",
                ));
            }
            wait.next_check.as_mut().reset(next_check(wait.deadline));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::sleep;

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

    fn grpc() -> Framing {
        Framing::Grpc { messages: MessageScanner::default(), bytes_max: 2 << 20 }
    }

    #[tokio::test]
    async fn a_message_waits_for_memory_until_its_time_limit() {
        static BUDGET: crate::memory::Budget = crate::memory::Budget::new();
        BUDGET.set_sizes(0, 0, 1 << 20);
        let others = BUDGET.reservation();
        others.resize(1 << 20);
        let body = |length: u32| {
            let start = [&[0][..], &length.to_be_bytes(), &[7; 100]].concat();
            let memory = RequestMemory { reservation: BUDGET.reservation(), is_stream: false };
            let body = ReceivedBody::new(RequestBody::Whole(Some(start.into())), grpc(), memory);
            ReceivedBody { timeout: Duration::ZERO, ..body }
        };
        let is_read = async |mut body: ReceivedBody<_>| {
            let frame = poll_fn(|cx| body.poll_frame(cx)).await.unwrap();
            frame.map(drop).map_err(|status| status.code())
        };
        assert_eq!(is_read(body(1000)).await, Ok(()));
        assert_eq!(is_read(body(3 << 20)).await, Ok(()), "the service refuses it");
        assert_eq!(is_read(body(1 << 20)).await, Err(tonic::Code::ResourceExhausted));
        drop(others);
        assert_eq!(is_read(body(1 << 20)).await, Ok(()));
    }

    #[tokio::test]
    async fn a_slow_message_of_a_stream_exceeds_its_deadline() {
        let slow = SlowMessage { sent: 0, next: Box::pin(sleep(Duration::ZERO)) };
        let mut body = ReceivedBody::new(slow, grpc(), RequestMemory::new(true));
        body.timeout = Duration::from_millis(50);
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
