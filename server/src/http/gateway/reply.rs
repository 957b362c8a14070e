//! Converts the responses of calls to HTTP and JSON.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use store::thresholds;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::body::{Body as _, Frame};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::body::Body;
use tonic::{Code, Status};

use super::conversion::{Json, convert, convert_apart, line};
use super::messages::{GatewayCall, take_message};
use crate::http::deadline::deadline_exceeded;
use crate::memory::{self, Reservation};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Converts the response of a service. The first message of a stream decides about the HTTP status.
/// Each message is one frame of the body, and the [`Reservation`] remains an extension.
pub async fn translate(
    mut response: Response<Body>,
    call: Arc<GatewayCall>,
    deadline: Option<Instant>,
) -> Response<Body> {
    if let Some(status) = Status::from_header_map(response.headers())
        && status.code() != Code::Ok
    {
        return if call.is_server_streaming { stream_error(&status) } else { error(&status) };
    }
    let (frame, conversion, ended) = Default::default();
    let deadline = deadline.map(|deadline| Box::pin(sleep_until(deadline)));
    let memory = response.extensions_mut().remove::<Reservation>();
    let body = response.into_body();
    let mut lines = ResponseMessages { body, call, frame, conversion, ended, deadline, memory };
    let first = std::future::poll_fn(|cx| lines.poll_json(cx)).await;
    let (is_server_streaming, memory) = (lines.call.is_server_streaming, lines.memory.clone());
    let with_memory = |body| {
        let mut response = json_response(StatusCode::OK, body);
        if let Some(memory) = memory {
            response.extensions_mut().insert(memory);
        }
        response
    };
    match first {
        Some(Ok(json)) if is_server_streaming => {
            with_memory(Body::new(JsonStream { first: Some(json), rest: lines }))
        }
        Some(Ok(json)) => with_memory(Body::new(complete_body(json))),
        Some(Err(status)) if is_server_streaming => stream_error(&status),
        Some(Err(status)) => error(&status),
        None if is_server_streaming => json_response(StatusCode::OK, Body::empty()),
        None => error(&Status::internal("the service did not respond")),
    }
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
    /// The messages of the last frame that are not converted.
    frame: Bytes,
    conversion: Option<BoxFuture<'static, Json>>,
    /// The reservation of the service, which passes on to the JSON.
    memory: Option<Reservation>,
    ended: bool,
    /// Deadline of the client.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl ResponseMessages {
    /// The next message as JSON, or the error that ended the response.
    fn poll_json(&mut self, cx: &mut Context<'_>) -> Poll<Option<Json>> {
        self.poll_message(cx).map_ok(|json| {
            self.memory.iter().for_each(|memory| memory.resize(memory::counted(json.len())));
            json
        })
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Json>> {
        if self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
            self.deadline = None;
            self.conversion = None;
            self.frame = Bytes::new();
            self.ended = true;
            return Poll::Ready(Some(Err(deadline_exceeded())));
        }
        loop {
            if let Some(conversion) = &mut self.conversion {
                let json = ready!(conversion.as_mut().poll(cx));
                self.conversion = None;
                return Poll::Ready(Some(json));
            }
            if let Some(message) = take_message(&mut self.frame) {
                if message.len() <= thresholds().inline_json_bytes {
                    return Poll::Ready(Some(convert(&self.call, message)));
                }
                self.conversion = Some(convert_apart(self.call.clone(), message));
                continue;
            }
            if self.ended {
                return Poll::Ready(None);
            }
            let failed = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                None => None,
                Some(Err(status)) => Some(status),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        self.frame = data;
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
            None => ready!(this.rest.poll_json(cx))
                .map(|json| json.unwrap_or_else(|status| line("error", &error_json(&status)))),
        };
        Poll::Ready(next.map(|line| Ok(Frame::data(line.into()))))
    }
}
