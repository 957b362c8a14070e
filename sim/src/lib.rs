//! Runs whole clusters of kvd with faults on the simulated machines of [`os`]. A seed decides all
//! that happens.
//!
//! ```text
//!  command/   options; a process of the host for each seed; shrinking; planted bugs
//!  run        one seed: starts the cluster, the clients and the nemesis, then checks liveness
//!  plan       what a seed stands for: members, settings, workload, faults
//!  clients    the workloads and checkers of kvjepsen
//!  reader     reads all keys in several ways, and compares the responses
//!  nemesis/   injects the faults, and changes the membership as an operator does
//!  cluster/   the machines; each member is `server::run`; restarts them, and checks each exit
//!  ledger     checks every election and every applied entry inside the members
//! ```
//!
//! Exit code 0: no fault was found. 1: a seed has shown a fault. 2: the run could not be made.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]
// The modules are private, so that the compiler reports unused items. In them, `pub` means
// `pub(crate)`.
#![allow(unreachable_pub)]

mod clients;
mod cluster;
mod command;
mod ledger;
mod nemesis;
mod plan;
mod reader;
mod restore;
mod run;

pub use command::main;
