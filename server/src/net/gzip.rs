//! Decompresses the messages of clients that use gzip. In gRPC each message has a flag that says if
//! it is compressed, and a header of the call names the encoding.
//!
//! The gRPC library does not decompress them, because their memory has to be counted: a stream
//! keeps a buffer as large as its largest message, and a compressed kilobyte can hold a megabyte.

use std::io::{self, Read as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use http::{HeaderName, Request};
use hyper::body::{Body, Frame};
use tonic::Status;

use crate::net::messages::MESSAGE_HEADER_BYTES;
use crate::net::request_body::{RequestBody, RequestMemory};

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// Returns the request with decompressed messages, of at most `max` bytes each.
pub fn decompressed(
    mut request: Request<RequestBody>,
    max: usize,
    memory: &RequestMemory,
) -> Request<RequestBody> {
    if request.headers().get(ENCODING).is_none_or(|encoding| encoding != "gzip") {
        return request;
    }
    request.headers_mut().remove(ENCODING);
    request.map(|body| {
        let body = CompressedBody { body, bytes: BytesMut::new(), memory: memory.clone(), max };
        RequestBody::Converted(tonic::body::Body::new(body))
    })
}

/// A body whose messages may be compressed.
struct CompressedBody {
    body: RequestBody,
    /// Received bytes of an incomplete message.
    bytes: BytesMut,
    memory: RequestMemory,
    max: usize,
}

impl Body for CompressedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some((message, sent_bytes)) = self.next()? {
                // The message is decompressed again after a wait, and takes no memory meanwhile.
                ready!(self.memory.poll_reserve(cx, message.len()))?;
                self.bytes.advance(sent_bytes);
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                // Pass the incomplete message on, so that the gRPC library reports a truncated stream.
                None if !self.bytes.is_empty() => {
                    return Poll::Ready(Some(Ok(Frame::data(self.bytes.split().freeze()))));
                }
                end => return Poll::Ready(end),
            };
            match frame.into_data() {
                Ok(data) => self.bytes.extend_from_slice(&data),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_empty() && self.body.is_end_stream()
    }
}

impl CompressedBody {
    /// Returns the next message if it is complete, with the header of an uncompressed one, and the number of
    /// bytes that it has in `bytes`.
    fn next(&self) -> Result<Option<(Bytes, usize)>, Status> {
        let Some((header, _)) = self.bytes.split_first_chunk::<MESSAGE_HEADER_BYTES>() else {
            return Ok(None);
        };
        let [is_compressed, length @ ..] = *header;
        let length = u32::from_be_bytes(length) as usize;
        if length > self.max {
            let max = self.max;
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Status::resource_exhausted(text));
        }
        let Some(sent) = self.bytes.get(..MESSAGE_HEADER_BYTES + length) else { return Ok(None) };
        let message = match is_compressed {
            0 => Bytes::copy_from_slice(sent),
            _ => self.decompress_message(&sent[MESSAGE_HEADER_BYTES..])?,
        };
        Ok(Some((message, sent.len())))
    }

    fn decompress_message(&self, compressed: &[u8]) -> Result<Bytes, Status> {
        let mut decompressed = Vec::with_capacity(MESSAGE_HEADER_BYTES + 2 * compressed.len());
        decompressed.put_bytes(0, MESSAGE_HEADER_BYTES);
        // One byte more than `max` is enough to detect a message that is too large.
        let mut decoder = MultiGzDecoder::new(compressed).take(self.max as u64 + 1);
        let failed = |error: io::Error| {
            Status::internal(format!("grpc: failed to decompress the received message: {error}"))
        };
        let length = decoder.read_to_end(&mut decompressed).map_err(failed)?;
        match u32::try_from(length) {
            Ok(length) if length as usize <= self.max => {
                decompressed[1..MESSAGE_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
                Ok(decompressed.into())
            }
            _ => Err(Status::resource_exhausted(format!(
                "grpc: received message after decompression larger than max {}",
                self.max
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::task::Waker;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn framed(is_compressed: u8, message: &[u8]) -> Vec<u8> {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        [&[is_compressed], &length[..], message].concat()
    }

    fn compressed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(message).unwrap();
        framed(1, &encoder.finish().unwrap())
    }

    /// Returns the decompressed messages of a body in one buffer, or the text of the error.
    fn read(bytes: Vec<u8>, max: usize) -> Result<Vec<u8>, String> {
        let mut request = Request::new(RequestBody::Whole(Some(bytes.into())));
        request.headers_mut().insert(ENCODING, "gzip".parse().unwrap());
        let mut request = decompressed(request, max, &RequestMemory::new(false));
        assert!(request.headers().is_empty());
        let mut all = Vec::new();
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(frame)) = Pin::new(request.body_mut()).poll_frame(&mut cx) {
            let frame = frame.map_err(|status| status.message().to_owned())?;
            all.extend_from_slice(&frame.into_data().unwrap());
        }
        Ok(all)
    }

    #[test]
    fn messages_are_decompressed_one_by_one() {
        let sent =
            [compressed(b"one"), framed(0, b"two"), compressed(b""), compressed(&[7; 50])].concat();
        let want = [framed(0, b"one"), framed(0, b"two"), framed(0, b""), framed(0, &[7; 50])];
        assert_eq!(read(sent.clone(), 50), Ok(want.concat()));
        // The client ends the stream in the middle of a message.
        assert_eq!(read(sent[..sent.len() - 1].to_vec(), 50).unwrap()[..21], want.concat()[..21]);
    }

    #[test]
    fn the_size_of_decompressed_messages_is_limited() {
        let bomb = compressed(&vec![0; 10 << 20]);
        assert!(bomb.len() < 20_000);
        let error = "grpc: received message after decompression larger than max 20000";
        assert_eq!(read(bomb, 20_000), Err(error.to_owned()));
        let error = "grpc: received message larger than max (6 vs. 5)";
        assert_eq!(read(framed(1, b"123456"), 5), Err(error.to_owned()));
        assert!(read(framed(1, b"no gzip"), 50).unwrap_err().contains("failed to decompress"));
    }
}
