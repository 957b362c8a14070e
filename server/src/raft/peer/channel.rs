//! gRPC channel to a peer. It aborts its connection when calls stall although HTTP/2 pings are
//! answered.
//!
//! HTTP/2 flow control counts the bytes that each side may still send. If bytes were changed on
//! their way, this count may stay wrong for as long as the connection lives. And it does live,
//! because flow control does not apply to pings. Senders then block, and keep their data in memory.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http::header::USER_AGENT;
use hyper::body::{Body as _, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower::{Service, ServiceExt as _};

/// A channel that connects again after its connection was aborted.
#[derive(Clone)]
pub struct PeerChannel {
    channel: Channel,
    /// Time that calls may wait, without an answer to any of them, before the connection is
    /// aborted.
    stall_after: Duration,
    abort_handle: AbortHandle,
    moved_to: MovedTo,
}

/// Aborts the newest connection of a channel.
#[derive(Clone)]
pub struct AbortHandle(Arc<Mutex<OpenConnection>>);

struct OpenConnection {
    /// The connection lives as long as this sender.
    alive_guard: Option<oneshot::Sender<Infallible>>,
    /// Time since the last answer, and up to `counted_until`, in which at least one call waited that was
    /// then given up. Idle hours do not count, and neither do slow calls that still wait.
    waited: Duration,
    counted_until: Instant,
}

impl OpenConnection {
    /// Begins to count from zero, after an answer or for a new connection.
    fn reset_waiting_time(&mut self) {
        (self.waited, self.counted_until) = (Duration::ZERO, Instant::now());
    }
}

impl PeerChannel {
    /// The connections of `channel` must be wrapped by [`AbortHandle::wrap`] of this handle.
    pub fn new(
        channel: Channel,
        abort_handle: AbortHandle,
        stall_after: Duration,
        moved_to: MovedTo,
    ) -> PeerChannel {
        PeerChannel { channel, stall_after, abort_handle, moved_to }
    }

    /// Returns the time after which a call that is given up aborts the connection, if no other call
    /// was answered meanwhile.
    pub fn stall_timeout(&self) -> Duration {
        self.stall_after
    }

    /// Aborts the connection, and all calls on it.
    pub fn abort(&self) {
        self.abort_handle.lock().alive_guard = None;
    }

    /// Begins to count the waiting time of a call.
    fn start_call(&self) -> InFlightCall {
        InFlightCall { channel: self.clone(), since: Instant::now(), is_answered: false }
    }
}

/// A call that waits for an answer. If it is given up after too long without any answer, the
/// connection is aborted at that moment, and not at the next call: that may come hours later, when
/// the connection works.
struct InFlightCall {
    channel: PeerChannel,
    since: Instant,
    is_answered: bool,
}

impl InFlightCall {
    fn answered(mut self) {
        self.is_answered = true;
        self.channel.abort_handle.lock().reset_waiting_time();
    }
}

impl Drop for InFlightCall {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        let (mut open, now) = (self.channel.abort_handle.lock(), Instant::now());
        let waited = now.saturating_duration_since(self.since.max(open.counted_until));
        open.waited += waited;
        open.counted_until = now;
        if open.waited > self.channel.stall_after {
            open.alive_guard = None;
        }
    }
}

impl Service<http::Request<Body>> for PeerChannel {
    type Response = http::Response<TrackedBody>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<http::Response<TrackedBody>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(urls) = self.moved_to.get() {
            request.headers_mut().insert(PEER_URLS_HEADER, urls.clone());
        }
        let (channel, call) = (self.channel.clone(), self.start_call());
        Box::pin(async move {
            let (head, body) = channel.oneshot(request).await?.into_parts();
            let mut answer = TrackedBody { body, in_flight: Some(call) };
            // There is nothing more: the response is an error, or empty.
            if head.headers.contains_key("grpc-status") || answer.body.is_end_stream() {
                answer.on_first_frame();
            }
            Ok(http::Response::from_parts(head, answer))
        })
    }
}

/// Body of a response. Only its first frame counts as an answer: HTTP/2 flow control does not apply
/// to the head, which arrives even if nothing else can.
pub struct TrackedBody {
    body: Body,
    /// `None` once something has arrived.
    in_flight: Option<InFlightCall>,
}

