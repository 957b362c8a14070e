//! HTTP/2 server (RFC 9113) for gRPC.
//!
//! ```text
//!  socket -> receive.rs: frames -> head.rs: HPACK ─┬─ a complete unary call: `serve_unary`
//!                                                  └─ anything else: `serve`, with body.rs
//!  socket <- output.rs: frames  <- respond.rs: responses within the client's windows
//! ```
//! A connection is one task. It reads what has arrived, polls the calls that were woken, and writes
//! all their responses at once. General libraries have a task, several queues and a table of headers
//! for each request, which took more time than everything else in a read or a write.
//!
//! # Invariants
//! - What a client can make the server hold is bounded: by the windows for the data of requests, by
//!   the number of streams, and by the output, which has to be written before more is read.
//! - A call that its client cancels is dropped at once.

mod body;
mod connection;
mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod head;
mod hpack;
mod keepalive;
mod output;
mod receive;
mod respond;
mod streams;
#[cfg(any(test, feature = "fuzzing"))]
mod test_service;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod turn_tests;

use std::future::Future;
use std::pin::Pin;

use http::Response;
use tonic::body::Body;

pub use body::RequestData;
pub use connection::Connection;
pub use frame::{PREFACE, is_only_headers};
pub use head::RequestHead;

/// A unary gRPC call whose request has arrived completely.
pub type UnaryCall = Pin<Box<dyn Future<Output = UnaryResponse> + Send>>;

/// Extension of a request whose stream was opened above `limits::STREAMS_MAX`. The services refuse such
/// calls. They still serve pages, so that health checks work.
#[derive(Clone, Copy)]
pub struct AboveStreamLimit;

/// Response to a unary call.
pub enum UnaryResponse {
    /// A message with its gRPC header, of a successful call.
    Message(Vec<u8>),
    Other(Response<Body>),
}
