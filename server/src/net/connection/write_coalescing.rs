//! Write coalescing: collects what a connection writes during one poll of its task, and passes it
//! to the kernel with one system call.
//!
//! The HTTP/2 library writes each response separately. With many clients on a connection, these
//! system calls were half of the work of a read. One poll usually answers several requests.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use base::panics::lock;
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::handler::ConnectionResult;

/// Size of the buffer, in bytes, at which it is written before the end of the poll.
const POLL_BYTES_MAX: usize = 64 << 10;
/// Capacity in bytes above which an empty buffer is freed.
const IDLE_CAPACITY_MAX: usize = 16 << 10;

/// Returns a stream for the connection, and the handle with which the connection's task writes the
/// buffer to the socket.
pub fn coalesce_writes<S>(stream: S) -> (WriteCoalescer<S>, CoalescedWrites<S>) {
    let shared = Arc::new(Mutex::new(Shared { stream, buffer: BytesMut::new(), reads: 0 }));
    (WriteCoalescer(shared.clone()), CoalescedWrites(shared))
}

/// Side of the connection. Its writes go to a buffer.
pub struct WriteCoalescer<S>(Arc<Mutex<Shared<S>>>);

/// Side of the task, which writes the buffer to the socket.
pub struct CoalescedWrites<S>(Arc<Mutex<Shared<S>>>);

struct Shared<S> {
    stream: S,
    buffer: BytesMut,
    /// Number of reads that have completed.
    reads: u64,
}

impl<S: AsyncWrite + Unpin> CoalescedWrites<S> {
    pub fn reads(&self) -> u64 {
        lock(&self.0).reads
    }

    /// Polls a connection to its end, and writes the buffer to the socket after each poll.
    pub async fn drive(
        &self,
        mut connection: Pin<&mut impl Future<Output = ConnectionResult>>,
    ) -> ConnectionResult {
        poll_fn(|cx| {
            let ended = connection.as_mut().poll(cx);
            let written = lock(&self.0).poll_write_out(cx);
            match (ended, written) {
                (Poll::Ready(result), _) => Poll::Ready(result),
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
                (Poll::Pending, _) => Poll::Pending,
            }
        })
        .await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> CoalescedWrites<S> {
    /// Lingering close: writes the rest of the buffer, shuts down the sending side, and waits until
    /// the client closes the connection. Closing it while received bytes are unread would reset the
    /// connection, and the client might never see the last response.
    pub async fn linger_close(&self) -> io::Result<()> {
        poll_fn(|cx| {
            let mut shared = lock(&self.0);
            ready!(shared.poll_write_out(cx))?;
            Pin::new(&mut shared.stream).poll_shutdown(cx)
        })
        .await?;
        poll_fn(|cx| {
            let mut shared = lock(&self.0);
            loop {
                let mut passed = [0; 4096];
                let mut buffer = ReadBuf::new(&mut passed);
                ready!(Pin::new(&mut shared.stream).poll_read(cx, &mut buffer))?;
                if buffer.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
            }
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Shared<S> {
    /// Writes the buffer to the socket. Ready when the buffer is empty.
    fn poll_write_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.buffer.has_remaining() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.advance(written);
        }
        if self.buffer.capacity() > IDLE_CAPACITY_MAX {
            self.buffer = BytesMut::new();
        }
        // TLS may have buffered bytes that the socket did not accept.
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteCoalescer<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = lock(&self.0);
        let read = ready!(Pin::new(&mut shared.stream).poll_read(cx, buffer));
        shared.reads += 1;
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteCoalescer<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = lock(&self.0);
        if shared.buffer.len() >= POLL_BYTES_MAX {
            ready!(shared.poll_write_out(cx))?;
        }
        let taken = bytes.len().min(POLL_BYTES_MAX);
        shared.buffer.extend_from_slice(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    /// Does nothing, because the task writes the buffer after each poll.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = lock(&self.0);
        ready!(shared.poll_write_out(cx))?;
        Pin::new(&mut shared.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn writes_of_one_poll_are_sent_as_one_write() {
        let (far, near) = duplex(4 << 20);
        let (mut stream, gathered) = coalesce_writes(near);
        let mut far = far;
        let connection = std::pin::pin!(async move {
            stream.write_all(b"one ").await?;
            stream.flush().await?;
            assert_eq!(lock(&stream.0).buffer.as_ref(), b"one ");
            stream.write_all(b"two").await?;
            let mut answer = [0; 2];
            stream.read_exact(&mut answer).await?;
            assert_eq!(&answer, b"ok");
            stream.write_all(&vec![7; 1 << 20]).await?;
            Ok(stream.shutdown().await?)
        });
        let reader = async {
            let mut first = [0; 7];
            far.read_exact(&mut first).await?;
            assert_eq!(&first, b"one two");
            far.write_all(b"ok").await?;
            let mut rest = Vec::new();
            far.read_to_end(&mut rest).await?;
            io::Result::Ok(rest)
        };
        let (ended, rest) = tokio::join!(gathered.drive(connection), reader);
        ended.expect("the connection ends well");
        assert!(rest.is_ok_and(|rest| rest == vec![7; 1 << 20]));
    }

    #[tokio::test]
    async fn a_stalled_peer_blocks_the_writer() {
        let (far, near) = duplex(1 << 10);
        let (mut stream, gathered) = coalesce_writes(near);
        let connection = std::pin::pin!(async move { Ok(stream.write_all(&[1; 1 << 20]).await?) });
        let mut written = std::pin::pin!(gathered.drive(connection));
        let pending = poll_fn(|cx| Poll::Ready(written.as_mut().poll(cx).is_pending())).await;
        assert!(pending);
        assert!(lock(&gathered.0).buffer.len() <= 2 * POLL_BYTES_MAX);
        drop(far);
        assert!(written.await.is_err());
    }
}
