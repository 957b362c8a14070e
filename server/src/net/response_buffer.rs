//! Buffers responses for clients that may read them slowly or not at all.
//!
//! A connection gets a response in pieces, and the next one when the client has accepted the last. The
//! rest stays here and counts towards [`budget::RESPONSES`]. If others need that memory, a client that
//! has not read for a while loses the rest of its response: its call fails when it reads on.
//!
//! The piece that a connection holds counts towards [`budget::IN_FLIGHT_RESPONSES`].

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use http::Response;
use hyper::body::Frame;
use prost::Message;
use proto::MethodKind;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::limits;
use crate::net::budget::{self, BudgetExhausted, BudgetShare};
use panics::lock;

/// Value of `--max-response-bytes`.
static BYTES_MAX: AtomicUsize = AtomicUsize::new(GRPC_MESSAGE_BYTES_MAX);
/// The length of a gRPC message has 32 bits.
const GRPC_MESSAGE_BYTES_MAX: usize = u32::MAX as usize;

pub fn set_bytes_max(bytes: usize) {
    BYTES_MAX.store(bytes.clamp(1, GRPC_MESSAGE_BYTES_MAX), Relaxed);
}

/// Returns the memory that the rows of one response may take.
pub fn bytes_max() -> usize {
    BYTES_MAX.load(Relaxed)
}

/// Memory that a service has reserved for its response; an extension of the response. A service
/// reserves memory as soon as it holds something large, and the reservation lasts until all of the
/// response is sent.
#[derive(Clone)]
struct ReservedMemory(Arc<Mutex<Option<BudgetShare>>>);

/// A body that holds memory for frames that it has not returned yet.
pub trait HoldingBody: hyper::body::Body<Data = Bytes, Error = Status> + Send + Unpin {
    fn held_bytes(&self) -> usize;

    /// True while another thread makes the next frame. The client cannot read meanwhile.
    fn is_busy(&self) -> bool {
        false
    }
}

impl HoldingBody for Body {
    fn held_bytes(&self) -> usize {
        0
    }
}

/// Returns a response with a reservation for all of it.
pub fn reserve_encoded<T: Message>(message: T) -> Result<tonic::Response<T>, Status> {
    let mut claim = budget::RESPONSES.claim();
    reserve(&mut claim, message.encoded_len())?;
    Ok(with_encoded_copy(message, claim))
}

/// Returns a response with the reservation for its message. That doubles until the message is encoded.
pub fn with_encoded_copy<T>(message: T, mut claim: BudgetShare) -> tonic::Response<T> {
    claim.force_resize(2 * claim.size());
    with_reservation(message, claim)
}

pub fn with_reservation<T>(message: T, claim: BudgetShare) -> tonic::Response<T> {
    let mut response = tonic::Response::new(message);
    if claim.size() > 0 {
        response.extensions_mut().insert(ReservedMemory(Arc::new(Mutex::new(Some(claim)))));
    }
    response
}

/// Reserves memory for a response. Small ones are not counted, because the number of calls limits them.
pub fn reserve(claim: &mut BudgetShare, bytes: usize) -> Result<(), Status> {
    match bytes {
        0..=limits::RESPONSE_CHUNK_BYTES => Ok(()),
        bytes if bytes > bytes_max() => Err(Status::resource_exhausted(format!(
            "etcdserver: the response needs more memory than --max-response-bytes ({}); request \
             fewer keys at a time, or raise that option",
            bytes_max()
        ))),
        bytes => Ok(grow(claim, bytes)?),
    }
}

/// Reserves memory for the response to an applied write. Reads cannot take all that small ones need.
pub fn reserve_for_write(bytes: usize) -> Result<BudgetShare, BudgetExhausted> {
    let mut share = budget::WRITE_RESPONSES.claim();
    let is_small = bytes <= limits::SMALL_WRITE_RESPONSE_BYTES_MAX;
    if bytes <= limits::RESPONSE_CHUNK_BYTES || is_small && share.resize(bytes).is_ok() {
        return Ok(share);
    }
    let mut share = budget::RESPONSES.claim();
    grow(&mut share, bytes).map(|()| share)
}