impl TrackedBody {
    fn on_first_frame(&mut self) {
        if let Some(call) = self.in_flight.take() {
            call.answered();
        }
    }
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if !matches!(frame, Some(Err(_))) {
            self.on_first_frame();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Default for AbortHandle {
    fn default() -> AbortHandle {
        let (waited, counted_until) = (Duration::ZERO, Instant::now());
        AbortHandle(Arc::new(Mutex::new(OpenConnection {
            alive_guard: None,
            waited,
            counted_until,
        })))
    }
}

impl AbortHandle {
    /// Wraps a new connection, which this handle aborts from then on. It gets the full time to
    /// answer.
    pub fn wrap<S>(&self, stream: S) -> AbortableStream<S> {
        let (alive_guard, abort_rx) = oneshot::channel();
        let mut open = self.lock();
        open.alive_guard = Some(alive_guard);
        open.reset_waiting_time();
        drop(open);
        AbortableStream { stream, abort_rx: Some(abort_rx) }
    }

    fn lock(&self) -> MutexGuard<'_, OpenConnection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A stream that fails once it was aborted.
pub struct AbortableStream<S> {
    stream: S,
    /// `None` once it was aborted.
    abort_rx: Option<oneshot::Receiver<Infallible>>,
}

impl<S> AbortableStream<S> {
    fn check_aborted(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(abort_rx) = &mut self.abort_rx {
            if abort_rx.poll_unpin(context).is_pending() {
                return Ok(());
            }
            self.abort_rx = None;
        }
        Err(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "connection aborted: the peer did not respond",
        ))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AbortableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_aborted(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AbortableStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_aborted(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_aborted(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_aborted(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// This member's peer URLs, separated by commas. Set if the member table has others that do not
/// lead to this member.
pub type MovedTo = Arc<OnceLock<http::HeaderValue>>;

/// Header that carries these URLs in each request.
pub const PEER_URLS_HEADER: &str = "x-kvd-peer-urls";

/// User agent of a member's connections. It is for statistics only, because any client could send
/// it. Traffic is counted only if the ID is that of a member.
pub fn user_agent(member: u64) -> String {
    format!("{AGENT}{member:x}")
}

const AGENT: &str = "kvd-member/";

pub fn member_of(headers: &HeaderMap) -> Option<u64> {
    let agent = headers.get(USER_AGENT)?.to_str().ok()?;
    // tonic appends its own name.
    let id = agent.strip_prefix(AGENT)?.split(' ').next()?;
    u64::from_str_radix(id, 16).ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, DuplexStream};
    use tonic::transport::Endpoint;

    use super::*;

    const STALL_AFTER: Duration = Duration::from_secs(3);

    /// A channel with a connection on which calls were given up after waiting for `before`.
    fn stalled_channel(
        before: Duration,
    ) -> (PeerChannel, AbortableStream<DuplexStream>, DuplexStream) {
        let abort_handle = AbortHandle::default();
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let channel =
            PeerChannel::new(channel, abort_handle.clone(), STALL_AFTER, MovedTo::default());
        let (ours, theirs) = tokio::io::duplex(8);
        let stream = abort_handle.wrap(ours);
        abort_handle.lock().waited = before;
        (channel, stream, theirs)
    }

    fn call_since(channel: &PeerChannel, since: Instant) -> InFlightCall {
        let mut call = channel.start_call();
        call.since = since;
        call
    }

    fn is_aborted(stream: &mut AbortableStream<DuplexStream>) -> bool {
        stream.read_u8().now_or_never().is_some_and(|read| read.is_err())
    }

    #[tokio::test]
    async fn a_connection_with_stalled_calls_is_aborted() {
        let (channel, mut stream, _theirs) = stalled_channel(STALL_AFTER / 2);
        drop(channel.start_call());
        assert!(!is_aborted(&mut stream), "the timeout has not passed");
        channel.abort_handle.lock().waited = 2 * STALL_AFTER;
        drop(channel.start_call());
        assert!(is_aborted(&mut stream) && is_aborted(&mut stream));
    }

    #[tokio::test]
    async fn a_response_to_one_call_resets_the_stall_timer() {
        let (channel, mut stream, _theirs) = stalled_channel(2 * STALL_AFTER);
        let (one, other) = (channel.start_call(), channel.start_call());
        one.answered();
        drop(other);
        assert!(!is_aborted(&mut stream));
    }

    /// A second counts once, however many calls wait, and only if they are given up.
    #[tokio::test]
    async fn only_the_waiting_time_of_canceled_calls_is_counted() {
        let (channel, mut stream, _theirs) = stalled_channel(Duration::ZERO);
        let Some(before) = Instant::now().checked_sub(2 * STALL_AFTER) else { return };
        channel.abort_handle.lock().counted_until = before;
        let _slow_call = call_since(&channel, before);
        drop(channel.start_call());
        assert!(!is_aborted(&mut stream), "no call was canceled after a long wait");
        channel.abort_handle.lock().counted_until = before;
        let since = before + STALL_AFTER + STALL_AFTER / 4;
        for _ in 0..3 {
            drop(call_since(&channel, since));
        }
        assert!(!is_aborted(&mut stream), "waiting times that overlap count once");
        channel.abort_handle.lock().counted_until = before;
        drop(call_since(&channel, since));
        assert!(is_aborted(&mut stream));
    }

    /// The head of a response may arrive when its body cannot.
    #[tokio::test]
    async fn response_headers_without_a_body_are_no_response() {
        let (channel, mut stream, _theirs) = stalled_channel(2 * STALL_AFTER);
        let silent =
            TrackedBody { body: Body::new(PendingBody), in_flight: Some(channel.start_call()) };
        drop(silent);
        assert!(is_aborted(&mut stream));
        let (channel, mut stream, _theirs) = stalled_channel(2 * STALL_AFTER);
        let mut empty = TrackedBody { body: Body::empty(), in_flight: Some(channel.start_call()) };
        let end = std::future::poll_fn(|context| Pin::new(&mut empty).poll_frame(context)).await;
        assert!(end.is_none());
        drop(empty);
        assert!(!is_aborted(&mut stream));
    }

    /// A body that never arrives.
    struct PendingBody;

    impl hyper::body::Body for PendingBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }
}
