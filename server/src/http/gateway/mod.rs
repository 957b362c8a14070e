//! JSON gateway: etcd's calls as JSON over HTTP, as in etcd. A client sends the request with POST.
//! `RangeStream`, the health service and those of `kvdpb` other than `History` have no JSON form.
//!
//! ```text
//!  POST /v3/kv/range  {"key":"YQ=="}        finds the gRPC method of the path in `rpc`
//!          │ messages.rs: JSON -> protobuf, by the descriptors of the .proto files
//!          ▼
//!  /etcdserverpb.KV/Range                   the same services and checks as for gRPC clients
//!          │ messages.rs: protobuf -> JSON
//!          ▼
//!  {"header":{..},"kvs":[..],"count":"1"}   reply.rs    one response, or a line per message of a stream
//! ```
//! There is no code for single messages, so a field that is added to a `.proto` file is available
//! at once. The JSON format is that of the protobuf documentation, with the names of the `.proto`
//! files: 64-bit integers are strings, bytes are in base64, and fields with their default value are
//! left out. The descriptors are decoded when the gateway is first used, so that they take no memory
//! in a member whose gateway is not used.
//!
//! A call over a WebSocket takes the same path, after `upgrade.rs` has made a POST of its handshake.

mod conversion;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod json;
mod messages;
mod reply;
mod upgrade;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use hyper::body::Body;
use proto::MethodKind;
use tokio::sync::mpsc;
use tokio::time::timeout_at;
use tonic::{Code, Status};

use self::messages::{GatewayCall, JsonValues, call, framed};
use crate::http::deadline::{deadline_exceeded, deadline_of};
use crate::http::services::Services;
use crate::memory::{self, TooManyRequests};
use crate::net::connection::{AboveStreamLimit, Origin, websocket};
use crate::net::incoming::Incoming;
use crate::net::page::{Answer, ready};
use crate::net::request_body::{Framing, ReceivedBody, RequestBody, RequestMemory};
use crate::net::tls::Device;
use crate::rpc::Rpc;
use crate::telemetry::metrics;

/// Marks calls from the gateway, so that the certificate of the connection does not authenticate
/// them, as in etcd.
pub const GATEWAY_HEADER: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// Responds to a request below `/v3/`.
pub fn respond(services: Services, request: Request<Incoming>) -> Answer {
    if websocket::is_upgrade(request.headers()) {
        return ready(upgrade::respond(services, request));
    }
    let found = find_route(request.uri().path());
    let Some((path, call)) = found else {
        return refused(Status::not_found("Not Found"));
    };
    if request.method() != Method::POST {
        let mut response = reply::error(&Status::unimplemented("Method Not Allowed"));
        *response.status_mut() = http::StatusCode::NOT_IMPLEMENTED;
        return Box::pin(std::future::ready(Ok(response)));
    }
    if request.extensions().get::<AboveStreamLimit>().is_some() {
        return refused(TooManyRequests.into());
    }
    let deadline = match deadline_of(request.headers()) {
        Ok(deadline) => deadline,
        Err(status) => return refused(status),
    };
    // Some clients parse each HTTP chunk of a stream on its own.
    let needs_whole_messages = match request.body() {
        Incoming::Http1(_) => call.is_server_streaming,
        Incoming::Http2 { .. } => false,
        Incoming::WebSocket(_) => true,
    };
    let kind = if call.is_server_streaming { MethodKind::BidiStream } else { MethodKind::Unary };
    Box::pin(async move {
        let called = call_service(services, path, call.clone(), request);
        let response = match deadline {
            None => called.await,
            Some(deadline) => {
                timeout_at(deadline, called).await.unwrap_or_else(|_| Err(deadline_exceeded()))
            }
        };
        let response = match response {
            Ok(response) => reply::translate(response, call, deadline).await,
            Err(status) => reply::error(&status),
        };
        Ok(if needs_whole_messages { response } else { memory::in_pieces(response, kind) })
    })
}

fn refused(status: Status) -> Answer {
    Box::pin(std::future::ready(Ok(reply::error(&status))))
}

async fn call_service(
    services: Services,
    path: &'static str,
    call: Arc<GatewayCall>,
    request: Request<Incoming>,
) -> Result<http::Response<tonic::body::Body>, Status> {
    let (parts, body) = request.into_parts();
    let (memory, bytes_max) =
        (RequestMemory::new(call.is_client_streaming), services.message_bytes_max);
    let length = parts.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let announced_bytes = length.filter(|_| !call.is_client_streaming).unwrap_or(0).min(bytes_max);
    let body = ReceivedBody::new(body, Framing::Json { announced_bytes }, memory.clone());
    let mut values = JsonValues::new(body, bytes_max, call.is_client_streaming);
    let body = if call.is_client_streaming {
        let (sender, messages) = mpsc::channel(1);
        tokio::spawn(forward_messages(values, call, sender));
        RequestBody::Messages(messages)
    } else {
        let message = values.next(&call.request).await?.unwrap_or_default();
        drop(values);
        memory.reservation.resize(memory::counted(message.len()));
        RequestBody::Whole(Some(framed(&message)))
    };
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(path);
    *request.headers_mut() = metadata(&parts.headers);
    if let Some(device) = parts.extensions.get::<Arc<Device>>() {
        request.extensions_mut().insert(device.clone());
    }
    if let Some(origin) = parts.extensions.get::<Origin>() {
        request.extensions_mut().insert(origin.clone());
    }
    let method = metrics::Method::of(path).expect("each route has a method");
    let Ok(response) = services.call(method, request, memory).await;
    Ok(response)
}

