//! Returns free memory to the kernel. The allocator does that only during later allocations, and an
//! idle member makes none.
//!
//! What one thread has allocated and another has freed becomes free only when the first collects it,
//! so each runtime does that regularly. The maintenance thread returns the free memory of all threads,
//! except while checkpoints follow each other: new rows need the memory that a checkpoint has freed,
//! and each returned page would cost a page fault.

use std::ffi::c_long;
use std::time::Instant;

use libmimalloc_sys::{mi_collect, mi_option_set, mi_option_t};

use crate::limits;

/// mimalloc's option `purge_delay`, in milliseconds. The crate has no constant for it.
const PURGE_DELAY: mi_option_t = 15;

/// Sets the time after which the allocator returns free memory by itself.
///
/// # Safety
/// The process must have no other thread.
#[expect(unsafe_code, reason = "the options of the allocator have no lock")]
pub unsafe fn set_memory_release_delay() {
    let delay = limits::MEMORY_RELEASE_DELAY_MAX.as_millis() as c_long;
    // SAFETY: no other thread reads the option.
    unsafe { mi_option_set(PURGE_DELAY, delay) };
}

/// A task for each runtime.
pub async fn keep_collecting_free_memory() {
    loop {
        tokio::time::sleep(limits::MEMORY_COLLECT_INTERVAL).await;
        collect(false);
    }
}

/// Decides when the maintenance thread returns free memory.
pub struct MemoryRelease {
    last: Instant,
}

impl MemoryRelease {
    pub fn new() -> Self {
        Self { last: Instant::now() }
    }

    /// Collects the memory of this thread, and returns all free memory if that is due.
    pub fn run(&mut self, last_checkpoint: Instant) {
        let is_due = self.last.max(last_checkpoint).elapsed() >= limits::MEMORY_RELEASE_INTERVAL;
        collect(is_due);
        if is_due {
            self.last = Instant::now();
        }
    }
}

#[expect(unsafe_code, reason = "a function of the allocator that has no safe name")]
fn collect(releases_all: bool) {
    // SAFETY: it may be called by any thread at any time, whichever allocator the program has.
    unsafe { mi_collect(releases_all) };
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another version of mimalloc may have other numbers. No other option has this default.
    #[test]
    #[expect(unsafe_code, reason = "the options of the allocator have no lock")]
    fn the_number_of_the_option_is_that_of_the_purge_delay() {
        // SAFETY: no test sets an option.
        assert_eq!(unsafe { libmimalloc_sys::mi_option_get(PURGE_DELAY) }, 1000);
    }
}
