//! Counts the bytes of connections.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::telemetry::metrics::Traffic;

/// A stream that counts its bytes. They are reported once it is known which counter they belong to.
pub struct MeteredStream<S> {
    stream: S,
    meter: TrafficMeter,
}

/// Byte counter of a connection. Clones share it.
#[derive(Clone)]
pub struct TrafficMeter(Arc<Count>);

struct Count {
    counter: OnceLock<&'static Traffic>,
    /// Bytes that were counted before `counter` was set.
    uncounted: Traffic,
}

impl TrafficMeter {
    pub fn of(traffic: &'static Traffic) -> TrafficMeter {
        let meter = TrafficMeter::default();
        meter.set_counter(|| traffic);
        meter
    }

    /// Sets the counter, at the first call only: all requests of a connection belong to the same counter.
    pub fn set_counter(&self, traffic: impl FnOnce() -> &'static Traffic) {
        self.0.counter.get_or_init(|| {
            let (traffic, early) = (traffic(), &self.0.uncounted);
            traffic.received.add(early.received.get());
            traffic.sent.add(early.sent.get());
            traffic
        });
    }

    pub fn is_known(&self) -> bool {
        self.0.counter.get().is_some()
    }

    fn traffic(&self) -> &Traffic {
        self.0.counter.get().copied().unwrap_or(&self.0.uncounted)
    }

    fn sent(&self, polled: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(written)) = polled {
            self.traffic().sent.add(*written as u64);
        }
    }
}

impl Default for TrafficMeter {
    /// Creates the meter of a connection that belongs to no counter yet.
    fn default() -> TrafficMeter {
        TrafficMeter(Arc::new(Count { counter: OnceLock::new(), uncounted: Traffic::new() }))
    }
}

impl<S> MeteredStream<S> {
    pub fn new(stream: S, meter: TrafficMeter) -> MeteredStream<S> {
        MeteredStream { stream, meter }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, buffer);
        this.meter.traffic().received.add((buffer.filled().len() - before) as u64);
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.meter.sent(&polled);
        polled
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        this.meter.sent(&polled);
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
