//! Lets an HTTP/2 client write the head and the body of a request together.
//!
//! hyper writes the HEADERS frame before it has the DATA frame, so a small call is two system calls and two
//! packets, and wakes the server twice. Here the first write of a single HEADERS frame returns `Pending`, so
//! that hyper adds the DATA frame.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connection::frames::is_only_headers;

pub struct JoinedWrites<S> {
    stream: S,
    /// True from the yield until the next write that completes.
    has_yielded: bool,
}

impl<S> JoinedWrites<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, has_yielded: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for JoinedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for JoinedWrites<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !self.has_yielded && matches!(slices, [bytes] if is_only_headers(bytes)) {
            self.has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        self.has_yielded = false;
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[test]
    fn only_a_head_without_its_body_yields_and_only_once() {
        let (head, body) = (b"\0\0\x01\x01\x04\0\0\0\x01h", b"\0\0\x01\0\x01\0\0\0\x01b");
        let request = [*head, *body].concat();
        let mut joined = JoinedWrites::new(Vec::new());
        let mut is_written = |bytes: &[u8]| joined.write_all(bytes).now_or_never().is_some();
        assert!(!is_written(head) && is_written(&request));
        assert!(!is_written(head) && is_written(head) && is_written(body));
        assert!(is_written(&request));
        assert_eq!(joined.stream, request.repeat(3));
    }
}
