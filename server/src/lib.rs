//! kvd: a member of a replicated key-value store with etcd's v3 API.
//!
//! The path of a put. Each step is one function:
//!
//! ```text
//!  1 http/router.rs              serve         sends the request to `Services`, which checks it and calls tonic
//!  2 api/kv.rs                   serve_put     checks the put; `propose` reserves memory for the response
//!  3 replica/mod.rs              propose_as    quota and admission control; the proposals of one turn of the
//!                                              client runtime go to the raft thread as one message
//!  4 raft/driver.rs              propose       `Raft::write`, or forwards them to the leader
//!  5 raft/log.rs                 append        queues the entries for the thread `kvd-log`
//!  6 store: wal/writer.rs        run           one write and one fdatasync for all queued entries
//!  7 raft/state_machine.rs       apply         applies the committed entries in order
//!  8 store: mvcc/apply/write.rs  put           next revision, index, encoded KeyValue, event
//!  9 watch/hub.rs                publish       wakes the watch streams, and never blocks apply
//! 10 raft/proposals/requests.rs  flush         returns the results, one message per client runtime
//! 11 api/kv.rs                   serve_put     completes the header, and returns the response
//! ```
//! A linearizable range waits for a read index (`read_barrier`), then reads the local store.
//! Checkpoints (`maintenance/thread.rs`) write rows from memory to the engine in the background. Apply
//! waits for one only if too many rows are in memory.

// The modules are private, so that the compiler reports unused items. In them, `pub` means
// `pub(crate)`.
#![allow(unreachable_pub)]

// From top to bottom: a module uses only those below it. `tests/it/tidy.rs` checks that.
mod cli;

mod process;

mod http;

mod api;

mod ops;

mod maintenance;

mod replica;

mod raft;

mod lease;

mod watch;

mod history;

mod auth;

mod storage;

mod net;

mod telemetry;

pub mod config;

mod memory;

mod allocator;
mod blocking_threads;
mod consensus;
pub mod limits;
pub mod observer;
mod rpc;
mod stop;

mod remedy;
mod versions;

pub use crate::cli::config_command::{Report as ConfigReport, run as config_command};
pub use crate::cli::setup::run as setup_command;
pub use allocator::configure_allocator;
pub use process::run;
pub use stop::{end_by_signal, exit_code};
pub use telemetry::logging;

/// Functions for the fuzz targets.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::http::gateway::fuzzing as gateway;
    pub use crate::net::connection::fuzzing as connection;
    pub use crate::raft::fuzzing as raft;
}
