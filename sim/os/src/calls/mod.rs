//! The system calls that kvd, its libraries and its clients make, with the numbers of x86-64.
//!
//! Each file has a function that takes the number of a call and returns `None` for the calls of the
//! other files. A call that blocks suspends its thread, and continues in the thread's next turn.

mod descriptors;
mod files;
mod paths;
mod sockets;
mod system;
mod threads;

use libc::c_long;

use crate::host::{Argument, suspend, with_kernel};
use crate::ids::{CallResult, Errno, Time};
use crate::kernel::{Exit, Kernel};

pub use threads::{join_thread, spawn_thread};

type Arguments = [Argument; 6];

pub fn simulate(number: c_long, arguments: Arguments) -> CallResult {
    if let Some(result) = system::call(number, arguments) {
        return result;
    }
    let groups = [threads::call, descriptors::call, sockets::call, files::call, paths::call];
    let Some(result) = groups.iter().find_map(|call| call(number, arguments)) else {
        unsupported(&format!("system call {number}"))
    };
    // A verbose log looks for the file of the time zone.
    if result == Err(Errno(libc::ENOENT)) {
        return result;
    }
    let is_preempted = with_kernel(|kernel| {
        kernel.add_to_hash(number as u64);
        kernel.add_to_hash(result.map_or_else(|errno| -errno.0 as u64, |value| value as u64));
        kernel.preempts()
    });
    if is_preempted {
        suspend();
    }
    result
}

/// Suspends the running thread until the deadline, or until it is woken.
fn wait(deadline: impl FnOnce(&mut Kernel) -> Option<Time>) {
    with_kernel(|kernel| {
        let deadline = deadline(kernel);
        kernel.wait_until(deadline);
    });
    suspend();
}

/// Makes a change that ends the running thread or the whole run.
pub fn last_call(change: impl FnOnce(&mut Kernel)) -> ! {
    with_kernel(change);
    suspend();
    unreachable!("a thread that has ended gets no turn")
}

pub fn exit(exit: Exit) -> ! {
    last_call(|kernel| kernel.end_process(kernel.scheduler.running_process(), exit))
}

fn unsupported(what: &str) -> ! {
    last_call(|kernel| kernel.fail(format!("{what} is not simulated; add it to sim/os/src/calls")))
}