/// Resizes a reservation. If the budget is exhausted, responses of clients that do not read are dropped.
pub fn grow(claim: &mut BudgetShare, size: usize) -> Result<(), BudgetExhausted> {
    match claim.resize(size) {
        Err(BudgetExhausted) if drop_stalled(limits::STALLED_READER_TIMEOUT) > 0 => {
            claim.resize(size)
        }
        done => done,
    }
}

/// As [`grow`], but beyond the budget if necessary: the response belongs to a request that was executed.
pub fn force_grow(claim: &mut BudgetShare, size: usize) {
    if grow(claim, size).is_err() {
        claim.force_resize(size);
    }
}

/// Returns a body that is sent in pieces and counted. `claim` is what was reserved for it.
pub fn body_in_pieces(
    body: impl HoldingBody + 'static,
    claim: BudgetShare,
    kind: MethodKind,
) -> Body {
    Body::new(BufferedBody::new(Box::new(body), claim, kind))
}

/// The same for the response of a service.
pub fn in_pieces(mut response: Response<Body>, kind: MethodKind) -> Response<Body> {
    let claim = claim_of(&mut response).unwrap_or_else(|| budget::RESPONSES.claim());
    response.map(|body| body_in_pieces(body, claim, kind))
}

/// As [`in_pieces`], but only if the service has reserved memory. Other responses are small.
pub fn in_pieces_if_claimed(response: Response<Body>) -> Response<Body> {
    match response.extensions().get::<ReservedMemory>().is_some() {
        true => in_pieces(response, MethodKind::Unary),
        false => response,
    }
}

fn claim_of(response: &mut Response<Body>) -> Option<BudgetShare> {
    let claimed = response.extensions_mut().remove::<ReservedMemory>()?;
    lock(&claimed.0).take()
}

/// A response body, or the rest of it.
struct BufferedBody {
    buffered: Arc<BufferedResponse>,
    kind: MethodKind,
    /// Reservation that lasts until the end: that of a stream which has all of its messages in memory, or
    /// has reserved memory for one at a time.
    lasting_bytes: usize,
}

struct BufferedResponse {
    remaining: Mutex<RemainingBody>,
    /// Time at which the client last had room for more, in milliseconds of [`CLOCK`].
    last_read: AtomicU64,
}

/// A piece that the connection holds until the client accepts it.
struct CountedChunk {
    data: Bytes,
    _claim: BudgetShare,
}

impl AsRef<[u8]> for CountedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

fn counted(data: Bytes) -> Frame<Bytes> {
    let mut claim = budget::IN_FLIGHT_RESPONSES.claim();
    claim.force_resize(data.len());
    Frame::data(Bytes::from_owner(CountedChunk { data, _claim: claim }))
}

struct RemainingBody {
    /// `None` once the rest was dropped.
    body: Option<Box<dyn HoldingBody>>,
    /// Rest of the last frame.
    data: Bytes,
    claim: BudgetShare,
    /// The task that waits for `body`. It is woken if the body is dropped.
    waiting: Option<Waker>,
}

static CLOCK: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ms() -> u64 {
    CLOCK.elapsed().as_millis() as u64
}

/// All bodies that are being sent, and some that have ended.
static RESPONSES: Mutex<Vec<Weak<BufferedResponse>>> = Mutex::new(Vec::new());
/// Least number of entries at which ended ones are removed before another is added.
const SWEEP_MIN: usize = 64;

/// Drops the responses of clients that have not read for `timeout`. Returns the number of freed bytes.
fn drop_stalled(timeout: Duration) -> usize {
    let all: Vec<Arc<BufferedResponse>> =
        lock(&RESPONSES).iter().filter_map(Weak::upgrade).collect();
    all.iter().map(|buffered| buffered.drop_if_stalled(timeout)).sum()
}

