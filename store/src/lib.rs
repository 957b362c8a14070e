//! Storage and state machine of a member: the log, snapshot files, the storage engine and the MVCC
//! store.
//!
//! The crate is synchronous and deterministic: it does not depend on the network, the clock,
//! randomness or an async runtime. The log ([`wal`]) and the newest snapshot file ([`snapshot`])
//! are authoritative. The engine ([`engine`]) is a cache of the state that they lead to, so it can
//! be deleted and rebuilt at any time.

pub mod disk;
pub mod error;
pub mod key_order;
pub mod mutants;
mod revision;

pub mod cluster;
pub mod datadir;
mod thresholds;
pub mod wal;

pub mod engine;
pub mod snapshot;

pub mod mvcc;

pub mod entry;
pub mod memberships;

pub mod boot;

pub mod offline;

pub use error::{Fatal, ReadError, Refusal};
pub use revision::{LogId, Revision};
pub use thresholds::{Thresholds, thresholds};
