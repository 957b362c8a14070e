//! The body of a request as a connection delivers it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use hyper::body::{Body, Frame};
use tokio::sync::oneshot;

type Error = Box<dyn std::error::Error + Send + Sync>;

pub enum Incoming {
    Http1(hyper::body::Incoming),
    Http2 {
        /// `None` only while this is dropped.
        stream: Option<RecvStream>,
        unread: Option<oneshot::Sender<RecvStream>>,
    },
}

impl Incoming {
    /// If the body has a known length, also returns a channel that gets what the service leaves unread.
    pub fn of_http2(
        stream: RecvStream,
        has_length: bool,
    ) -> (Self, Option<oneshot::Receiver<RecvStream>>) {
        let (unread, rest) = has_length.then(oneshot::channel).unzip();
        (Self::Http2 { stream: Some(stream), unread }, rest)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Self::Http2 { stream, unread } = self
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
            Self::Http2 { stream: None, .. } => Poll::Ready(None),
            Self::Http2 { stream: Some(stream), .. } => {
                // No service reads the trailers of a request.
                let Some(data) = ready!(stream.poll_data(cx)?) else { return Poll::Ready(None) };
                stream.flow_control().release_capacity(data.len())?;
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2 { stream, .. } => stream.as_ref().is_none_or(RecvStream::is_end_stream),
        }
    }
}
