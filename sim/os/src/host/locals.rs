//! Thread-local storage for the simulated threads.
//!
//! Only the C library can lay out that storage. So it creates a thread that sleeps forever, and a
//! coroutine uses the storage of that thread: the register FS points to it during the coroutine's
//! turns. On x86-64, FS is the `pthread_t` of a thread, and the thread-local values of the program
//! lie right below it.

use std::mem::MaybeUninit;
use std::ptr;

use super::real::{host_call, real_pthread_create};

/// Stack of a sleeping thread, including the storage.
const SLEEPER_STACK_BYTES: usize = 128 << 10;
/// Bit in `AT_HWCAP2`: programs may use the instruction `wrfsbase`.
const HWCAP2_FSGSBASE: u64 = 2;
const ARCH_SET_FS: usize = 0x1002;

/// The storage of one thread.
pub struct Locals(libc::pthread_t);

pub struct LocalsPool {
    own: Locals,
    free: Vec<Locals>,
    /// The thread-local values of the program in a new thread.
    initial: Vec<u8>,
    has_wrfsbase: bool,
}

impl Locals {
    /// Creates a thread of the host that uses no thread-local value of the program.
    fn create() -> Self {
        extern "C" fn sleep_forever(_: *mut libc::c_void) -> *mut libc::c_void {
            loop {
                // SAFETY: `pause` has no arguments.
                unsafe { host_call(libc::SYS_pause, [0; 6]) };
            }
        }
        let (mut thread, mut attributes) = (0, MaybeUninit::uninit());
        // SAFETY: the attributes are initialized before they are used.
        let error = unsafe {
            libc::pthread_attr_init(attributes.as_mut_ptr());
            libc::pthread_attr_setstacksize(attributes.as_mut_ptr(), SLEEPER_STACK_BYTES);
            real_pthread_create(
                &raw mut thread,
                attributes.as_ptr(),
                sleep_forever,
                ptr::null_mut(),
            )
        };
        assert_eq!(error, 0, "the host creates a thread");
        Self(thread)
    }

    /// Returns the thread-local values of the program, which take this many bytes.
    fn values(&mut self, bytes: usize) -> &mut [u8] {
        let start = ptr::with_exposed_provenance_mut(self.0 as usize - bytes);
        // SAFETY: the owner of the storage never ends, and never uses these values.
        unsafe { std::slice::from_raw_parts_mut(start, bytes) }
    }
}

/// Returns the size of the thread-local values of the program, from its ELF header.
fn values_bytes() -> usize {
    // SAFETY: the kernel gives each program the address and the number of its headers.
    let headers: &[libc::Elf64_Phdr] = unsafe {
        let first = ptr::with_exposed_provenance(libc::getauxval(libc::AT_PHDR) as usize);
        std::slice::from_raw_parts(first, libc::getauxval(libc::AT_PHNUM) as usize)
    };
    let header = headers.iter().find(|header| header.p_type == libc::PT_TLS);
    header.map_or(0, |header| header.p_memsz.next_multiple_of(header.p_align) as usize)
}

impl LocalsPool {
    pub fn new() -> Self {
        // SAFETY: neither function has a precondition.
        let (own, features) = unsafe { (libc::pthread_self(), libc::getauxval(libc::AT_HWCAP2)) };
        let mut first = Locals::create();
        let initial = first.values(values_bytes()).to_vec();
        let has_wrfsbase = features & HWCAP2_FSGSBASE != 0;
        Self { own: Locals(own), free: vec![first], initial, has_wrfsbase }
    }

    pub fn take(&mut self) -> Locals {
        self.free.pop().unwrap_or_else(Locals::create)
    }

    /// Takes back the storage of a thread that has ended. No destructor of its values runs.
    pub fn put_back(&mut self, mut locals: Locals) {
        locals.values(self.initial.len()).copy_from_slice(&self.initial);
        self.free.push(locals);
    }

    /// Runs `work` with another storage.
    ///
    /// # Safety
    /// The code of `work` that is inlined here must use no thread-local value: the compiler may
    /// have computed its address before.
    pub unsafe fn with<T>(&self, locals: &Locals, work: impl FnOnce() -> T) -> T {
        // SAFETY: the caller has promised it.
        unsafe {
            self.switch_to(locals);
            let result = work();
            self.switch_to(&self.own);
            result
        }
    }

    unsafe fn switch_to(&self, locals: &Locals) {
        // SAFETY: the storage is that of a thread that lives.
        unsafe {
            if self.has_wrfsbase {
                std::arch::asm!("wrfsbase {}", in(reg) locals.0, options(nostack, preserves_flags));
            } else {
                host_call(libc::SYS_arch_prctl, [ARCH_SET_FS, locals.0 as usize, 0, 0, 0, 0]);
            }
        }
    }
}
