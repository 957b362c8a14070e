//! Turns the handshake of a WebSocket into a POST to the same path.
//!
//! As in etcd, the call gets none of the handshake's headers, not even `Authorization`. Its token comes
//! from a cookie or from the list of subprotocols.

use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tokio::sync::mpsc;
use tonic::body::Body;

use super::messages::json_bytes_max;
use crate::http::services::Services;
use crate::net::browser::token_cookie;
use crate::net::connection::websocket::{Upgrade, WebSocketCall, handshake};
use crate::net::incoming::Incoming;

const BEARER: &str = "Bearer";

pub fn respond(services: Services, request: Request<Incoming>) -> Response<Body> {
    let (mut head, _) = request.into_parts();
    let headers = std::mem::take(&mut head.headers);
    let mut response = handshake(&head.method, &headers);
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return response;
    }

    if subprotocols(&headers).is_some_and(|list| list.starts_with(BEARER)) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }

    head.method = Method::POST;
    if let Some(token) = token(&headers) {
        head.headers.insert(AUTHORIZATION, token);
    }

    let message_bytes_max = json_bytes_max(services.message_bytes_max);
    let (requests, body) = mpsc::channel(1);
    let answer = super::respond(services, Request::from_parts(head, Incoming::WebSocket(body)));
    let call = WebSocketCall { requests, answer, message_bytes_max };
    response.extensions_mut().insert(Upgrade::new(call));
    response
}

fn subprotocols(headers: &HeaderMap) -> Option<&str> {
    headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()
}

fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let token = token_cookie(headers).or_else(|| {
        // Other subprotocols count as an empty token, as in etcd.
        let (_, token) = subprotocols(headers)?.split_once("Bearer,").unwrap_or_default();
        Some(token.trim())
    });
    HeaderValue::from_str(token?).ok()
}
