//! Converts the responses of calls to HTTP and JSON.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body as _, Frame};
use proto::MethodKind;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Status};

use super::messages::{GatewayCall, take_frame, to_json};
use crate::http::deadline::deadline_exceeded;
use crate::limits;
use crate::net::budget;
use crate::net::response_buffer::{self, ReservedMemory};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// A message that is converted is in memory as protobuf, decoded, and as JSON.
const CONVERSION_COPIES: usize = 3;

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
            let body = Body::new(JsonStream { first: Some(line("result", &json)), rest: lines });
            response_buffer::in_pieces(json_response(StatusCode::OK, body), MethodKind::BidiStream)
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
    let mut response = json_response(StatusCode::OK, Body::new(complete_body(json)));
    response.extensions_mut().insert(ReservedMemory::new(claim));
    response_buffer::in_pieces(response, MethodKind::Unary)
}

/// Returns the response of a failed call.
pub fn error(status: &Status) -> Response<Body> {
    json_response(http_status(status.code()), Body::new(complete_body(error_json(status))))
}

/// Returns the response of a stream that failed before its first message.
fn stream_error(status: &Status) -> Response<Body> {
    let line = line("error", &error_json(status));
    json_response(http_status(status.code()), Body::new(complete_body(line.to_vec())))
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

/// Returns a line with `{"result":..}` or `{"error":..}`.
fn line(kind: &str, json: &[u8]) -> Bytes {
    [b"{\"", kind.as_bytes(), b"\":", json, b"}\n"].concat().into()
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
    /// A large response that is converted to JSON on another thread.
    conversion: Option<JoinHandle<Result<Vec<u8>, Status>>>,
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
        loop {
            if let Some(conversion) = &mut self.conversion {
                let json = ready!(Pin::new(conversion).poll(cx));
                self.conversion = None;
                let json = json.unwrap_or_else(|error| Err(Status::internal(error.to_string())));
                return Poll::Ready(Some(json));
            }
            if let Some(message) = take_frame(&mut self.bytes) {
                if self.bytes.is_empty() || message.len() > limits::RESPONSE_CHUNK_BYTES {
                    // Copied, because a slice would keep all received bytes in memory.
                    self.bytes = BytesMut::from(&self.bytes[..]);
                }
                // Messages of streams have a limited size, and JSON that is written in advance
                // would not be counted.
                if !self.call.is_server_streaming && message.len() > limits::JSON_WHOLE_BYTES_MAX {
                    let call = self.call.clone();
                    // The call was executed, and its own reservation has ended with its last byte.
                    let mut claim = budget::RESPONSES.claim();
                    response_buffer::force_grow(&mut claim, message.len() * CONVERSION_COPIES);
                    let write = move || {
                        let _claim = claim;
                        to_json(&call.response, &message)
                    };
                    self.conversion = Some(tokio::task::spawn_blocking(write));
                    continue;
                }
                return Poll::Ready(Some(to_json(&self.call.response, &message)));
            }
            if self.ended {
                return Poll::Ready(None);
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
    first: Option<Bytes>,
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
            None => ready!(this.rest.poll_message(cx)).map(|message| match message {
                Ok(json) => line("result", &json),
                Err(status) => line("error", &error_json(&status)),
            }),
        };
        Poll::Ready(next.map(|line| Ok(Frame::data(line))))
    }
}
