//! gRPC messages on the wire, and a response in which each message has a buffer of its own.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use hyper::body::Frame;
use prost::Message;
use tokio_stream::Stream;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::memory::responses::ReservedMessages;

/// Length of the header of a gRPC message: one byte for the compression flag, four for the length.
pub const MESSAGE_HEADER_BYTES: usize = 5;

/// Appends the gRPC header of a message with this length.
pub fn put_header(length: usize, buffer: &mut Vec<u8>) {
    buffer.put_u8(0);
    buffer.put_u32(length as u32);
}

/// Returns a message with its gRPC header.
pub fn encode(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut buffer = Vec::with_capacity(MESSAGE_HEADER_BYTES + length);
    put_header(length, &mut buffer);
    message.encode_raw(&mut buffer);
    buffer
}

/// Returns a response with these messages. tonic's encoder keeps a buffer as large as the largest
/// message until the stream ends, and a watch stream lives for days.
pub fn response<M: Message + Unpin + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
) -> Response<Body> {
    let messages = ReservedMessages::new(messages);
    let memory = messages.memory.clone();
    let mut response = Response::new(Body::new(EncodedMessages(Some(messages))));
    response.extensions_mut().insert(memory);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// A frame for each message, and then the trailers. None after those.
struct EncodedMessages<S>(Option<S>);

impl<M: Message, S: Stream<Item = Result<M, Status>> + Unpin> hyper::body::Body
    for EncodedMessages<S>
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(Pin::new(messages).poll_next(cx)) {
            Some(Ok(message)) => {
                return Poll::Ready(Some(Ok(Frame::data(encode(&message).into()))));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
