//! Ends the process, with an exit code that tells a supervisor if a restart can help.
//!
//! | code | the process ended because | a restart |
//! |---|---|---|
//! | 0 | a signal stopped it | |
//! | 1 | something failed (a disk, a port in use), or its settings do not work | may help |
//! | 2 | its command line is wrong | does not help |
//! | 78 | this member cannot go on with its data directory | does not help |
//!
//! A process that was started through a link named `etcd` ends by the signal instead of with 0, as etcd does.
//!
//! 1 and 2 are etcd's. `server/kvd.service` does not restart the process after 2 or 78.

use std::path::PathBuf;
use std::sync::OnceLock;

use store::Fatal;
use store::boot::{self, StatePaths};
use store::datadir::{DataDirError, markers};
use tokio::sync::SetOnce;

use crate::atomic_file::replace_file;

/// The exit code when the operator has to act before this member can run again: `EX_CONFIG` of
/// `sysexits.h`, which systemd shows as `78/CONFIG`.
pub const EXIT_PERMANENT: u8 = 78;

/// Error at the start that a restart cannot fix.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PermanentFailure(pub String);

/// Error at the start of a member whose log lacks entries that it had.
#[derive(Debug, thiserror::Error)]
#[error("{what}. {remedy}")]
pub struct LostEntries {
    pub what: String,
    pub remedy: String,
}

/// The exit code for an error that ended the process.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    let is_permanent = error.chain().any(|cause| {
        let (fatal, data_dir) = (cause.downcast_ref(), cause.downcast_ref::<DataDirError>());
        cause.is::<PermanentFailure>()
            || cause.is::<LostEntries>()
            || matches!(fatal, Some(Fatal::Damaged { .. }))
            || data_dir.is_some_and(DataDirError::is_permanent)
    });
    if is_permanent { EXIT_PERMANENT } else { 1 }
}

/// Paths of the engine, for marking it so that the next start rebuilds it.
static STATE_PATHS: OnceLock<StatePaths> = OnceLock::new();

/// From here on, errors and panics of the engine mark it for a rebuild. The data directory must be locked.
pub fn rebuild_engine_after_failure(paths: StatePaths) {
    // A process has one data directory; a second call could only repeat the first.
    if STATE_PATHS.set(paths).is_ok() {
        let print_and_abort = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if panic.location().is_some_and(|location| location.file().contains(ENGINE)) {
                mark_engine_for_rebuild();
            }
            print_and_abort(panic);
        }));
    }
}

/// Part of the path of the engine's source files. At some kinds of damage the engine panics instead
/// of returning an error. The panic ends the process, and the next one would find the same damage.
const ENGINE: &str = "/sled-";

fn mark_engine_for_rebuild() {
    if let Some(paths) = STATE_PATHS.get()
        && let Err(error) = boot::mark_for_rebuild(paths)
    {
        tracing::error!("{error}");
    }
}

/// Logs the error and exits with 1. The supervisor starts a new process, which recovers from the
/// log, and rebuilds the engine if its data was inconsistent.
pub fn fatal(fatal: &Fatal) -> ! {
    if matches!(fatal, Fatal::Engine(_)) {
        mark_engine_for_rebuild();
        abort_process(&format!("{fatal}; the next start rebuilds the engine"))
    }
    abort_process(&fatal.to_string())
}

/// As [`fatal`], for errors outside of the store.
pub fn abort_process(why: &str) -> ! {
    // A member that was removed must not be restarted, whatever fails while it stops.
    exit(why, if REMOVED.initialized() { EXIT_PERMANENT } else { 1 })
}

/// Logs an error that a restart cannot fix, and exits with [`EXIT_PERMANENT`].
pub fn exit_permanently(why: &str) -> ! {
    exit(why, EXIT_PERMANENT)
}

/// The data directory, if the member has `--self-repair`.
static SELF_REPAIRING: OnceLock<PathBuf> = OnceLock::new();

/// From here on, [`exit_without_entries`] leaves the loss to the next start.
pub fn repair_after_loss(data_dir: PathBuf) {
    // A process has one data directory.
    let _ = SELF_REPAIRING.set(data_dir);
}

/// Ends a member whose disk has lost entries that it had acknowledged. With `--self-repair`, it records
/// `what`, and exits so that its supervisor restarts it. Otherwise it logs `explanation`, and stays down.
pub fn exit_without_entries(what: &str, explanation: &str) -> ! {
    let Some(data_dir) = SELF_REPAIRING.get() else {
        exit_permanently(&format!("{explanation}. {}", crate::remedy::SELF_REPAIR))
    };
    match replace_file(&markers::LOST_ENTRIES.path(data_dir), what, 0o600) {
        Ok(()) => abort_process(&format!("{what}; the next start replaces this member")),
        Err(error) => exit_permanently(&format!("{error:#}; {explanation}")),
    }
}

fn exit(why: &str, code: u8) -> ! {
    tracing::error!("{why}; stopping");
    std::process::exit(code.into())
}

/// First signal that stopped the process.
static SIGNAL: OnceLock<i32> = OnceLock::new();

pub fn on_signal(number: i32) {
    // Only the first signal is kept.
    let _ = SIGNAL.set(number);
}

/// Ends the process by the signal that stopped it, as etcd does. A shell shows this as 143 for
/// SIGTERM. The first process of a container cannot end that way, so the function returns there.
pub fn end_by_signal() {
    if let Some(signal) = SIGNAL.get().filter(|_| std::process::id() != 1) {
        // This fails only for signals that cannot be handled.
        let _ = signal_hook::low_level::emulate_default_handler(*signal);
    }
}

/// Set when this member was removed from the cluster.
static REMOVED: SetOnce<()> = SetOnce::const_new();

/// Stops the process as SIGTERM does, with open requests answered; then [`exit_if_removed`] ends
/// it.
pub fn stop_removed_member() {
    // Each of the other members may report it.
    let _ = REMOVED.set(());
}

/// Returns once [`stop_removed_member`] was called.
pub async fn wait_removed() {
    REMOVED.wait().await;
}

/// Ends the process as [`exit_permanently`] does if [`stop_removed_member`] was called.
pub fn exit_if_removed() {
    if REMOVED.initialized() {
        exit_permanently(&crate::remedy::removed());
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn permanent_failures_have_their_own_exit_code() {
        let path = PathBuf::from("/data");
        let code = |error: anyhow::Error| exit_code(&error);
        let (what, remedy) = (String::new(), String::new());
        let damaged = Fatal::Damaged { path: path.clone(), offset: 0, what, remedy };
        assert_eq!(code(damaged.into()), EXIT_PERMANENT);
        assert_eq!(code(PermanentFailure("no log".into()).into()), EXIT_PERMANENT);
        let newer = || DataDirError::NewerFormat { path: path.clone(), found: 2 };
        assert_eq!(code(newer().into()), EXIT_PERMANENT);
        let wrapped = Err::<(), _>(newer()).context("opening the data directory").unwrap_err();
        assert_eq!(code(wrapped), EXIT_PERMANENT);

        let busy = DataDirError::Locked { path: path.clone(), pid: None };
        assert_eq!(code(busy.into()), 1, "the other process may exit");
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        assert_eq!(code(Fatal::io("write", path, full).into()), 1);
        assert_eq!(code(anyhow::anyhow!("port in use")), 1);
    }
}