impl BufferedResponse {
    /// Returns the number of freed bytes.
    fn drop_if_stalled(&self, timeout: Duration) -> usize {
        if now_ms().saturating_sub(self.last_read.load(Relaxed)) < timeout.as_millis() as u64 {
            return 0;
        }
        // A locked body is being read.
        let Ok(mut remaining) = self.remaining.try_lock() else { return 0 };
        let bytes = remaining.claim.size();
        if bytes == 0 || remaining.body.as_ref().is_some_and(|body| body.is_busy()) {
            return 0;
        }
        let lost = (remaining.body.take(), std::mem::take(&mut remaining.data));
        // A reservation can always shrink.
        let _ = remaining.claim.resize(0);
        let waiting = remaining.waiting.take();
        drop(remaining);
        drop(lost);
        waiting.into_iter().for_each(Waker::wake);
        bytes
    }
}

impl BufferedBody {
    fn new(body: Box<dyn HoldingBody>, claim: BudgetShare, kind: MethodKind) -> BufferedBody {
        let lasting_bytes = if kind == MethodKind::ServerStream { claim.size() } else { 0 };
        let remaining = Mutex::new(RemainingBody {
            body: Some(body),
            data: Bytes::new(),
            claim,
            waiting: None,
        });
        let buffered =
            Arc::new(BufferedResponse { remaining, last_read: AtomicU64::new(now_ms()) });
        let mut all = lock(&RESPONSES);
        if all.len() == all.capacity() && all.len() >= SWEEP_MIN {
            all.retain(|buffered| buffered.strong_count() > 0);
            let count = all.len();
            all.reserve(count);
        }
        all.push(Arc::downgrade(&buffered));
        BufferedBody { buffered, kind, lasting_bytes }
    }

    /// Memory of the rest. One piece is not counted, because the number of calls limits these.
    fn needed_bytes(&self, remaining: &RemainingBody) -> usize {
        let held = remaining.data.len() + remaining.body.as_ref().map_or(0, |it| it.held_bytes());
        self.lasting_bytes.max(if held > limits::RESPONSE_CHUNK_BYTES { held } else { 0 })
    }

    /// Ends a stream whose next message has no room, unless its service has reserved memory for the rows.
    fn reserve_after_frame(&self, remaining: &mut RemainingBody) -> Result<(), Status> {
        let bytes = self.needed_bytes(remaining);
        let is_reserved = self.kind == MethodKind::Unary || self.lasting_bytes > 0;
        if bytes > remaining.claim.size() && !is_reserved {
            let refused = |it| Status::new(dropped_code(self.kind), Status::from(it).message());
            grow(&mut remaining.claim, remaining.data.len()).map_err(refused)?;
        }
        if bytes != remaining.claim.size() {
            force_grow(&mut remaining.claim, bytes);
        }
        Ok(())
    }

    /// Counts what a body holds until its next frame. It may not be polled again for long.
    fn reserve_while_waiting(&self, remaining: &mut RemainingBody, cx: &Context<'_>) {
        let bytes = self.needed_bytes(remaining);
        if bytes > remaining.claim.size() {
            force_grow(&mut remaining.claim, bytes);
        }
        remaining.waiting = (remaining.claim.size() > 0).then(|| cx.waker().clone());
    }
}

/// Status code of a call whose response was dropped. Watch clients resume by themselves, unless it
/// is `ResourceExhausted`.
fn dropped_code(kind: MethodKind) -> Code {
    match kind {
        MethodKind::BidiStream => Code::Unavailable,
        MethodKind::Unary | MethodKind::ServerStream => Code::ResourceExhausted,
    }
}

