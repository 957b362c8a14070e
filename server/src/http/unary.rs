//! Fast path for Range, Put, Txn and DeleteRange. It supports no streams, compression, spans or devices.

use prost::Message;
use proto::MethodKind;
use tonic::{Code, Status};

use super::services::{Services, is_grpc};
use crate::api::{self, KvResult, Writer};
use crate::auth::Client;
use crate::limits;
use crate::net::connection::{ConnectionInfo, ServedProtocols};
use crate::net::http2::{RequestHead, UnaryCall, UnaryResponse};
use crate::net::messages::{self, MESSAGE_HEADER_BYTES};
use crate::net::response_buffer;
use crate::telemetry::metrics::{METRICS, Method};
use crate::telemetry::pending_call::PendingCall;
use crate::telemetry::spans;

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
                && !self.pages.access.is_forged(&head.headers, info)
                && info.device().is_none()
                && head.bytes <= limits::HEADER_BYTES_UNCOUNTED
                && !spans::are_recorded()
                && self.replica.has_replayed()
                && self.check(&head.headers, path).is_ok();
        let method = Method::of(path).filter(|_| is_served)?;
        let pending = || PendingCall::new(method, self.extensive_metrics);
        let kv = self.unary_kv.clone();
        let client = Client::with_name(&head.headers, self.common_name(info).as_ref());
        let writer = |client| Writer { client, writes: info.writes.clone() };
        let call: UnaryCall = match name {
            "Range" => {
                let (range, call) = (Message::decode(message).ok()?, pending());
                Box::pin(async move { response(call, kv.serve_range(&client, &range).await) })
            }
            "Put" => {
                let (put, writer, call) =
                    (Message::decode(message).ok()?, writer(client), pending());
                Box::pin(async move { response(call, kv.serve_put(&writer, put).await) })
            }
            "Txn" => {
                let (txn, writer, call) =
                    (Message::decode(message).ok()?, writer(client), pending());
                Box::pin(async move { response(call, kv.serve_txn(&writer, txn).await) })
            }
            "DeleteRange" => {
                let (delete, writer, call) =
                    (Message::decode(message).ok()?, writer(client), pending());
                Box::pin(async move { response(call, kv.serve_delete(&writer, delete).await) })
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

fn response<A>(call: PendingCall, result: KvResult<A>) -> UnaryResponse
where
    A: Message + Unpin + 'static,
{
    call.end(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
    let (message, reserved) = match result {
        Ok(response) => response,
        Err(status) => return UnaryResponse::Other(status.into_http()),
    };
    // A response with a reservation is large, so it is not measured.
    if reserved.size() == 0 && message.encoded_len() <= limits::RESPONSE_CHUNK_BYTES {
        return UnaryResponse::Message(messages::encode(&message));
    }
    let response = messages::response(tokio_stream::once(Ok(message)));
    UnaryResponse::Other(
        response.map(|body| response_buffer::body_in_pieces(body, reserved, MethodKind::Unary)),
    )
}
