//! Signals. After the first one, a command removes what it has begun to write. The second one ends
//! the process at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use crate::failure::{Exit, Failure};

/// Flag that the first signal sets.
#[derive(Clone, Debug)]
pub(crate) struct StopSignal(Arc<AtomicBool>);

impl StopSignal {
    pub(crate) fn register_handlers() -> Result<Self, Failure> {
        let received = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM].into_iter().chain((!is_ignored(SIGHUP)).then_some(SIGHUP)) {
            let exit_on_second = flag::register_conditional_default(signal, received.clone());
            exit_on_second.and_then(|_| flag::register(signal, received.clone())).map_err(
                |error| Failure::new(Exit::Error, format!("cannot handle signals: {error}")),
            )?;
        }
        Ok(Self(received))
    }

    pub(crate) fn is_received(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// # Errors
    /// If a signal was received.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self.is_received() {
            false => Ok(()),
            true => {
                let message = "stopped before the end; nothing is left in the directory";
                Err(Failure::new(Exit::Interrupted, message))
            }
        }
    }
}

/// True if the process was started with this signal ignored, as `nohup` does with SIGHUP.
fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}
