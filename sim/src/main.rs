//! kvsim: runs whole clusters of kvd with faults in a deterministic simulation.

use std::process::ExitCode;

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
fn main() -> ExitCode {
    kvsim::main()
}

#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
#[expect(clippy::print_stderr, reason = "the only output")]
fn main() -> ExitCode {
    eprintln!("kvsim: it simulates the system calls of Linux on x86-64; run it on such a machine");
    ExitCode::from(2)
}
