//! Notices that the client of an HTTP/1 connection has closed its side, without taking bytes from hyper.
//!
//! A client such as `nc` closes its side after the request, and still reads the response. A client that is gone
//! looks the same. So a request that ends by itself is answered, and any other ends soon after the close.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use base::panics::lock;
use http::Uri;
use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::time::sleep;

use super::handler::Socket;
use super::stall::StallTimer;
use crate::limits;
use crate::net::page::canonical_uri;
use crate::rpc::{Lifetime, Rpc};

/// Clones share the socket, and must be used by one task.
#[derive(Clone)]
pub(super) struct WatchedSocket(Arc<Mutex<Watched>>);

struct Watched {
    /// Has room for one byte, so other reads bypass its buffer.
    socket: BufReader<Socket>,
    /// Of the newest request.
    lifetime: Lifetime,
    stall_timer: Option<StallTimer>,
}

impl WatchedSocket {
    pub(super) fn new(socket: Socket) -> Self {
        let socket = BufReader::with_capacity(1, socket);
        Self(Arc::new(Mutex::new(Watched {
            socket,
            lifetime: Lifetime::Finite,
            stall_timer: None,
        })))
    }

    pub(super) fn set_stall_timer(&self, timer: Option<StallTimer>) {
        lock(&self.0).stall_timer = timer;
    }

    fn poll_unless_stalled<T>(
        &self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut BufReader<Socket>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Watched { socket, stall_timer, .. } = &mut *lock(&self.0);
        let polled = write(Pin::new(socket), cx);
        match stall_timer {
            Some(timer) => timer.check(cx, polled),
            None => polled,
        }
    }

    pub(super) fn request_begins(&self, uri: &Uri) {
        let rpc = Rpc::of_route(canonical_uri(uri).as_ref().unwrap_or(uri).path());
        lock(&self.0).lifetime = rpc.map_or(Lifetime::Finite, |rpc| rpc.lifetime);
    }

    /// Returns when the current request has to end because its client has closed its side. Must be polled
    /// after the connection, each time that the task runs.
    pub(super) async fn abandoned(&self) {
        let closed = poll_fn(|cx| {
            let Watched { socket, lifetime, .. } = &mut *lock(&self.0);
            if *lifetime == Lifetime::Finite || !socket.buffer().is_empty() {
                return Poll::Pending;
            }
            if ready!(Pin::new(socket).poll_fill_buf(cx)).is_ok_and(|bytes| !bytes.is_empty()) {
                // The connection may wait for this byte.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(*lifetime)
        });
        // A call in a queue ends at once, or it might get a lock that nobody releases.
        if closed.await == Lifetime::Endless {
            sleep(limits::LINGER_TIMEOUT).await;
        }
    }
}

impl AsyncRead for WatchedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let socket = &mut lock(&self.0).socket;
        if socket.buffer().is_empty() {
            return Pin::new(socket).poll_read(cx, buffer);
        }
        // Without the second read, a body that is read with pauses would arrive one byte at a time. If that read
        // fails or has to wait, so does the next.
        let first = Pin::new(&mut *socket).poll_read(cx, buffer);
        let _ = Pin::new(socket).poll_read(cx, buffer);
        first
    }
}

impl AsyncWrite for WatchedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_stalled(cx, |socket, cx| socket.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_stalled(cx, |socket, cx| socket.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        lock(&self.0).socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_unless_stalled(cx, |socket, cx| socket.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).socket).poll_shutdown(cx)
    }
}
