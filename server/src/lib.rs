//! kvd: a member of a replicated key-value store with etcd's v3 API.
//!
//! The path of a put. Each step is one function:
//!
//! ```text
//!  1 api/kv.rs                  put       checks the request and builds the command
//!  2 replica/mod.rs             propose   admission control; all requests that are ready in this turn
//!                                         of the client runtime go to the raft thread as one message
//!  3 raft/core.rs               propose   `Raft::write`: openraft merges them into one append
//!  4 raft/log.rs                append    queues the entries as log records for the thread `kvd-log`
//!  5 store wal/                 write     one write and one fdatasync for all queued records
//!  6 raft/state_machine.rs      apply     applies the committed entries in order
//!  7 store mvcc/                apply     next revision, index, encoded KeyValue, event
//!  8 watch/                     publish   wakes the watch streams, and never blocks apply
//!  9 raft/requests.rs           flush     returns the results, one message per client runtime
//! 10 api/kv.rs                  put       header, response
//! ```
//! A linearizable range waits for a read index (`read_barrier`), then reads the local store.
//! Checkpoints (`maintenance/thread.rs`) write rows from memory to the engine in the background. Apply
//! waits for one only if too many rows are in memory.

// The modules are private, so that the compiler reports unused items. In them, `pub` means
// `pub(crate)`.
#![allow(unreachable_pub)]

// From top to bottom: a module uses only those below it. `tests/it/tidy.rs` checks that.
mod process;

mod http;

mod api;

mod join;

mod backup;

mod maintenance;

mod replica;

mod raft;

mod lease;

mod watch;

mod auth;

mod storage;

mod monitor;
mod net;

mod telemetry;

pub mod config;

mod memory;

mod allocator;
mod blocking_threads;
mod consensus;
pub mod limits;
pub mod observer;
mod stop;

mod remedy;
mod versions;

pub use allocator::configure_allocator;
pub use process::command::{Report as ConfigReport, run as config_command};
pub use process::run;
pub use process::setup::run as setup_command;
pub use stop::{end_by_signal, exit_code};
pub use telemetry::logging;

/// Functions for the fuzz targets.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::http::gateway::fuzzing as gateway;
    pub use crate::net::connection::fuzzing as connection;
    pub use crate::raft::fuzzing as raft;
}
