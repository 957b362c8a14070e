//! Functions that the linker takes in place of those of the C library.
//!
//! Some of those make no system call that could be caught: clocks and random numbers may come from
//! the vDSO. Some change state of the C library, which all processes share: those for threads and
//! for the end of a process. The others are here because they are frequent, and a signal is slow.

use libc::{c_int, c_long, c_void, pthread_attr_t, pthread_t};

use super::real::{Start, real, real_pthread_create};
use super::thread::is_simulated;
use super::trap::system_call;
use crate::calls;
use crate::kernel::Exit;

/// Makes a system call, with the C library's convention for errors.
///
/// # Safety
/// The arguments must be valid for the call.
unsafe fn call(number: c_long, values: &[usize]) -> isize {
    let mut arguments = [0; 6];
    arguments[..values.len()].copy_from_slice(values);
    // SAFETY: the caller has promised it, and errno belongs to this thread.
    unsafe {
        match system_call(number, arguments) {
            error @ -4095..0 => {
                *libc::__errno_location() = -error as c_int;
                -1
            }
            result => result,
        }
    }
}

/// Defines functions that only make a system call. Integers and pointers are all passed in registers.
macro_rules! system_calls {
    ($($name:ident($($argument:ident),*) => $number:expr;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: usize),*) -> isize {
            // SAFETY: the function has the contract of the call.
            unsafe { call($number, &[$($argument),*]) }
        }
    )*};
}

system_calls! {
    clock_gettime(clock, time) => libc::SYS_clock_gettime;
    getrandom(buffer, length, flags) => libc::SYS_getrandom;
    epoll_wait(epoll, events, count, timeout) => libc::SYS_epoll_wait;
    read(descriptor, buffer, length) => libc::SYS_read;
    write(descriptor, buffer, length) => libc::SYS_write;
    writev(descriptor, buffers, count) => libc::SYS_writev;
    recv(socket, buffer, length, flags) => libc::SYS_recvfrom;
    send(socket, buffer, length, flags) => libc::SYS_sendto;
    pread64(file, buffer, length, offset) => libc::SYS_pread64;
    pwrite64(file, buffer, length, offset) => libc::SYS_pwrite64;
    fdatasync(file) => libc::SYS_fdatasync;
    fsync(file) => libc::SYS_fsync;
    close(descriptor) => libc::SYS_close;
    statx(directory, path, flags, mask, result) => libc::SYS_statx;
    lseek64(file, distance, origin) => libc::SYS_lseek;
    ftruncate64(file, length) => libc::SYS_ftruncate;
    epoll_ctl(epoll, operation, descriptor, event) => libc::SYS_epoll_ctl;
    sched_yield() => libc::SYS_sched_yield;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: usize, flags: usize, mode: usize) -> isize {
    // SAFETY: the function has the contract of the call.
    unsafe { call(libc::SYS_openat, &[libc::AT_FDCWD as usize, path, flags, mode]) }
}

/// Rust calls `futex` through this. Arguments that the caller has not passed are never used.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> isize {
    // SAFETY: the function has the contract of the call.
    unsafe { call(number, &[a, b, c, d, e, f]) }
}

/// The `pthread_t` of a simulated thread is its ID, which is never 0: that is the test's thread.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    start: Start,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: the caller passes valid pointers.
    unsafe {
        if !is_simulated() {
            return real_pthread_create(thread, attributes, start, argument);
        }
        *thread = calls::spawn_thread(Box::new(move || _ = start(argument))) as pthread_t;
    }
    0
}

/// Rust never asks for the result of a thread.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(thread: pthread_t, result: usize) -> c_int {
    if is_simulated() {
        calls::join_thread(thread as usize);
        return 0;
    }
    // SAFETY: that is its type.
    unsafe { real::<extern "C" fn(pthread_t, usize) -> c_int>(c"pthread_join")(thread, result) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_detach(thread: pthread_t) -> c_int {
    if is_simulated() {
        return 0;
    }
    // SAFETY: that is its type.
    unsafe { real::<extern "C" fn(pthread_t) -> c_int>(c"pthread_detach")(thread) }
}

/// A simulated machine has no other programs.
#[unsafe(no_mangle)]
unsafe extern "C" fn posix_spawnp(
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_int {
    type Spawn = extern "C" fn(usize, usize, usize, usize, usize, usize) -> c_int;
    if is_simulated() {
        return libc::ENOENT;
    }
    // SAFETY: its six arguments are pointers.
    unsafe { real::<Spawn>(c"posix_spawnp")(a, b, c, d, e, f) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn exit(code: c_int) -> ! {
    if is_simulated() {
        calls::exit(Exit::Code(code));
    }
    // SAFETY: that is its type.
    unsafe { real::<extern "C" fn(c_int) -> !>(c"exit")(code) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn abort() -> ! {
    if is_simulated() {
        calls::exit(Exit::Aborted);
    }
    // SAFETY: that is its type.
    unsafe { real::<extern "C" fn() -> !>(c"abort")() }
}
