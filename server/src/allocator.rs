//! Returns free memory to the kernel. The allocator does that only during later allocations, and an
//! idle member makes none. What one thread has allocated and another has freed is returned only by
//! the first, so each thread that allocates much has to call this.

use crate::limits;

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
