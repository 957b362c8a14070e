//! Converts the responses of calls to HTTP and JSON.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use store::thresholds;

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body as _, Frame};
use proto::MethodKind;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Status};

use super::conversion::{Conversion, convert, line};
use super::messages::{GatewayCall, take_frame};
use crate::http::deadline::deadline_exceeded;
use crate::limits;
use crate::net::budget;
use crate::net::response_buffer::{self, HoldingBody};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Bytes of a message that are collected before other tasks run.
const TURN_BYTES: usize = 1 << 20;

/// Converts the response of a service. The first message of a stream decides about the HTTP status.
pub async fn translate(
    response: Response<Body>,
    call: Arc<GatewayCall>,
    deadline: Option<Instant>,
) -> Response<Body> {
    if let Some(status) = Status::from_header_map(response.headers())
        && status.code() != Code::Ok
    {
        return if call.is_server_streaming { stream_error(&status) } else { error(&status) };
    }
    let (bytes, conversion, ended) = Default::default();
    let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
    let mut lines =
        ResponseMessages { body: response.into_body(), call, bytes, conversion, ended, deadline };
    let first = std::future::poll_fn(|cx| lines.poll_message(cx)).await;
    let is_server_streaming = lines.call.is_server_streaming;
    match first {
        Some(Ok(json)) if is_server_streaming => {
            let (body, claim) =
                (JsonStream { first: Some(json), rest: lines }, budget::RESPONSES.claim());
            let body = response_buffer::body_in_pieces(body, claim, MethodKind::BidiStream);
            json_response(StatusCode::OK, body)
        }
        Some(Ok(json)) => budgeted_response(json),
        Some(Err(status)) if is_server_streaming => stream_error(&status),
        Some(Err(status)) => error(&status),
        None if is_server_streaming => json_response(StatusCode::OK, Body::empty()),
        None => error(&Status::internal("the service did not respond")),
    }
}

/// Returns a response that counts towards the budget until it is sent, like the response of a gRPC call.
fn budgeted_response(json: Vec<u8>) -> Response<Body> {
    let mut claim = budget::RESPONSES.claim();
    if json.len() > limits::RESPONSE_CHUNK_BYTES {
        response_buffer::force_grow(&mut claim, json.len());
    }
    let body = Body::new(complete_body(json));
    json_response(StatusCode::OK, response_buffer::body_in_pieces(body, claim, MethodKind::Unary))
}

/// Returns the response of a failed call.
pub fn error(status: &Status) -> Response<Body> {
    json_response(http_status(status.code()), Body::new(complete_body(error_json(status))))
}

/// Returns the response of a stream that failed before its first message.
fn stream_error(status: &Status) -> Response<Body> {
    let line = line("error", &error_json(status));
    json_response(http_status(status.code()), Body::new(complete_body(line)))
}

fn json_response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

fn error_json(status: &Status) -> Vec<u8> {
    let message = serde_json::json!(status.message());
    format!(r#"{{"code":{},"message":{message}}}"#, status.code() as i32).into_bytes()
}

fn complete_body(bytes: Vec<u8>) -> crate::net::request_body::RequestBody {
    crate::net::request_body::RequestBody::Whole(Some(bytes.into()))
}

/// Returns the HTTP status for a gRPC code, as in grpc-gateway.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("three digits are a status"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The messages of a gRPC response.
struct ResponseMessages {
    body: Body,
    call: Arc<GatewayCall>,
    bytes: BytesMut,
    conversion: Option<Conversion>,
    ended: bool,
    /// Deadline of the client.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl ResponseMessages {
    /// The next message as JSON, or the error that ended the response.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<u8>, Status>>> {
        if self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
            self.deadline = None;
            self.conversion = None;
            self.bytes.clear();
            self.ended = true;
            return Poll::Ready(Some(Err(deadline_exceeded())));
        }
        let turn_end = self.bytes.len() + TURN_BYTES;
        loop {
            if let Some(conversion) = &mut self.conversion {
                let json = ready!(conversion.poll(cx));
                self.conversion = None;
                return Poll::Ready(Some(json));
            }
            if let Some(message) = take_frame(&mut self.bytes) {
                if self.bytes.is_empty() || message.len() > limits::RESPONSE_CHUNK_BYTES {
                    // Copied, because a slice would keep all received bytes in memory.
                    self.bytes = BytesMut::from(&self.bytes[..]);
                }
                if message.len() <= thresholds().inline_json_bytes {
                    return Poll::Ready(Some(convert(&self.call, message)));
                }
                self.conversion = Some(Conversion::begin(self.call.clone(), message));
                continue;
            }
            if self.ended {
                return Poll::Ready(None);
            }
            if self.bytes.len() >= turn_end {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let failed = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                None => None,
                Some(Err(status)) => Some(status),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        self.bytes.extend_from_slice(&data);
                        continue;
                    }
                    Err(frame) => frame
                        .trailers_ref()
                        .and_then(Status::from_header_map)
                        .filter(|status| status.code() != Code::Ok),
                },
            };
            self.ended = true;
            return Poll::Ready(failed.map(Err));
        }
    }
}

/// A stream in JSON, a line for each message.
struct JsonStream {
    first: Option<Vec<u8>>,
    rest: ResponseMessages,
}

impl hyper::body::Body for JsonStream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let next = match this.first.take() {
            Some(first) => Some(first),
            None => ready!(this.rest.poll_message(cx))
                .map(|json| json.unwrap_or_else(|status| line("error", &error_json(&status)))),
        };
        Poll::Ready(next.map(|line| Ok(Frame::data(line.into()))))
    }
}

impl HoldingBody for JsonStream {
    fn held_bytes(&self) -> usize {
        let ResponseMessages { bytes, conversion, .. } = &self.rest;
        bytes.len() + conversion.as_ref().map_or(0, Conversion::message_bytes)
    }

    fn is_busy(&self) -> bool {
        self.rest.conversion.as_ref().is_some_and(|conversion| !conversion.is_finished())
    }
}
