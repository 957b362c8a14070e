//! Loads memory into the processor's cache before it is read.
//!
//! With many keys, most time of a put is spent waiting for memory, one place after another. The
//! processor loads many places at the same time if it knows them in advance.

/// Bytes that the processor loads together.
pub const LINE_BYTES: usize = 64;
/// The processor continues by itself where longer data is read in order.
const BYTES_MAX: usize = 2048;

/// Begins to load a value, and returns at once. Values that it points to are not loaded.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let before = start.addr() % LINE_BYTES;
    for offset in (0..before + size_of_val(value).min(BYTES_MAX)).step_by(LINE_BYTES) {
        prefetch_line(start.wrapping_sub(before).wrapping_add(offset));
    }
}

/// Begins to load the first line of the bytes.
#[inline]
pub fn prefetch_start(bytes: &[u8]) {
    prefetch_line(bytes.as_ptr());
}

#[inline]
#[expect(unsafe_code, reason = "stable Rust has no safe function for this instruction")]
fn prefetch_line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 has the instruction. It changes nothing, and accepts any address.
    unsafe {
        std::arch::x86_64::_mm_prefetch(address.cast(), std::arch::x86_64::_MM_HINT_T0);
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: every AArch64 has the instruction. It changes nothing, and accepts any address.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
}