impl hyper::body::Body for BufferedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.buffered.last_read.store(now_ms(), Relaxed);
        let remaining = &mut *lock(&self.buffered.remaining);
        if remaining.data.is_empty() {
            let Some(body) = &mut remaining.body else {
                let slow =
                    Status::new(dropped_code(self.kind), "etcdserver: the response was not read");
                return Poll::Ready(Some(Err(slow)));
            };
            let frame = match Pin::new(&mut **body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Pending => {
                    self.reserve_while_waiting(remaining, cx);
                    return Poll::Pending;
                }
                other => return other,
            };
            remaining.data = match frame.into_data() {
                Ok(data) => data,
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            };
            if let Err(status) = self.reserve_after_frame(remaining) {
                (remaining.data, remaining.body) = (Bytes::new(), None);
                return Poll::Ready(Some(Err(status)));
            }
            if remaining.data.len() <= limits::RESPONSE_CHUNK_BYTES {
                return Poll::Ready(Some(Ok(counted(std::mem::take(&mut remaining.data)))));
            }
        }
        let count = remaining.data.len().min(limits::RESPONSE_CHUNK_BYTES);
        // Copied, because a slice would keep the whole frame in memory until the client has read it.
        let piece = Bytes::copy_from_slice(&remaining.data[..count]);
        remaining.data.advance(count);
        if remaining.data.is_empty() {
            remaining.data = Bytes::new();
            let _ = remaining.claim.resize(self.needed_bytes(remaining));
        }
        Poll::Ready(Some(Ok(counted(piece))))
    }

    /// True if nothing is left to send. A call that failed at once then gets a response of headers only,
    /// where clients expect the status.
    fn is_end_stream(&self) -> bool {
        let remaining = lock(&self.buffered.remaining);
        remaining.data.is_empty()
            && remaining.body.as_ref().is_some_and(|body| body.is_end_stream())
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use hyper::body::Body as _;

    use super::*;
    use crate::net::request_body::RequestBody;

    fn poll(unsent: &mut BufferedBody) -> Option<Result<Bytes, Status>> {
        let mut cx = Context::from_waker(Waker::noop());
        match Pin::new(unsent).poll_frame(&mut cx) {
            Poll::Ready(frame) => frame.map(|frame| frame.map(|f| f.into_data().unwrap())),
            Poll::Pending => panic!("all of it is there"),
        }
    }

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    fn unsent(bytes: usize) -> BufferedBody {
        let body = Body::new(RequestBody::Whole(Some(vec![7; bytes].into())));
        BufferedBody::new(Box::new(body), budget::RESPONSES.claim(), MethodKind::Unary)
    }

    #[test]
    fn large_responses_are_chunked_and_dropped_if_stalled() {
        let size = 2 * limits::RESPONSE_CHUNK_BYTES + 5;
        let mut read = unsent(size);
        let mut got = 0;
        while let Some(piece) = poll(&mut read) {
            got += piece.unwrap().len();
        }
        assert_eq!((got, lock(&read.buffered.remaining).claim.size()), (size, 0));

        let mut stalled = unsent(size);
        assert!(poll(&mut stalled).is_some_and(|piece| piece.is_ok()));
        assert_eq!(lock(&stalled.buffered.remaining).claim.size(), size);
        assert_eq!(stalled.buffered.drop_if_stalled(Duration::from_secs(3600)), 0);
        assert_eq!(stalled.buffered.drop_if_stalled(Duration::ZERO), size);
        assert!(poll(&mut stalled).is_some_and(|piece| piece.is_err()));
        drop(read);

        let mut claim = budget::RESPONSES.claim();
        claim.force_resize(size);
        let first_message = Body::new(RequestBody::Whole(Some(vec![7; 10].into())));
        let mut stream =
            BufferedBody::new(Box::new(first_message), claim, MethodKind::ServerStream);
        assert!(poll(&mut stream).is_some_and(|piece| piece.is_ok()));
        assert_eq!(
            stream.buffered.drop_if_stalled(Duration::ZERO),
            size,
            "the other messages are in memory"
        );

        let mut claim = budget::RESPONSES.claim();
        claim.force_resize(size);
        let (_service, pieces) = tokio::sync::mpsc::channel(1);
        let body = Body::new(RequestBody::pieces(pieces));
        let mut waiting = BufferedBody::new(Box::new(body), claim, MethodKind::ServerStream);
        let wakes = Arc::new(WakeCounter::default());
        let waker = Waker::from(wakes.clone());
        assert!(Pin::new(&mut waiting).poll_frame(&mut Context::from_waker(&waker)).is_pending());
        assert_eq!(
            (waiting.buffered.drop_if_stalled(Duration::ZERO), wakes.0.load(Relaxed)),
            (size, 1)
        );

        let response = Bytes::from(vec![7; size]);
        let body = Body::new(RequestBody::Whole(Some(response.clone())));
        let piece = poll(&mut BufferedBody::new(
            Box::new(body),
            budget::RESPONSES.claim(),
            MethodKind::Unary,
        ));
        assert!(piece.is_some() && response.is_unique(), "a piece keeps the response in memory");
    }
}
