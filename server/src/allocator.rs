//! Returns free memory to the kernel. The allocator does that only during later allocations, and an
//! idle member makes none. What one thread has allocated and another has freed is returned only by
//! the first, so each thread that allocates much has to call this.

use crate::limits;

/// Linux 6.18 and newer accept this flag. The crate libc lacks it.
const PR_THP_DISABLE_EXCEPT_ADVISED: libc::c_ulong = 1 << 1;

/// Disables transparent huge pages. With a kernel that has the flag, the log's buffer can still request one.
/// Measured: the p99 latency of a put halves, and freed memory is returned to the kernel.
#[expect(unsafe_code, reason = "rustix cannot pass the flag")]
pub fn limit_huge_pages() {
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

/// Returns the memory that was freed at least a second ago.
#[expect(unsafe_code, reason = "a function of the allocator that has no safe name")]
pub fn release_free_memory() {
    // SAFETY: it may be called by any thread at any time, whichever allocator the program has.
    unsafe { libmimalloc_sys::mi_collect(false) };
}

/// A task for each runtime.
pub async fn keep_releasing_free_memory() {
    loop {
        tokio::time::sleep(limits::MEMORY_RELEASE_INTERVAL).await;
        release_free_memory();
    }
}
