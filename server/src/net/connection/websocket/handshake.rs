//! The opening handshake of a WebSocket (RFC 6455, section 4.2), for a request that hyper has parsed.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{
    CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tonic::body::Body;

use crate::net::page::error;

const VERSION: &str = "13";
const KEY_BYTES: usize = 16;
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// True if a request asks for a WebSocket. HTTP/2 does not permit these headers.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    has_word(headers, UPGRADE, "websocket") && has_word(headers, CONNECTION, "upgrade")
}

/// Returns the response to an upgrade request. It has the status 101 if the request is valid.
pub fn handshake(method: &Method, headers: &HeaderMap) -> Response<Body> {
    if method != Method::GET {
        return refusal(StatusCode::METHOD_NOT_ALLOWED);
    }

    let key = headers.get(SEC_WEBSOCKET_KEY).map(HeaderValue::as_bytes).unwrap_or_default();
    let is_key_valid = STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_BYTES);
    if !is_key_valid || !has_word(headers, SEC_WEBSOCKET_VERSION, VERSION) {
        return refusal(StatusCode::BAD_REQUEST);
    }

    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX].concat());
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(UPGRADE, "websocket")
        .header(CONNECTION, "Upgrade")
        .header(SEC_WEBSOCKET_ACCEPT, STANDARD.encode(hash))
        .body(Body::empty())
        .expect("the headers are ASCII")
}

/// The text is only the name of the status, as in etcd.
fn refusal(status: StatusCode) -> Response<Body> {
    let mut response =
        error(status, format!("{}\n", status.canonical_reason().unwrap_or_default()));
    response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static(VERSION));
    response
}

fn has_word(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    let lists = headers.get_all(name).into_iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|word| word.trim().eq_ignore_ascii_case(wanted))
}
