//! Rewrites requests whose `:authority` is not `host:port`, as HTTP/2 requires.
//!
//! etcdctl 3.4, and programs that use its client library, send a URL there for `endpoint status` and
//! `endpoint hashkv`. Through a Unix socket, clients send its path, plain or with `%2F`. grpc-go ignores the authority, but the HTTP/2 library of this
//! server rejects the request before any code of kvd sees it. Therefore the bytes of a connection
//! pass through this filter first:
//!
//! 1. A connection passes unchanged if its first HEADERS frame has a valid
//!    authority. After that every read goes directly to the socket, so that an ordinary client has
//!    this cost for its first request only.
//! 2. Otherwise the filter replaces such an authority by [`hpack::REPLACEMENT`] in each HEADERS frame of
//!    the connection.
//!
//! The replacement is never longer than the original value, so the frame is edited in place. The
//! header table of the decoder then holds at least the entries that the client's table holds:
//! indexes count from the newest entry, and a smaller entry only lets the oldest ones stay longer.
//! (An entry that is too large for the table would not be added to it at all, but [`hpack`] does
//! not replace such values.) Malformed frames pass unchanged, and the library rejects them.

mod hpack;
mod huffman;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{
    FRAME_HEADER_BYTES, FrameHeader, HEADERS, PADDED, PAYLOAD_BYTES_MAX, PREFACE, PRIORITY,
};

/// Stream that replaces URLs in the `:authority` of requests.
pub struct AuthorityRewriter<S> {
    stream: S,
    /// None: the rest of the connection passes unchanged.
    filter: Option<Box<AuthorityFilter>>,
}

impl<S> AuthorityRewriter<S> {
    pub fn new(stream: S) -> AuthorityRewriter<S> {
        AuthorityRewriter { stream, filter: Some(Box::default()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityRewriter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(filter) = &mut this.filter else {
            return Pin::new(&mut this.stream).poll_read(cx, buffer);
        };
        // Continue until bytes are ready: a read that returns none although the buffer has space
        // means the end of the stream.
        while filter.ready.is_empty() && buffer.remaining() > 0 {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = &buffer.filled()[before..];
            if read.is_empty() {
                filter.end();
                break;
            }
            filter.push_input(read);
            buffer.set_filled(before);
        }
        filter.read_output(buffer);
        if filter.ready.is_empty() && filter.position == StreamPosition::PassThrough {
            this.filter = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityRewriter<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, slices)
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

/// Position of the next byte in the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamPosition {
    /// In a frame header, which is held back until it is complete.
    Header,
    /// In the preface or a frame that passes unchanged, with this number of bytes left.
    Payload(usize),
    /// In a HEADERS frame, which is held back until it is complete. This is its length with the
    /// header.
    Headers(usize),
    /// Anywhere: the rest of the connection passes unchanged.
    PassThrough,
}

/// Filters the bytes of a connection, which may arrive in pieces of any size.
#[derive(Debug)]
struct AuthorityFilter {
    position: StreamPosition,
    /// Start of a frame that is held back: at most a header and [`PAYLOAD_BYTES_MAX`].
    partial_frame: Vec<u8>,
    /// Filtered bytes that were not read yet: at most those that were held back and the last piece.
    ready: Vec<u8>,
    /// Number of bytes in `ready` that were read.
    ready_read: usize,
    /// True if a URL was found: from then on every HEADERS frame is checked.
    url_found: bool,
}

impl Default for AuthorityFilter {
    fn default() -> Self {
        AuthorityFilter {
            position: StreamPosition::Payload(PREFACE.len()),
            partial_frame: Vec::new(),
            ready: Vec::new(),
            ready_read: 0,
            url_found: false,
        }
    }
}

impl AuthorityFilter {
    fn push_input(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let taken = match self.position {
                StreamPosition::Header => self.header(bytes),
                StreamPosition::Payload(left) => self.payload(left, bytes),
                StreamPosition::Headers(length) => self.headers(length, bytes),
                StreamPosition::PassThrough => {
                    self.ready.extend_from_slice(bytes);
                    bytes.len()
                }
            };
            bytes = &bytes[taken..];
        }
    }

    /// Handles the end of the stream. A frame that was cut off passes as far as it arrived.
    fn end(&mut self) {
        self.ready.append(&mut self.partial_frame);
        self.position = StreamPosition::PassThrough;
    }

    fn read_output(&mut self, buffer: &mut ReadBuf<'_>) {
        let rest = &self.ready[self.ready_read..];
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        self.ready_read += count;
        if self.ready_read == self.ready.len() {
            self.ready.clear();
            self.ready_read = 0;
        }
    }

    fn header(&mut self, bytes: &[u8]) -> usize {
        let count = self.hold(FRAME_HEADER_BYTES, bytes);
        if let Ok(header) = self.partial_frame[..].try_into() {
            let FrameHeader { length, kind, .. } = FrameHeader::decode(header);
            if kind == HEADERS && (1..=PAYLOAD_BYTES_MAX).contains(&length) {
                self.position = StreamPosition::Headers(FRAME_HEADER_BYTES + length);
            } else {
                self.ready.append(&mut self.partial_frame);
                self.position = if length == 0 {
                    StreamPosition::Header
                } else {
                    StreamPosition::Payload(length)
                };
            }
        }
        count
    }

    fn payload(&mut self, left: usize, bytes: &[u8]) -> usize {
        let count = left.min(bytes.len());
        self.ready.extend_from_slice(&bytes[..count]);
        self.position = if count == left {
            StreamPosition::Header
        } else {
            StreamPosition::Payload(left - count)
        };
        count
    }

    fn headers(&mut self, length: usize, bytes: &[u8]) -> usize {
        let count = self.hold(length, bytes);
        if self.partial_frame.len() == length {
            let urls = replace(&mut self.partial_frame);
            self.url_found |= urls == Some(true);
            self.ready.append(&mut self.partial_frame);
            self.position = if self.url_found && urls.is_some() {
                StreamPosition::Header
            } else {
                StreamPosition::PassThrough
            };
        }
        count
    }

    /// Adds bytes to those that are held back, up to `length` in total. Returns the number of bytes
    /// taken.
    fn hold(&mut self, length: usize, bytes: &[u8]) -> usize {
        let count = (length - self.partial_frame.len()).min(bytes.len());
        self.partial_frame.extend_from_slice(&bytes[..count]);
        count
    }
}

/// Replaces URLs in the authority of a HEADERS frame. Returns true if there was one, and None if
/// the rest of the connection must pass unchanged. A header block may continue in other frames: the
/// authority comes early, and the later frames are not changed.
fn replace(frame: &mut Vec<u8>) -> Option<bool> {
    let flags = frame[4];
    let mut start = FRAME_HEADER_BYTES;
    let mut end = frame.len();
    if flags & PADDED != 0 {
        end = end.saturating_sub(usize::from(frame[start]));
        start += 1;
    }
    if flags & PRIORITY != 0 {
        start += 5;
    }
    let urls = hpack::find_urls(frame.get(start..end)?)?;
    // From the last to the first, so that the earlier ranges stay valid.
    for url in urls.iter().rev() {
        frame.splice(start + url.start..start + url.end, hpack::replacement_literal());
    }
    let length = u32::try_from(frame.len() - FRAME_HEADER_BYTES).expect("it only got shorter");
    frame[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    Some(!urls.is_empty())
}
