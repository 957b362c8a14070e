//! A service for tests and fuzzing, whose answers depend on nothing but the request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use bytes::BytesMut;
use http::{Request, Response, StatusCode};
use hyper::body::Body as _;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{AboveStreamLimit, Connection, RequestHead, UnaryCall, UnaryResponse};
use crate::limits;
use crate::net::connection::{
    ConnectionHandler, ConnectionInfo, ConnectionOptions, ListenerConfig, ServedProtocols,
};
use crate::net::metered::TrafficMeter;
use crate::net::page::Answer;
use crate::net::request_body::{Incoming, RequestBody};

/// Returns the body of each request. A call of `/wait` has no end, and one of `/unary` is a unary call
/// if it is complete. A call above the limit of streams is refused.
#[derive(Clone)]
pub struct EchoService;

impl ConnectionHandler for EchoService {
    fn serve(&self, request: Request<Incoming>, _info: &ConnectionInfo) -> Answer {
        Box::pin(async move {
            if request.extensions().get::<AboveStreamLimit>().is_some() {
                return Ok(empty_response(StatusCode::TOO_MANY_REQUESTS));
            }
            if request.uri().path() == "/wait" {
                std::future::pending::<()>().await;
            }
            let mut body = request.into_body();
            let mut data = BytesMut::new();
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
                let Ok(frame) = frame else { return Ok(empty_response(StatusCode::BAD_REQUEST)) };
                data.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            }
            Ok(Response::new(tonic::body::Body::new(RequestBody::Whole(Some(data.freeze())))))
        })
    }

    fn serve_unary(
        &self,
        head: &RequestHead,
        body: &[u8],
        _info: &ConnectionInfo,
    ) -> Option<UnaryCall> {
        let message = body.to_vec();
        (head.path.path() == "/unary")
            .then(|| -> UnaryCall { Box::pin(async { UnaryResponse::Message(message) }) })
    }

    fn meter() -> TrafficMeter {
        TrafficMeter::default()
    }
}

fn empty_response(status: StatusCode) -> Response<tonic::body::Body> {
    let mut response = Response::new(tonic::body::Body::empty());
    *response.status_mut() = status;
    response
}

/// Returns the server's side of a connection whose preface was read.
pub fn connection<S: AsyncRead + AsyncWrite + Unpin>(stream: S) -> Connection<S, EchoService> {
    let listener =
        ListenerConfig { protocols: ServedProtocols::All, tls: None, allows_plaintext: false };
    let info = ConnectionInfo {
        is_tls: false,
        listener_config: Arc::new(listener),
        certificate: None,
        meter: TrafficMeter::default(),
        writes: Default::default(),
        local_address: None,
    };
    let options = ConnectionOptions {
        concurrent_streams_max: 10,
        ping_interval_min: None,
        keepalive_interval: None,
        keepalive_timeout: None,
        window_budget: None,
        data_frame_bytes_max: Some(limits::PEER_FRAME_BYTES_MAX),
    };
    Connection::new(stream, EchoService, info, &options, limits::H2_CONNECTION_WINDOW)
}
