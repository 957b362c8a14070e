//! Keeps libraries from starting other programs, while our own code still can.
//!
//! The engine runs `sync` whenever it opens its files. That waits for every disk of the machine, which takes
//! minutes while a node pulls images, and forever if an NFS server is down. The engine's own files are synced
//! without it, and it carries on if the program is not found.

use std::ffi::{OsStr, OsString};
use std::process::Command;
use std::sync::OnceLock;

/// The search path of a process that has no `PATH`.
const DEFAULT_PATH: &str = "/usr/bin:/bin";

static ORIGINAL_PATH: OnceLock<OsString> = OnceLock::new();

/// Replaces `PATH` with one in which no program is found.
///
/// # Safety
/// No other thread may exist yet, because it could be reading the environment.
#[expect(unsafe_code, reason = "the engine finds programs through this variable only")]
pub unsafe fn hide_path() {
    ORIGINAL_PATH.get_or_init(|| std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into()));
    // SAFETY: the caller guarantees that this is the only thread.
    unsafe { std::env::set_var("PATH", "/dev/null") };
}

/// Returns a command that is looked up in the original `PATH`, and inherits it.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.envs(ORIGINAL_PATH.get().map(|path| ("PATH", path)));
    command
}
