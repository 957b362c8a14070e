//! Connections: sockets, TLS, and HTTP/2 bodies with their memory limits.

pub mod browser;
pub mod connection;
pub mod gzip;
pub mod http_client;
pub mod incoming;
pub mod listen;
pub mod listeners;
pub mod messages;
pub mod metered;
pub mod page;
pub mod peer_request;
pub mod refusal;
pub mod request_body;
pub mod resolver;
pub mod tls;

/// Largest HTTP/2 frame with data between members, and their write buffer for TLS. Each frame is a
/// system call.
pub const PEER_FRAME_BYTES_MAX: usize = 256 << 10;
