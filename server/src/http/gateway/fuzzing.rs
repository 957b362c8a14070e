//! Functions for fuzzing the conversion of bodies by the gateway.

use prost_reflect::MessageDescriptor;

use super::find_route;
use super::messages::{JsonValueScanner, first, framed, take_message, to_json};
use crate::rpc::RPCS;

/// Returns all paths of the gateway.
pub fn paths() -> impl Iterator<Item = String> {
    RPCS.iter().flat_map(|rpc| rpc.routes).map(|path| format!("/v3/{path}"))
}

/// Decodes the messages of a body that arrives in pieces of this size, and encodes them as JSON
/// again. Decoding that JSON must give the same messages.
pub fn request(path: &str, body: &[u8], piece: usize) {
    let Some((_, call)) = find_route(path) else { return };
    let mut scanner = JsonValueScanner::default();
    let mut bytes = Vec::new();
    for piece in body.chunks(piece.max(1)) {
        bytes.extend_from_slice(piece);
        while scanner.is_complete(&bytes) {
            let Ok(Some(length)) = message(&bytes, &call.request) else { return };
            bytes.drain(..length);
        }
    }
    let _ = message(&bytes, &call.request);
}

fn message(bytes: &[u8], kind: &MessageDescriptor) -> Result<Option<usize>, tonic::Status> {
    let Some((message, length)) = first(bytes, kind)? else { return Ok(None) };
    let mut frames = framed(&message);
    assert_eq!(take_message(&mut frames), Some(message.clone()), "a frame holds its message");
    let json = to_json(kind, &message)?;
    let (decoded, decoded_length) = first(&json, kind)?.unwrap_or_default();
    assert_eq!((decoded, decoded_length), (message, json.len()), "what was written is read");
    Ok(Some(length))
}

/// Encodes the message of a response as JSON. It may contain any data that clients have put.
pub fn response(path: &str, message: &[u8]) {
    if let Some((_, call)) = find_route(path) {
        let _ = to_json(&call.response, message);
    }
}
