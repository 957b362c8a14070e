//! Consensus. No other folder uses openraft.
//!
//! ```text
//!  gRPC runtimes           raft thread (one current_thread runtime)             kvd-log
//!  replica/    --batch-->  driver.rs         write, read index
//!                          log.rs            append ------------------------->  write, sync
//!                          state_machine.rs  apply, publish, answer  <-- committed --'
//!  waiters  <--batch--  CompletionQueues
//!
//!  other members  <-- peer/network.rs, proposals/forward.rs, read/, over peer/pool.rs
//!  other members  --> peer/server.rs, peer/service.rs
//! ```
//! - openraft decides, the log stores, and the state machine applies. The formats on disk
//!   ([`types`]) and between members (`peer/wire.rs`) are defined here, so an upgrade of openraft cannot
//!   change them.
//! - The log is authoritative and the engine is a cache of it, so the log is purged only below a
//!   verified snapshot file.
//! - Any storage error ends the process: openraft does not recover from one, but a restart does.
//! - Reads confirm leadership with a ReadIndex round that all waiting reads share, never with a
//!   leader lease.

mod context;
mod driver;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod guards;
mod lease_consensus;
mod log;
mod log_cache;
pub mod membership;
mod node;
pub mod peer;
pub mod proposals;
mod read;
mod start;
mod state_machine;
#[cfg(test)]
mod tests;
pub mod types;

pub use self::guards::corruption::CorruptionCheckOptions;
pub use self::log::Log;
pub use self::membership::request::{Change, ChangeError};
pub use self::peer::channel::MovedTo;
pub use self::peer::pool::{FoundPeer, LocalIdentity};
pub use self::peer::reachable::ReachablePeers;
pub use self::proposals::forwarded::ForwardedProposals;
pub use self::start::{RaftOptions, Start, start};
pub use self::state_machine::StateMachine;
pub use store::datadir::Identity;
