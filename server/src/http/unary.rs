//! Fast path for Range, Put, Txn and DeleteRange. It supports no streams, compression or spans.

use bytes::{BufMut as _, Bytes};
use http::{HeaderValue, header::CONTENT_TYPE};
use prost::Message;
use tonic::{Code, Status};

use super::services::{Services, is_grpc};
use crate::api::{self, KvResult, Writer};
use crate::auth::Client;
use crate::limits;
use crate::net::budget::BudgetShare;
use crate::net::connection::{ConnectionInfo, ServedProtocols};
use crate::net::http2::{RequestHead, UnaryBody, UnaryCall, UnaryResponse};
use crate::net::response_buffer::{self, ReservedMemory};
use crate::telemetry::metrics::{METRICS, Method};
use crate::telemetry::pending_call::PendingCall;
use crate::telemetry::spans;

/// Length of the header of a gRPC message: one byte for the compression flag, four for the length.
const MESSAGE_HEADER_BYTES: usize = 5;

impl Services {
    /// Begins a unary call. Returns None if it is none of these, or has to be refused.
    pub(super) fn begin_unary(
        &self,
        head: &RequestHead,
        body: &[u8],
        info: &ConnectionInfo,
    ) -> Option<UnaryCall> {
        let path = head.path.path();
        let name = path.strip_prefix("/etcdserverpb.KV/")?;
        let message = self.message_of(body)?;
        let is_served =
            matches!(info.listener_config.protocols, ServedProtocols::All | ServedProtocols::Grpc)
                && is_grpc(&head.headers)
                && head.bytes <= limits::HEADER_BYTES_UNCOUNTED
                && !spans::are_recorded()
                && self.replica.has_replayed()
                && self.check(&head.headers, path).is_ok();
        let method = Method::of(path).filter(|_| is_served)?;
        let pending = || PendingCall::new(method, self.extensive_metrics);
        let kv = self.kv_service.clone();
        let client = Client::with_name(&head.headers, self.common_name(info).as_ref());
        let writer = |client| Writer { client, writes: info.writes.clone() };
        let call: UnaryCall = match name {
            "Range" => {
                let (range, call) = (Message::decode(message).ok()?, pending());
                Box::pin(async move { response(call, kv.serve_range(&client, &range).await).await })
            }
            "Put" => {
                let (put, writer, call) =
                    (Message::decode(message).ok()?, writer(client), pending());
                Box::pin(async move { response(call, kv.serve_put(&writer, put).await).await })
            }
            "Txn" => {
                let (txn, writer, call) =
                    (Message::decode(message).ok()?, writer(client), pending());
                Box::pin(async move { response(call, kv.serve_txn(&writer, txn).await).await })
            }
            "DeleteRange" => {
                let (delete, writer, call) =
                    (Message::decode(message).ok()?, writer(client), pending());
                Box::pin(
                    async move { response(call, kv.serve_delete(&writer, delete).await).await },
                )
            }
            _ => return None,
        };
        info.meter.set_counter(|| &METRICS.clients);
        method.started(api::client_version(&head.headers));
        Some(call)
    }

    /// Returns the only message of a request, unless it is compressed, incomplete or too large.
    fn message_of<'a>(&self, body: &'a [u8]) -> Option<&'a [u8]> {
        let (header, message) = body.split_first_chunk::<MESSAGE_HEADER_BYTES>()?;
        let [is_compressed, length @ ..] = *header;
        let is_whole = u32::from_be_bytes(length) as usize == message.len();
        (is_compressed == 0 && is_whole && message.len() <= self.message_bytes_max)
            .then_some(message)
    }
}

async fn response<A: Message + 'static>(call: PendingCall, result: KvResult<A>) -> UnaryResponse {
    call.end(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
    let (message, reserved) = match result {
        Ok(response) => response,
        Err(status) => return UnaryResponse::Other(status.into_http()),
    };
    if reserved.size() <= limits::INLINE_ENCODING_BYTES_MAX {
        return encode(&message, reserved);
    }
    let encoded = tokio::task::spawn_blocking(move || encode(&message, reserved)).await;
    encoded.unwrap_or_else(|error| {
        UnaryResponse::Other(Status::internal(error.to_string()).into_http())
    })
}

fn encode(message: &impl Message, reserved: BudgetShare) -> UnaryResponse {
    let length = message.encoded_len();
    let mut encoded = Vec::with_capacity(MESSAGE_HEADER_BYTES + length);
    encoded.put_u8(0);
    encoded.put_u32(length as u32);
    message.encode_raw(&mut encoded);
    match reserved.size() {
        0 if encoded.len() <= limits::RESPONSE_CHUNK_BYTES => UnaryResponse::Message(encoded),
        _ => UnaryResponse::Other(large_response(encoded.into(), reserved)),
    }
}

/// Returns a response of which the client gets one piece after another.
fn large_response(message: Bytes, reserved: BudgetShare) -> http::Response<tonic::body::Body> {
    let body = tonic::body::Body::new(UnaryBody::new(message));
    let mut response = http::Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.extensions_mut().insert(ReservedMemory::new(reserved));
    response_buffer::in_pieces(response, proto::MethodKind::Unary)
}
