//! Reserves the memory of responses. The reservation travels with the response, and lasts until that is sent.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt as _};
use prost::Message;
use store::thresholds;
use tonic::{Response, Status};

use super::budget::{Reservation, TooManyRequests};
use super::budgets::{RESPONSES, counted};
use crate::limits;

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

/// Waits for the memory of a read. If its size is not known, it begins as a large one and grows.
pub async fn for_read(expected_bytes: Option<usize>) -> Result<Reservation, Status> {
    let large = || bytes_max().min(thresholds().small_response_bytes + 1);
    reserved(expected_bytes.filter(|bytes| *bytes <= bytes_max()).unwrap_or_else(large)).await
}

/// Waits for the memory of one chunk, which a stream uses again for each. A long stream is a large response,
/// however small its chunks are, because it keeps that memory for as long.
pub async fn for_stream(
    all_bytes: Option<usize>,
    chunk_bytes: usize,
) -> Result<Reservation, Status> {
    let large = thresholds().small_response_bytes + 1;
    for_read(Some(all_bytes.unwrap_or(usize::MAX).min(chunk_bytes.max(large)))).await
}

/// Waits for the memory of a write before it is proposed, because applying it cannot wait.
pub async fn for_write(expected_bytes: Option<usize>) -> Result<Reservation, Status> {
    reserved(expected_bytes.unwrap_or(usize::MAX).min(bytes_max())).await
}

async fn reserved(bytes: usize) -> Result<Reservation, Status> {
    let memory = RESPONSES.reservation();
    grow(&memory, bytes).await.map(|()| memory)
}

/// Waits until the reservation covers what a call holds, or is about to read.
pub async fn grow(memory: &Reservation, bytes: usize) -> Result<(), Status> {
    if counted(bytes) == 0 {
        return Ok(());
    }
    if bytes > bytes_max() {
        return Err(Status::resource_exhausted(format!(
            "etcdserver: the response needs more memory than --max-response-bytes ({}); request \
             fewer keys at a time, or raise that option",
            bytes_max()
        )));
    }
    // Boxed, because few calls need its timer.
    let grown = Box::pin(tokio::time::timeout(limits::MEMORY_WAIT_MAX, memory.grow(bytes)));
    Ok(grown.await.map_err(|_| TooManyRequests)?)
}

/// Makes the reservation that of a complete response. This does not fail, because it may be of a write.
pub async fn settle(memory: &Reservation, bytes: usize) {
    memory.grow(counted(bytes)).await;
    memory.resize(counted(bytes));
}

/// Returns a response with its reservation.
pub fn with_reservation<T>(message: T, memory: Reservation) -> Response<T> {
    let mut response = Response::new(message);
    if memory.bytes() > 0 {
        response.extensions_mut().insert(memory);
    }
    response
}

/// Waits for the memory of a message that is complete already.
pub async fn complete<T: Message>(message: T) -> Result<Response<T>, Status> {
    let memory = reserved(message.encoded_len()).await?;
    Ok(with_reservation(message, memory))
}

/// A stream in which each message waits for memory before it is encoded. Until then it shares its keys
/// and values with the store.
pub struct ReservedMessages<S, M> {
    messages: S,
    /// The next message and its size.
    waiting: Option<(M, usize)>,
    /// Has to be an extension of the response.
    pub memory: Reservation,
}

impl<S, M> ReservedMessages<S, M> {
    pub fn new(messages: S) -> Self {
        // A watcher that resumes gets a full batch, and the revision that has filled it.
        let memory = RESPONSES.reservation_with_allowance(thresholds().watch_batch_bytes);
        Self { messages, waiting: None, memory }
    }
}

impl<S, M> Stream for ReservedMessages<S, M>
where
    S: Stream<Item = Result<M, Status>> + Unpin,
    M: Message + Unpin,
{
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let bytes = match self.waiting {
            Some((_, bytes)) => bytes,
            None => {
                // The last message is sent.
                self.memory.resize(0);
                let Some(message) = ready!(self.messages.poll_next_unpin(cx)?) else {
                    return Poll::Ready(None);
                };
                let bytes = counted(message.encoded_len());
                self.waiting.insert((message, bytes)).1
            }
        };
        ready!(self.memory.poll_grow(cx, bytes));
        Poll::Ready(self.waiting.take().map(|(message, _)| Ok(message)))
    }
}
