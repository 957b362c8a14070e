//! kvd: a member of a replicated key-value store with etcd's v3 API.
//!
//! `ARCHITECTURE.md` has the map of the modules, and follows a put through them.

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

mod atomic_file;
mod remedy;
mod ticks;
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
