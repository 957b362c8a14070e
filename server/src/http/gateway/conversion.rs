//! Converts the messages of responses to JSON, the large ones on other threads.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::Status;

use super::messages::{GatewayCall, to_json};
use crate::blocking_threads::BlockingThreads;

/// Larger messages that are converted at the same time. More wait.
const JSON_CONVERSIONS_MAX: usize = 2;

static THREADS: LazyLock<BlockingThreads> =
    LazyLock::new(|| BlockingThreads::new(JSON_CONVERSIONS_MAX));

pub type Json = Result<Vec<u8>, Status>;

/// Returns a line with `{"result":..}` or `{"error":..}`.
pub fn line(kind: &str, json: &[u8]) -> Vec<u8> {
    [b"{\"", kind.as_bytes(), b"\":", json, b"}\n"].concat()
}

/// Returns a message as JSON, which is a line if it belongs to a stream.
pub fn convert(call: &GatewayCall, message: Bytes) -> Json {
    let json = to_json(&call.response, &message)?;
    drop(message);
    Ok(if call.is_server_streaming { line("result", &json) } else { json })
}

/// Converts a message on another thread.
pub fn convert_apart(call: Arc<GatewayCall>, message: Bytes) -> BoxFuture<'static, Json> {
    let json = THREADS.clone().run(move || convert(&call, message));
    Box::pin(async { json.await.map_err(|error| Status::internal(error.to_string()))? })
}
