//! Calls that reach the host and its C library, also from a simulated process.

use std::ffi::CStr;

use libc::{c_int, c_long, c_void, pthread_attr_t, pthread_t};

/// The only `syscall` instruction that the filter permits for all calls.
#[unsafe(naked)]
pub unsafe extern "C" fn permitted_syscall() {
    std::arch::naked_asm!("syscall", "ret");
}

/// Makes a system call of the host. Returns its result, or the negated errno.
///
/// # Safety
/// The arguments must be valid for the call.
pub unsafe fn host_call(number: c_long, arguments: [usize; 6]) -> isize {
    let result;
    // SAFETY: these are the registers of the kernel's calling convention.
    unsafe {
        std::arch::asm!(
            "call {}", sym permitted_syscall,
            inlateout("rax") number as isize => result,
            in("rdi") arguments[0], in("rsi") arguments[1], in("rdx") arguments[2],
            in("r10") arguments[3], in("r8") arguments[4], in("r9") arguments[5],
            lateout("rcx") _, lateout("r11") _,
        );
    }
    result
}

/// Returns the C library's function of this name.
///
/// # Safety
/// `F` must be the type of a pointer to that function.
pub unsafe fn real<F>(name: &CStr) -> F {
    // SAFETY: the caller has promised it.
    unsafe { std::mem::transmute_copy(&libc::dlsym(libc::RTLD_NEXT, name.as_ptr())) }
}

pub(super) type Start = extern "C" fn(*mut c_void) -> *mut c_void;

/// # Safety
/// As for `pthread_create`.
pub unsafe fn real_pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    start: Start,
    argument: *mut c_void,
) -> c_int {
    type Create = extern "C" fn(*mut pthread_t, *const pthread_attr_t, Start, *mut c_void) -> c_int;
    // SAFETY: that is its type.
    unsafe { real::<Create>(c"pthread_create")(thread, attributes, start, argument) }
}
