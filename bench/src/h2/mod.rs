//! gRPC client with very low CPU usage.
//!
//! The load generator runs on the same machine as the server it measures, and takes CPU time from
//! it. A general client needs 8 us per call, this one about 1 us, or 2 us for 1 KiB with TLS. It
//! omits what a benchmark does not need: it has one thread and non-blocking sockets, writes
//! requests directly into the output buffer of a connection (with one `write` for all that are due
//! at the same time), and counts responses frame by frame. Response bodies are only collected for
//! calls that request it.
//!
//! It implements enough of HTTP/2 for any conforming server: flow control in both directions,
//! SETTINGS, PING, GOAWAY, and header compression for requests.
//!
//! # Caveats
//! - Response headers are not decoded. A successful unary gRPC call has a response message and a
//!   failed one has none, which is how they are distinguished. To find the reason for a failure,
//!   the call is repeated through a general client (see `admin`).
//! - Host names must be resolved before, by the standard library.

mod connection;
mod frame;
mod socket;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use connection::{Call, Connection, Sink};
pub(crate) use stream::CallResult;

/// Methods of etcd's API that workloads call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Put,
    Range,
    Txn,
    Compact,
    Watch,
    Snapshot,
}

impl Method {
    fn path(self) -> &'static str {
        match self {
            Self::Put => "/etcdserverpb.KV/Put",
            Self::Range => "/etcdserverpb.KV/Range",
            Self::Txn => "/etcdserverpb.KV/Txn",
            Self::Compact => "/etcdserverpb.KV/Compact",
            Self::Snapshot => "/etcdserverpb.Maintenance/Snapshot",
            Self::Watch => "/etcdserverpb.Watch/Watch",
        }
    }

    /// True if the client keeps its side of the stream open after the first message.
    fn is_streaming(self) -> bool {
        self == Self::Watch
    }
}
