//! Frames that wait to be written. All frames of a turn are one write: with many clients on a
//! connection, a system call for each response would be half of the work of a read.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{HeaderMap, Response, StatusCode};
use tokio::io::AsyncWrite;

use super::frame::{
    self, ErrorCode, FRAME_HEADER_BYTES, FrameHeader, PAYLOAD_BYTES_MAX, flag, kind,
};
use super::hpack::Encoder;
use crate::net::budget::{self, BudgetShare};

/// Size of the buffer from which on responses wait until it is written.
const BYTES_MAX: usize = 64 << 10;
/// The same limit while [`budget::IN_FLIGHT_RESPONSES`] is exceeded, because many clients do not
/// read their responses.
const OVERLOAD_BYTES_MAX: usize = 8 << 10;
/// Size of the buffer up to which a small response is added as a whole, which is faster than in steps.
const BURST_BYTES_MAX: usize = 512 << 10;
/// Capacity above which a connection does not keep an empty buffer.
const IDLE_CAPACITY_MAX: usize = 4 << 10;

thread_local! {
    /// The last large buffer that a connection of this thread has emptied. The next connection with much
    /// data takes it, because a buffer that grows copies its contents several times.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

pub(super) struct Output {
    bytes: Vec<u8>,
    written: usize,
    /// The last write or flush has not completed.
    needs_flush: bool,
    pub(super) headers: Encoder,
    /// Counts the buffer while the client does not read it.
    budget_share: BudgetShare,
    /// Set by headers and data, for the count of pings.
    pub(super) has_sent_response: bool,
}

impl Output {
    pub(super) fn new() -> Self {
        Self {
            bytes: Vec::new(),
            written: 0,
            needs_flush: false,
            headers: Encoder::default(),
            budget_share: budget::IN_FLIGHT_RESPONSES.claim(),
            has_sent_response: false,
        }
    }

    /// Number of bytes of data that may be added.
    pub(super) fn room(&self) -> usize {
        let waiting = self.bytes.len() - self.written;
        let is_overloaded =
            waiting >= OVERLOAD_BYTES_MAX && budget::IN_FLIGHT_RESPONSES.is_exceeded();
        let max = if is_overloaded { OVERLOAD_BYTES_MAX } else { BYTES_MAX };
        max.saturating_sub(waiting)
    }

    /// True if a small response may be added as a whole. Otherwise its stream stays open, and counts
    /// towards the limits for streams.
    pub(super) fn accepts_message(&self) -> bool {
        let waiting = self.bytes.len() - self.written;
        waiting < OVERLOAD_BYTES_MAX
            || waiting < BURST_BYTES_MAX && !budget::IN_FLIGHT_RESPONSES.is_exceeded()
    }

    pub(super) fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        frame::write(&mut self.bytes, kind, flags, stream, payload);
    }

    pub(super) fn data(&mut self, stream: u32, data: &[u8], is_last: bool) {
        self.has_sent_response = true;
        let needed = self.bytes.len() + FRAME_HEADER_BYTES + data.len();
        if needed > IDLE_CAPACITY_MAX && self.bytes.capacity() <= IDLE_CAPACITY_MAX {
            let mut larger = SPARE_BUFFER.take();
            larger.extend_from_slice(&self.bytes);
            self.bytes = larger;
        }
        self.frame(kind::DATA, if is_last { flag::END_STREAM } else { 0 }, stream, data);
    }

    pub(super) fn window_update(&mut self, stream: u32, bytes: usize) {
        self.frame(kind::WINDOW_UPDATE, 0, stream, &(bytes as u32).to_be_bytes());
    }

    pub(super) fn reset(&mut self, stream: u32, code: ErrorCode) {
        self.frame(kind::RST_STREAM, 0, stream, &(code as u32).to_be_bytes());
    }

    pub(super) fn goaway(&mut self, last_stream: u32, code: ErrorCode, reason: &str) {
        let numbers = [last_stream.to_be_bytes(), (code as u32).to_be_bytes()].concat();
        self.frame(kind::GOAWAY, 0, 0, &[&numbers, reason.as_bytes()].concat());
    }

    /// Writes the head of a response to a successful gRPC call.
    pub(super) fn grpc_head(&mut self, stream: u32) {
        self.header_block(stream, false, |headers, out| {
            headers.status(StatusCode::OK, out);
            headers.grpc_content_type(out);
        });
    }

    /// Writes the end of a successful gRPC call.
    pub(super) fn grpc_end(&mut self, stream: u32) {
        self.header_block(stream, true, Encoder::grpc_ok);
    }

    pub(super) fn response_head<B>(&mut self, stream: u32, response: &Response<B>, is_last: bool) {
        self.header_block(stream, is_last, |headers, out| {
            headers.status(response.status(), out);
            fields(headers, response.headers(), out);
        });
    }

    pub(super) fn trailers(&mut self, stream: u32, trailers: &HeaderMap) {
        self.header_block(stream, true, |headers, out| fields(headers, trailers, out));
    }

    fn header_block(
        &mut self,
        stream: u32,
        is_last: bool,
        write: impl FnOnce(&mut Encoder, &mut Vec<u8>),
    ) {
        self.has_sent_response = true;
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
        write(&mut self.headers, &mut self.bytes);
        let end_stream = if is_last { flag::END_STREAM } else { 0 };
        let length = self.bytes.len() - start - FRAME_HEADER_BYTES;
        if length <= PAYLOAD_BYTES_MAX {
            let flags = end_stream | flag::END_HEADERS;
            let header = FrameHeader { length, kind: kind::HEADERS, flags, stream };
            self.bytes[start..start + FRAME_HEADER_BYTES].copy_from_slice(&header.encode());
            return;
        }
        let block = self.bytes.split_off(start + FRAME_HEADER_BYTES);
        self.bytes.truncate(start);
        let mut pieces = block.chunks(PAYLOAD_BYTES_MAX).peekable();
        let (mut kind, mut flags) = (kind::HEADERS, end_stream);
        while let Some(piece) = pieces.next() {
            if pieces.peek().is_none() {
                flags |= flag::END_HEADERS;
            }
            self.frame(kind, flags, stream, piece);
            (kind, flags) = (kind::CONTINUATION, 0);
        }
    }

    /// Called when the socket is full. Removes the written bytes, because the buffer of a slow client
    /// may never become empty.
    fn keep_unwritten(&mut self) {
        if self.written >= self.bytes.len() / 2 {
            self.bytes.drain(..self.written);
            self.written = 0;
        }
        self.bytes.shrink_to(4 * self.bytes.len());
        self.needs_flush = true;
        self.budget_share.force_resize(self.bytes.capacity());
    }

    /// Writes everything to the socket. Ready when the buffer is empty.
    pub(super) fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut S,
    ) -> Poll<io::Result<()>> {
        if self.bytes.is_empty() && !self.needs_flush {
            return Poll::Ready(Ok(()));
        }
        while self.written < self.bytes.len() {
            let Poll::Ready(written) =
                Pin::new(&mut *stream).poll_write(cx, &self.bytes[self.written..])
            else {
                self.keep_unwritten();
                return Poll::Pending;
            };
            match written? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        // TLS may hold bytes that the socket did not accept.
        if Pin::new(stream).poll_flush(cx)?.is_pending() {
            self.keep_unwritten();
            return Poll::Pending;
        }
        self.needs_flush = false;
        if self.budget_share.size() > 0 {
            self.budget_share.force_resize(0);
        }
        self.written = 0;
        self.bytes.clear();
        if self.bytes.capacity() > IDLE_CAPACITY_MAX {
            SPARE_BUFFER.set(std::mem::take(&mut self.bytes));
        }
        Poll::Ready(Ok(()))
    }
}

fn fields(encoder: &mut Encoder, headers: &HeaderMap, out: &mut Vec<u8>) {
    for (name, value) in headers {
        encoder.field(name.as_str(), value, out);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::{AsyncRead as _, ReadBuf, duplex};

    use super::*;

    #[test]
    fn the_buffer_of_a_slow_client_does_not_grow() {
        let mut cx = Context::from_waker(Waker::noop());
        let (mut client, mut server) = duplex(4000);
        let mut output = Output::new();
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for round in 0..200_u8 {
            while output.room() > 0 {
                output.data(1, &[round; 1000], false);
                frame::write(&mut sent, kind::DATA, 0, 1, &[round; 1000]);
            }
            assert!(output.poll_write(&mut cx, &mut server).is_pending());
            assert!(output.bytes.len() < 3 * BYTES_MAX, "round {round}");
            let mut bytes = [0; 4000];
            let mut read = ReadBuf::new(&mut bytes);
            assert!(Pin::new(&mut client).poll_read(&mut cx, &mut read).is_ready());
            received.extend_from_slice(read.filled());
        }
        assert!(received[..] == sent[..200 * 4000]);
    }
}
