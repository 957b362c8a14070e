//! The body of a request as a connection delivers it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use hyper::body::{Body, Frame};
use tokio::sync::{mpsc, oneshot};

use crate::limits::H2_STREAM_WINDOW;

type Error = Box<dyn std::error::Error + Send + Sync>;

pub enum Incoming {
    Http1(hyper::body::Incoming),
    Http2 {
        /// `None` only while this is dropped.
        stream: Option<RecvStream>,
        unread: Option<oneshot::Sender<RecvStream>>,
        upload: UploadSignal,
        /// Bytes that have arrived in large frames.
        bulk_bytes: usize,
    },
    /// A line for each message of the client.
    WebSocket(mpsc::Receiver<Bytes>),
}

/// Smaller frames are the messages of a stream that lasts long, and not parts of one large message.
const BULK_FRAME_BYTES_MIN: usize = 1 << 10;

/// Shows a connection that one of its requests has nearly used up its first window. Clones share it.
#[derive(Clone, Default)]
pub struct UploadSignal(Arc<AtomicBool>);

impl UploadSignal {
    /// True if there was such a request since the last call.
    pub fn take(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

impl Incoming {
    /// If the body has a known length, also returns a channel that gets what the service leaves unread.
    pub fn of_http2(
        stream: RecvStream,
        has_length: bool,
        upload: UploadSignal,
    ) -> (Self, Option<oneshot::Receiver<RecvStream>>) {
        let (unread, rest) = has_length.then(oneshot::channel).unzip();
        (Self::Http2 { stream: Some(stream), unread, upload, bulk_bytes: 0 }, rest)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Self::Http2 { stream, unread, .. } = self
            && let Some((unread, stream)) = unread.take().zip(stream.take())
        {
            // The response may have begun already.
            let _ = unread.send(stream);
        }
    }
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match self.get_mut() {
            Self::Http1(body) => Pin::new(body).poll_frame(cx).map_err(Error::from),
            Self::WebSocket(lines) => lines.poll_recv(cx).map(|line| line.map(Frame::data).map(Ok)),
            Self::Http2 { stream: None, .. } => Poll::Ready(None),
            Self::Http2 { stream: Some(stream), upload, bulk_bytes, .. } => {
                // No service reads the trailers of a request.
                let Some(data) = ready!(stream.poll_data(cx)?) else { return Poll::Ready(None) };
                stream.flow_control().release_capacity(data.len())?;
                if data.len() >= BULK_FRAME_BYTES_MIN {
                    *bulk_bytes += data.len();
                    if *bulk_bytes > H2_STREAM_WINDOW as usize * 7 / 8 {
                        upload.0.store(true, Relaxed);
                    }
                }
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::WebSocket(_) => false,
            Self::Http2 { stream, .. } => stream.as_ref().is_none_or(RecvStream::is_end_stream),
        }
    }
}
