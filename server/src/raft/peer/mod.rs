//! Messages between members: connections, openraft's clients for them, and the services of the peer port.

pub mod append_window;
pub mod channel;
pub mod install;
pub mod network;
pub mod pages;
pub mod pool;
pub mod probe;
pub mod reachable;
pub mod replication_stream;
pub mod server;
pub mod service;
pub mod snapshot_transfer;
pub mod wire;