/// Passes on the messages of a stream as they arrive. An invalid message ends the stream, as in etcd.
/// A message that is refused for a limit ends the call with that error.
async fn forward_messages<B>(
    mut values: JsonValues<B>,
    call: Arc<GatewayCall>,
    sender: mpsc::Sender<Result<Bytes, Status>>,
) where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin,
{
    loop {
        let message = match values.next(&call.request).await {
            Ok(Some(message)) => framed(&message),
            Ok(None) => return,
            Err(status)
                if matches!(status.code(), Code::ResourceExhausted | Code::DeadlineExceeded) =>
            {
                // The call may have ended.
                return drop(sender.send(Err(status)).await);
            }
            Err(status) => return tracing::debug!("gateway: {}", status.message()),
        };
        if sender.send(Ok(message)).await.is_err() {
            return;
        }
    }
}

/// Returns the metadata of a call: the token, and the headers that have the gateway's prefix for
/// metadata.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    metadata.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(TE, HeaderValue::from_static("trailers"));
    metadata.insert(GATEWAY_HEADER, HeaderValue::from_static("*/*"));
    if let Some(token) = headers.get(AUTHORIZATION) {
        metadata.insert(AUTHORIZATION, token.clone());
    }
    for (name, value) in headers {
        let name = name.as_str().strip_prefix("grpc-metadata-");
        if let Some(Ok(name)) = name.map(|name| HeaderName::from_bytes(name.as_bytes())) {
            metadata.insert(name, value.clone());
        }
    }
    metadata
}

/// Reads the next piece of a body. Returns false at the end, and fails if there are more than `max` bytes.
async fn read_piece<B>(
    body: &mut ReceivedBody<B>,
    into: &mut BytesMut,
    max: usize,
) -> Result<bool, Status>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin,
{
    let next = std::future::poll_fn(|cx| body.poll_frame(cx)).await;
    let Some(frame) = next else { return Ok(false) };
    let frame = frame?;
    if let Some(data) = frame.data_ref() {
        if into.len() + data.len() > max {
            let size = into.len() + data.len();
            return Err(Status::resource_exhausted(format!(
                "grpc: received message larger than max ({size} vs. {max})"
            )));
        }
        into.extend_from_slice(data);
    }
    Ok(true)
}

/// Returns the gRPC path for a path of the gateway, and the message types of the call.
fn find_route(path: &str) -> Option<(&'static str, Arc<GatewayCall>)> {
    let path = Rpc::of_route(path)?.path;
    Some((path, call(path)?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn every_path_is_routed_to_its_rpc() {
        let routes = crate::rpc::RPCS
            .iter()
            .flat_map(|rpc| rpc.routes.iter().map(|route| (route, &rpc.path)));
        for (path, call) in routes {
            assert!(
                find_route(&format!("/v3/{path}")).is_some_and(|(found, _)| found == *call),
                "{path}"
            );
        }
        assert!(find_route("/v3/kv").is_none());
        assert!(find_route("/v3/kv/range/").is_none());
    }

    /// Returns the codes that a call receives from a stream that has sent this and stays open. Each
    /// message has a time limit of zero.
    async fn forwarded_codes(sent: &'static str) -> Vec<Code> {
        let (client, pieces) = mpsc::channel(1);
        client.send(Ok(sent.into())).await.unwrap();
        let (framing, memory) = (Framing::Json { announced_bytes: 0 }, RequestMemory::new(true));
        let mut body = ReceivedBody::new(RequestBody::Messages(pieces), framing, memory);
        body.timeout = Duration::ZERO;
        let (sender, mut messages) = mpsc::channel(4);
        let call = call("/etcdserverpb.Lease/LeaseKeepAlive").unwrap();
        forward_messages(JsonValues::new(body, 1 << 20, true), call, sender).await;
        let received = std::iter::from_fn(|| messages.try_recv().ok());
        received.map(|message| message.map_or_else(|status| status.code(), |_| Code::Ok)).collect()
    }

    #[tokio::test]
    async fn a_call_gets_the_error_of_a_late_message_but_not_of_an_invalid_one() {
        let late = forwarded_codes(r#"{"ID":"1"} {"ID""#).await;
        assert_eq!(late, [Code::Ok, Code::DeadlineExceeded]);
        assert_eq!(forwarded_codes(r#"{"ID":"1"} {"ID":"x"}"#).await, [Code::Ok]);
    }
}
