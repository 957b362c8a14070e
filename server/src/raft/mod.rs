//! Consensus. No other folder uses openraft.
//!
//! ```text
//!  gRPC runtimes           raft thread (one current_thread runtime)             kvd-log
//!  replica/    --batch-->  core.rs           write, read index
//!                          log.rs            append ------------------------->  write, sync
//!                          state_machine.rs  apply, publish, answer  <-- committed --'
//!  waiters  <--batch--  CompletionQueues
//!
//!  other members  <-- network.rs, snapshot_transfer.rs, forward.rs, read/ over peer_pool.rs
//!  other members  --> peer_server.rs, service.rs
//! ```
//! - openraft decides, the log stores, and the state machine applies. The formats on disk
//!   ([`types`]) and between members (`wire.rs`) are defined here, so an upgrade of openraft cannot
//!   change them.
//! - The log is authoritative and the engine is a cache of it, so the log is purged only below a
//!   verified snapshot file.
//! - Any storage error ends the process: openraft does not recover from one, but a restart does.
//! - Reads confirm leadership with a ReadIndex round that all waiting reads share, never with a
//!   leader lease.

pub mod admission;
pub mod answer_group;
mod append_window;
mod change;
mod core;
mod corruption;
mod elections;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod incarnation;
mod install;
mod leader;
mod lease_consensus;
mod log;
mod log_cache;
mod log_check;
mod network;
mod peer_channel;
pub mod peer_pages;
mod peer_pool;
mod peer_server;
mod probe;
mod progress;
mod read;
mod replication_stream;
pub mod requests;
mod rules;
mod service;
mod snapshot_transfer;
mod state_machine;
#[cfg(test)]
mod tests;
pub mod types;
mod wire;

pub use self::change::{Change, ChangeError};
pub use self::core::{RaftOptions, Start, start};
pub use self::corruption::CorruptionCheckOptions;
pub use self::forward::ForwardedProposals;
pub use self::log::Log;
pub use self::peer_pages::Identity;
pub use self::peer_pool::{FoundPeer, LocalIdentity, MovedTo};
pub use self::probe::ReachablePeers;
pub use self::state_machine::StateMachine;
