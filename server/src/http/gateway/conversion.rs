//! Converts the messages of responses to JSON, the large ones on other threads.

use std::sync::{Arc, LazyLock, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::JoinError;
use tonic::Status;

use super::messages::{GatewayCall, to_json};
use crate::blocking_threads::BlockingThreads;
use crate::limits;
use crate::net::budget::{self, BudgetShare};
use crate::net::response_buffer::force_grow;

/// A message that is converted is in memory as protobuf, decoded, and as JSON.
const CONVERSION_COPIES: usize = 3;

static THREADS: LazyLock<BlockingThreads> =
    LazyLock::new(|| BlockingThreads::new(limits::JSON_CONVERSIONS_MAX));

type Json = Result<Vec<u8>, Status>;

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

/// A message that is converted on another thread.
pub struct Conversion {
    /// The JSON is counted until it is taken.
    result: BoxFuture<'static, Result<(Json, BudgetShare), JoinError>>,
    /// The job has the only strong reference.
    job: Weak<()>,
    message_bytes: usize,
}

impl Conversion {
    /// The memory is reserved even beyond the budget, because the call was executed. The body of a
    /// stream counts [`Self::message_bytes`] of it.
    pub fn begin(call: Arc<GatewayCall>, message: Bytes) -> Self {
        let (mut claim, message_bytes) = (budget::RESPONSES.claim(), message.len());
        let counted = if call.is_server_streaming { message_bytes } else { 0 };
        force_grow(&mut claim, message_bytes - counted);
        let running = Arc::new(());
        let job = Arc::downgrade(&running);
        let result = Box::pin(THREADS.clone().run(move || {
            force_grow(&mut claim, message_bytes * CONVERSION_COPIES - counted);
            let json = convert(&call, message);
            force_grow(&mut claim, json.as_ref().map_or(0, Vec::len).saturating_sub(counted));
            drop(running);
            (json, claim)
        }));
        Self { result, job, message_bytes }
    }

    pub fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    pub fn is_finished(&self) -> bool {
        self.job.strong_count() == 0
    }

    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Json> {
        let result = ready!(self.result.as_mut().poll(cx));
        Poll::Ready(result.map_err(|error| Status::internal(error.to_string()))?.0)
    }
}
