//! Settings of the allocator, and the return of free memory to the kernel.
//!
//! What one thread has allocated and another has freed becomes free only when the first collects it. An
//! idle member makes no allocations, so each runtime has a task for that. Returning free memory takes up
//! to 50 ms after a large response, so the maintenance thread does it before the allocator would, on any
//! thread.

use std::time::{Duration, Instant};

use libmimalloc_sys::{mi_collect, mi_option_set_default, mi_option_t};

/// Interval at which each runtime collects the memory that other threads have freed.
const MEMORY_COLLECTION_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which the maintenance thread returns free memory to the kernel, and the time after which
/// any thread does so, because that one waits for the disk.
const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(1);
const ALLOCATOR_RELEASE_DELAY: Duration = Duration::from_secs(5);

/// mimalloc's option `purge_delay`, for which its crate has no constant.
const PURGE_DELAY: mi_option_t = 15;
/// Linux 6.18 and newer accept this flag. The crate libc lacks it.
const PR_THP_DISABLE_EXCEPT_ADVISED: libc::c_ulong = 1 << 1;

/// To be called before other threads exist.
#[expect(unsafe_code, reason = "a function of the allocator that has no safe name")]
pub fn configure_allocator() {
    let delay_ms = ALLOCATOR_RELEASE_DELAY.as_millis() as libc::c_long;
    // SAFETY: the option exists, and takes any number.
    unsafe { mi_option_set_default(PURGE_DELAY, delay_ms) };
    disable_huge_pages();
}

/// Measured: the p99 latency of a put halves, and freed memory is returned to the kernel. With a kernel
/// that has the flag, the log's buffer can still request a huge page.
#[expect(unsafe_code, reason = "rustix cannot pass the flag")]
fn disable_huge_pages() {
    let (on, none): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this operation takes only integers.
    let disable = |flags: libc::c_ulong| unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, on, flags, none, none)
    };
    if disable(PR_THP_DISABLE_EXCEPT_ADVISED) != 0 {
        // kvd also runs without this setting.
        disable(none);
    }
}

/// Collects what other threads have freed. With `releases`, also returns all free memory to the kernel.
#[expect(unsafe_code, reason = "a function of the allocator that has no safe name")]
fn collect(releases: bool) {
    // SAFETY: it may be called by any thread at any time, whichever allocator the program has.
    unsafe { mi_collect(releases) };
}

/// Returns all free memory to the kernel, unless the last time was too recent.
pub fn release_free_memory(last_release: &mut Instant) {
    if last_release.elapsed() >= MEMORY_RELEASE_INTERVAL {
        collect(true);
        *last_release = Instant::now();
    }
}

/// A task for each runtime.
pub async fn keep_collecting_free_memory() {
    loop {
        crate::ticks::wait(MEMORY_COLLECTION_INTERVAL).await;
        collect(false);
    }
}
