//! The body of a gRPC response whose messages are encoded in [parts](super::message_parts).

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body, Frame, SizeHint};
use prost::Message;
use tokio_stream::{Once, Stream};
use tonic::Status;

use super::message_parts::{MESSAGE_HEADER_BYTES, MessageParts, encode_whole};
use super::response_buffer::HoldingBody;
use crate::limits::RESPONSE_CHUNK_BYTES;

pub struct MessageBody<S> {
    messages: S,
    /// The rest of the message that is being sent.
    current: MessageParts,
    phase: Phase,
}

enum Phase {
    Messages,
    /// The messages have ended with this status, which is not sent yet.
    Trailers(Status),
    Ended,
}

impl<S, M> MessageBody<S>
where
    S: Stream<Item = Result<M, Status>> + Unpin,
    M: Message + Into<MessageParts>,
{
    pub fn new(messages: S) -> Self {
        Self { messages, current: MessageParts::default(), phase: Phase::Messages }
    }

    /// Returns the next bytes of the messages that are ready.
    fn next_piece(&mut self, cx: &mut Context<'_>) -> Vec<u8> {
        let mut piece = Vec::new();
        loop {
            // A stream counts the memory of its last message until it is polled again.
            if self.current.encoded_len() > 0 {
                self.current.encode_next(&mut piece);
                return piece;
            }
            if !matches!(self.phase, Phase::Messages) {
                return piece;
            }
            match Pin::new(&mut self.messages).poll_next(cx) {
                Poll::Ready(Some(Ok(message))) => self.add(message, &mut piece),
                Poll::Ready(Some(Err(status))) => self.phase = Phase::Trailers(status),
                Poll::Ready(None) => self.phase = Phase::Trailers(Status::ok("")),
                Poll::Pending => return piece,
            }
        }
    }

    /// Encodes a message at once if it fits into the piece, which takes fewer allocations than parts.
    fn add(&mut self, message: M, piece: &mut Vec<u8>) {
        let (length, room) = (message.encoded_len(), RESPONSE_CHUNK_BYTES - piece.len());
        if MESSAGE_HEADER_BYTES + length > room {
            self.current = message.into().with_header();
            return;
        }
        if !piece.is_empty() {
            // More messages may follow, and a buffer that grows is copied each time.
            piece.reserve_exact(room);
        }
        encode_whole(&message, length, piece);
    }
}

impl<M: Message + Into<MessageParts> + Unpin> MessageBody<Once<Result<M, Status>>> {
    /// The response to a unary call.
    pub fn unary(message: M) -> Self {
        Self::new(tokio_stream::once(Ok(message)))
    }
}

impl<S, M> Body for MessageBody<S>
where
    S: Stream<Item = Result<M, Status>> + Unpin,
    M: Message + Into<MessageParts>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let piece = self.next_piece(cx);
        if !piece.is_empty() {
            // Without spare capacity, which would not be counted.
            return Poll::Ready(Some(Ok(Frame::data(piece.into_boxed_slice().into()))));
        }
        let status = match &self.phase {
            Phase::Messages => return Poll::Pending,
            Phase::Trailers(status) => status,
            Phase::Ended => return Poll::Ready(None),
        };
        let mut trailers = HeaderMap::new();
        let added = status.add_header(&mut trailers);
        self.phase = Phase::Ended;
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = SizeHint::new();
        hint.set_lower(self.current.encoded_len() as u64);
        hint
    }
}

impl<S, M> HoldingBody for MessageBody<S>
where
    S: Stream<Item = Result<M, Status>> + Unpin + Send,
    M: Message + Into<MessageParts>,
{
    fn held_bytes(&self) -> usize {
        self.current.held_bytes()
    }
}
