//! A simulated Linux: machines with clocks and disks, a network between them, and their processes.
//! All of it runs in one thread of the host, and one seed decides every choice.
//!
//! The code of a process is ordinary Rust, with threads, tokio, files and sockets. Only its system
//! calls are simulated:
//!
//! ```text
//!  test     api.rs     creates machines, starts processes, injects faults
//!  process  host/      catches each system call; gives each process its statics, each thread its stack
//!           calls/     decodes the call, and suspends the thread while the call blocks
//!           kernel/    time, threads, processes, descriptors      disk/      network/
//! ```
//!
//! - A thread runs until it makes a system call. Time passes only between the turns of threads, so
//!   a run does not depend on the speed of the host or on the optimization of the build.
//! - A process cannot reach the files or the network of the host. A call that is not simulated ends
//!   the run with its number.
//! - The processes share the heap. A process that ends frees nothing, and destructors of
//!   thread-local values never run. So a process of the host makes one run only.
//! - All unsafe code is in `host/`.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]
// The modules are private, so that the compiler reports unused items. In them, `pub` means
// `pub(crate)`.
#![allow(unreachable_pub)]

mod api;
mod calls;
mod disk;
#[expect(unsafe_code, reason = "system calls, registers and memory of the host")]
mod host;
mod ids;
mod kernel;
mod network;

pub use api::{DiskImage, LinkFaultGuard, Machine, PlannedCrash, Process, elapsed, end_run, trace};
pub use disk::{Crash, SyncTime};
pub use host::{Options, Report, run};
pub use kernel::Exit;
pub use network::LinkFault;
