//! Catches system calls: a seccomp filter raises SIGSYS in place of each, and the handler simulates
//! it. This covers calls from inside the C library and from crates that bypass it.

use std::io;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, c_long, sock_filter};

use super::arguments::Argument;
use super::real::{host_call, permitted_syscall};
use super::thread::is_simulated;

/// Calls that the host always makes: for memory, for the return from the handler, and for the start
/// of the threads that own thread-local storage.
const HOST_CALLS: [c_long; 12] = [
    libc::SYS_rt_sigreturn,
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
    libc::SYS_clone,
    libc::SYS_clone3,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rseq,
    libc::SYS_set_robust_list,
];
/// Offsets in `seccomp_data`: the number of the call, and the lower half of the return address.
const NUMBER_OFFSET: u32 = 0;
const ADDRESS_OFFSET: u32 = 8;
/// Length of the instruction `syscall`.
const SYSCALL_BYTES: usize = 2;

/// Simulates a call of a simulated process, and passes any other to the host.
///
/// # Safety
/// The arguments must be valid for the call.
pub unsafe fn system_call(number: c_long, arguments: [usize; 6]) -> isize {
    // SAFETY: the caller has promised it.
    unsafe {
        if !is_simulated() {
            return host_call(number, arguments);
        }
        match crate::calls::simulate(number, arguments.map(|value| Argument::new(value))) {
            Ok(result) => result.cast_signed(),
            Err(errno) => -(errno.0 as isize),
        }
    }
}

/// Writes to the stdout of the host. The rest of the text is dropped after an error.
pub fn print(text: &str) {
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        let arguments = [1, rest.as_ptr().addr(), rest.len(), 0, 0, 0];
        // SAFETY: the address and the length are those of a slice.
        let written = unsafe { host_call(libc::SYS_write, arguments) };
        rest = rest.get(written.cast_unsigned()..).unwrap_or_default();
    }
}

/// The thread may be suspended in the handler. The signal's frame is on the thread's own stack.
extern "C" fn handle(_: i32, _: *mut libc::siginfo_t, context: *mut libc::ucontext_t) {
    use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RSI};
    // SAFETY: the kernel passes the registers of the interrupted call.
    unsafe {
        let registers = &mut (*context).uc_mcontext.gregs;
        let arguments = [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9];
        let arguments = arguments.map(|register| registers[register as usize] as usize);
        registers[REG_RAX as usize] = system_call(registers[REG_RAX as usize], arguments) as i64;
    }
}

fn filter() -> Vec<sock_filter> {
    let instruction = |code: u32, k, jf| sock_filter { code: code as u16, jt: 0, jf, k };
    let load = |offset| instruction(BPF_LD | BPF_W | BPF_ABS, offset, 0);
    let skip_unless = |value, skipped| instruction(BPF_JMP | BPF_JEQ | BPF_K, value, skipped);
    let [allow, trap] = [libc::SECCOMP_RET_ALLOW, libc::SECCOMP_RET_TRAP]
        .map(|action| instruction(BPF_RET | BPF_K, action, 0));
    let permitted = (permitted_syscall as *const ()).addr() + SYSCALL_BYTES;
    let mut filter = vec![
        load(ADDRESS_OFFSET),
        skip_unless(permitted as u32, 3),
        load(ADDRESS_OFFSET + 4),
        skip_unless((permitted >> 32) as u32, 1),
        allow,
        load(NUMBER_OFFSET),
    ];
    filter.extend(HOST_CALLS.iter().flat_map(|number| [skip_unless(*number as u32, 1), allow]));
    filter.push(trap);
    filter
}

/// Sets the handler of a signal. The signal stays unblocked while the handler runs, because other
/// threads may run while one is suspended in it.
///
/// # Safety
/// The handler must be a function with the signature for `SA_SIGINFO`.
pub unsafe fn set_handler(signal: i32, handler: *const ()) -> io::Result<()> {
    // SAFETY: the caller has promised it, and all fields of the action may be zero.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler.expose_provenance();
        action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER;
        libc::sigaction(signal, &raw const action, std::ptr::null_mut())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Installs the handler and the filter. They stay until the program ends.
pub fn install() -> io::Result<()> {
    let mut filter = filter();
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the handler has the right signature, and the filter outlives the calls.
    let has_failed = unsafe {
        // With more arenas, `malloc` makes system calls for each thread while it holds a lock.
        libc::mallopt(libc::M_ARENA_MAX, 1);
        // A run is short, so memory that it frees is kept for it.
        libc::mallopt(libc::M_TRIM_THRESHOLD, i32::MAX);
        libc::mallopt(libc::M_MMAP_THRESHOLD, 32 << 20);
        set_handler(libc::SIGSYS, handle as *const ())?;
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize) != 0
            || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) != 0
    };
    if has_failed { Err(io::Error::last_os_error()) } else { Ok(()) }
}
