//! Responses, as far as the windows of the client and the output have room for them.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Instant, SystemTime};

use bytes::{Buf as _, Bytes};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use hyper::body::{Body as _, Frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tonic::{Code, Status};

use super::UnaryResponse;
use super::connection::Connection;
use super::frame::{ErrorCode, PAYLOAD_BYTES_MAX};
use super::streams::{ResponseBody, StreamState};
use crate::net::connection::ConnectionHandler;

/// Result of polling a call.
enum Progress {
    Pending,
    Unary(UnaryResponse),
    Response(Response<Body>),
    /// The head of the response is sent.
    Body,
}

impl<S, H> Connection<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: ConnectionHandler,
{
    /// Polls the call in this slot, and sends what it has for the client.
    pub(super) fn poll_call(&mut self, slot: usize) {
        let Some((stream, waker)) = self.streams.at(slot) else { return };
        let mut cx = Context::from_waker(waker);
        let progress = match &mut stream.state {
            StreamState::Opened { .. } => Progress::Pending,
            StreamState::Unary(call) => match call.as_mut().poll(&mut cx) {
                Poll::Ready(response) => Progress::Unary(response),
                Poll::Pending => Progress::Pending,
            },
            StreamState::Call(call) => match call.as_mut().poll(&mut cx) {
                Poll::Ready(Ok(response)) => Progress::Response(response),
                Poll::Pending => Progress::Pending,
            },
            StreamState::Response(_) => Progress::Body,
        };
        match progress {
            Progress::Pending => {}
            Progress::Unary(UnaryResponse::Message(message)) => self.send_message(slot, message),
            Progress::Unary(UnaryResponse::Other(response)) | Progress::Response(response) => {
                self.send_response(slot, response);
            }
            Progress::Body => self.send_in_order(slot),
        }
    }

    /// Sends the response to a unary call.
    fn send_message(&mut self, slot: usize, message: Vec<u8>) {
        let stream = &mut self.streams.open[slot];
        let id = stream.id;
        self.output.grpc_head(id);
        let window = stream.send_window.min(self.send_window);
        let fits = message.len() <= PAYLOAD_BYTES_MAX && message.len() as i64 <= window;
        if fits && self.blocked.is_empty() && self.output.accepts_message() {
            self.send_window -= message.len() as i64;
            self.output.data(id, &message, false);
            self.output.grpc_end(id);
            self.finish(slot);
            return;
        }
        let body = Body::new(OkTrailers);
        stream.state = StreamState::Response(ResponseBody { body, data: message.into() });
        self.send_in_order(slot);
    }

    fn send_response(&mut self, slot: usize, mut response: Response<Body>) {
        let stream = &mut self.streams.open[slot];
        if !is_grpc(&response) {
            add_http_headers(&mut response);
        }
        let is_last = response.body().is_end_stream();
        self.output.response_head(stream.id, &response, is_last);
        if is_last {
            return self.finish(slot);
        }
        let (body, data) = (response.into_body(), Bytes::new());
        stream.state = StreamState::Response(ResponseBody { body, data });
        self.send_in_order(slot);
    }

    /// Continues a response after those that wait for room. Otherwise a series of small responses
    /// could take all of the window, and a watch on the same connection would get none.
    fn send_in_order(&mut self, slot: usize) {
        match self.blocked.is_empty() {
            true => self.send_body(slot),
            false => self.block(slot),
        }
    }

    /// Sends as much of a response's body as there is and the client accepts.
    fn send_body(&mut self, slot: usize) {
        // The end of a response needs no window, so the body is polled again after the last byte that fits.
        let mut may_end = false;
        loop {
            let needs_room = !std::mem::take(&mut may_end);
            let Some((stream, waker)) = self.streams.at(slot) else { return };
            let StreamState::Response(response) = &mut stream.state else { return };
            if needs_room && stream.send_window <= 0 {
                // The stream continues when its window grows.
                return;
            }
            if needs_room && (self.send_window <= 0 || self.output.room() == 0) {
                return self.block(slot);
            }
            if response.data.is_empty() {
                let frame =
                    Pin::new(&mut response.body).poll_frame(&mut Context::from_waker(waker));
                match frame {
                    Poll::Pending => return,
                    Poll::Ready(frame) => {
                        match frame.transpose().map(|it| it.map(Frame::into_data)) {
                            Ok(Some(Ok(data))) => response.data = data,
                            Ok(Some(Err(frame))) => {
                                if let Ok(trailers) = frame.into_trailers() {
                                    self.output.trailers(stream.id, &trailers);
                                    return self.finish(slot);
                                }
                            }
                            Ok(None) => {
                                self.output.data(stream.id, &[], true);
                                return self.finish(slot);
                            }
                            Err(status) => return self.reset(slot, reset_code(&status)),
                        }
                    }
                }
                continue;
            }
            let window = stream.send_window.min(self.send_window) as usize;
            let count = response.data.len().min(PAYLOAD_BYTES_MAX).min(window);
            let is_last = count == response.data.len() && response.body.is_end_stream();
            self.output.data(stream.id, &response.data[..count], is_last);
            response.data.advance(count);
            if response.data.is_empty() {
                // An empty slice would keep its buffer and its budget while the stream is idle.
                response.data = Bytes::new();
                may_end = count == window;
            }
            stream.send_window -= count as i64;
            self.send_window -= count as i64;
            if is_last {
                return self.finish(slot);
            }
        }
    }

    /// Lets a stream continue when there is room.
    pub(super) fn block(&mut self, slot: usize) {
        let stream = &mut self.streams.open[slot];
        if !std::mem::replace(&mut stream.is_blocked, true) {
            self.blocked.push_back(slot);
        }
    }

    /// True if a stream waits for nothing but its turn.
    pub(super) fn has_sendable(&self) -> bool {
        !self.blocked.is_empty() && self.send_window > 0
    }

    /// Continues the streams that had no room, in the order in which they began to wait. Returns true if
    /// the turn has ended before all that have room have continued.
    pub(super) fn send_blocked(&mut self, end: Instant) -> bool {
        for continued in 0..self.blocked.len() {
            if self.send_window <= 0 || self.output.room() == 0 {
                break;
            }
            if continued > 0 && Instant::now() >= end {
                return true;
            }
            let Some(slot) = self.blocked.pop_front() else { break };
            let Some(stream) = self.streams.open.get_mut(slot) else { continue };
            if std::mem::take(&mut stream.is_blocked) {
                self.send_body(slot);
            }
        }
        false
    }

    /// Ends a stream whose response is complete.
    fn finish(&mut self, slot: usize) {
        let stream = &self.streams.open[slot];
        if stream.is_receiving {
            // The rest of the request has no effect.
            self.output.reset(stream.id, ErrorCode::None);
        }
        self.remove(slot);
    }

    /// Ends a stream with an error.
    pub(super) fn reset(&mut self, slot: usize, code: ErrorCode) {
        self.output.reset(self.streams.open[slot].id, code);
        self.remove(slot);
    }

    /// Drops a stream with its call.
    pub(super) fn remove(&mut self, slot: usize) {
        let stream = self.streams.remove(slot);
        // The slots of ended streams are removed together, because each removal is a search.
        if stream.is_blocked && self.blocked.len() > 2 * self.streams.open.len() {
            let blocked = self.streams.open.iter().filter(|(_, stream)| stream.is_blocked);
            self.blocked = blocked.map(|(slot, _)| slot).collect();
        }
        if let Some(body) = &stream.body {
            let unread = body.abort();
            self.return_connection_window(unread);
        }
    }
}

fn is_grpc(response: &Response<Body>) -> bool {
    let kind = response.headers().get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Adds what every page has over HTTP/1, too.
fn add_http_headers(response: &mut Response<Body>) {
    let length = response.body().size_hint().exact();
    let headers = response.headers_mut();
    if let Some(length) = length.filter(|_| !headers.contains_key(CONTENT_LENGTH)) {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    let date = httpdate::fmt_http_date(SystemTime::now());
    if let Ok(date) = HeaderValue::from_str(&date) {
        headers.entry(DATE).or_insert(date);
    }
}

/// The end of a successful unary call: its status.
struct OkTrailers;

impl hyper::body::Body for OkTrailers {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
        Poll::Ready(Some(Ok(Frame::trailers(HeaderMap::from_iter([status])))))
    }
}

/// Returns the code for a response that ends within a message, where clients accept no status. gRPC
/// clients report the first as `ResourceExhausted`. After the second, etcd's clients resume a watch.
fn reset_code(status: &Status) -> ErrorCode {
    match status.code() {
        Code::ResourceExhausted => ErrorCode::EnhanceYourCalm,
        _ => ErrorCode::Internal,
    }
}
