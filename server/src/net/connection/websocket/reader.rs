//! Applies the memory budget and the time limit of requests to the bytes of a WebSocket. This happens
//! below the library, which buffers a message until it is complete.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::io::{AsyncRead, ReadBuf};
use tonic::Status;

use crate::net::connection::half_close::WatchedSocket;
use crate::net::connection::rewound::Rewound;
use crate::net::request_body::{Framing, ReceivedBody, RequestMemory};

/// Largest read. So much of a message may arrive uncounted, together with the end of the previous one.
const READ_BYTES_MAX: usize = 8 << 10;

pub(super) struct LimitedReader {
    pub(super) received: ReceivedBody<SocketBody>,
    /// Must be checked after each pending read. It is not reported as an I/O error, because the library
    /// would then refuse to send the reason to the client.
    pub(super) refusal: Option<Status>,
    /// What the library has not taken yet of the last read.
    rest: Bytes,
}

impl LimitedReader {
    pub(super) fn new(socket: Rewound<WatchedSocket>) -> Self {
        // Whatever the call, the library keeps its buffer for as long as the connection lasts.
        let memory = RequestMemory::new(true);
        let framing = Framing::Json { announced_bytes: 0 };
        let received = ReceivedBody::new(SocketBody(socket), framing, memory);
        Self { received, refusal: None, rest: Bytes::new() }
    }
}

impl AsyncRead for LimitedReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.rest.is_empty() {
            match ready!(self.received.poll_frame(cx)) {
                None => return Poll::Ready(Ok(())),
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                Some(Err(refusal)) => {
                    self.refusal = Some(refusal);
                    return Poll::Pending;
                }
            }
        }

        let count = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest.split_to(count));
        Poll::Ready(Ok(()))
    }
}

/// The bytes of a socket, until it is closed or fails.
pub(super) struct SocketBody(Rewound<WatchedSocket>);

impl Body for SocketBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut bytes = [0; READ_BYTES_MAX];
        let mut buffer = ReadBuf::new(&mut bytes);
        let read = ready!(Pin::new(&mut self.0).poll_read(cx, &mut buffer));
        if read.is_err() || buffer.filled().is_empty() {
            return Poll::Ready(None);
        }

        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(buffer.filled())))))
    }
}
