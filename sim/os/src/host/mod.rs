//! Runs the code of the simulated processes in one thread of the host.
//!
//! | a process needs | it gets | file |
//! |---|---|---|
//! | system calls | a seccomp filter turns each into a signal, whose handler simulates it | `trap` |
//! | speed, and calls that are no system calls | functions that replace those of the C library | `symbols` |
//! | threads | coroutines, each with its own thread-local storage | `thread`, `locals` |
//! | statics of its own | a copy of the program's writable data, which is put in place for its turns | `statics` |
//!
//! The simulation's own code runs with the statics of any process in place. So it uses none: no
//! `HashMap`, no `println!`.

mod arguments;
mod locals;
mod real;
mod statics;
mod symbols;
mod thread;
mod trap;

use std::cell::RefCell;
use std::time::Duration;

use crate::ids::{ProcessId, ThreadId};
use crate::kernel::{Exit, Kernel};
use statics::Statics;
use thread::Threads;

pub use arguments::{Argument, Plain};
pub use thread::{suspend, with_kernel};

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub seed: u64,
    /// Prints the output of all processes, and the events of the machines, to stdout.
    pub has_trace: bool,
    /// Limits the turns of threads. It ends a run in which a thread never waits.
    pub turns_max: u64,
}

#[derive(Clone, Debug)]
pub struct Report {
    /// Hash of the time and result of the calls on threads, files and sockets, and of all bytes that
    /// they wrote.
    pub hash: u64,
    pub simulated: Duration,
    pub turns: u64,
    /// Reason why the run could not continue.
    pub error: Option<String>,
}

/// Runs `test` as the first process, on a machine of its own, until it returns or a process calls
/// [`end_run`](crate::end_run).
///
/// # Errors
/// If the host does not permit a seccomp filter.
///
/// # Panics
/// If the program has other threads, or has made a run before.
pub fn run(options: Options, test: impl FnOnce() + Send + 'static) -> std::io::Result<Report> {
    let threads = std::fs::read_dir("/proc/self/task")?.count();
    assert_eq!(threads, 1, "the statics of other threads would be replaced");
    let mut kernel = Kernel::new(options.seed, options.has_trace);
    let machine = kernel.add_machine("test");
    kernel.spawn_process(machine, as_main(test));
    let kernel: &'static RefCell<Kernel> = Box::leak(Box::new(RefCell::new(kernel)));
    trap::install()?;
    // SAFETY: this is the only thread, and the simulation uses no statics.
    let mut statics = unsafe { Statics::new() }?;
    let mut threads = Threads::new(kernel);
    while let Some((thread, process)) = next_turn(kernel, options.turns_max) {
        statics.switch_to(process);
        threads.resume(thread);
    }
    drop(statics);
    let kernel = kernel.borrow();
    let test = &kernel.processes[0];
    let crashed = test.exit.filter(|exit| *exit != Exit::Code(0));
    let crashed = crashed.map(|exit| format!("the test {exit}: {}", test.output.trim()));
    Ok(Report {
        hash: kernel.hash,
        simulated: kernel.now,
        turns: kernel.scheduler.turns,
        error: kernel.error.clone().or(crashed),
    })
}

/// Prints the trace so far, and returns the next thread with its process.
fn next_turn(kernel: &RefCell<Kernel>, turns_max: u64) -> Option<(ThreadId, ProcessId)> {
    let mut kernel = kernel.borrow_mut();
    if let Some(trace) = kernel.trace.as_mut().filter(|trace| !trace.is_empty()) {
        trap::print(&std::mem::take(trace));
    }
    if kernel.scheduler.turns == turns_max {
        let name = kernel.machine().name.clone();
        kernel.fail(format!("threads ran {turns_max} times, the last one on {name}"));
    }
    kernel.next_thread().map(|thread| (thread, kernel.scheduler.running_process()))
}

/// Returns the code of a first thread, after which its process exits.
pub fn as_main(main: impl FnOnce() + 'static) -> Box<dyn FnOnce()> {
    Box::new(|| {
        main();
        crate::calls::exit(Exit::Code(0))
    })
}

/// Returns the code of a thread that calls the handler of SIGTERM.
pub fn as_terminate_handler(address: usize) -> Box<dyn FnOnce()> {
    type Handler = extern "C" fn(i32, *mut libc::siginfo_t, *mut libc::c_void);
    Box::new(move || {
        // SAFETY: the process has given this address to `sigaction`. A handler that takes only the
        // number ignores the other registers. All fields of `siginfo_t` may be zero.
        let (handler, mut info) =
            unsafe { (std::mem::transmute::<usize, Handler>(address), std::mem::zeroed()) };
        handler(libc::SIGTERM, &raw mut info, std::ptr::null_mut());
    })
}
