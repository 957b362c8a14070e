//! Runs each simulated thread as a coroutine with its own thread-local storage.
//!
//! Only the C library can lay out that storage. So for each coroutine it creates a thread that
//! sleeps forever, and the coroutine uses the storage of that thread: the register FS points to it
//! during the coroutine's turns.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::symbols::real_pthread_create;
use super::trap::host_call;
use crate::kernel::{Kernel, ThreadId};

/// As large as the stack of a main thread. Only the pages in use take memory.
const STACK_BYTES: usize = 8 << 20;
/// Stack of a sleeping thread, including the storage.
const SLEEPER_STACK_BYTES: usize = 128 << 10;
/// Bit in `AT_HWCAP2`: programs may use the instruction `wrfsbase`.
const HWCAP2_FSGSBASE: u64 = 2;
const ARCH_SET_FS: usize = 0x1002;

#[derive(Clone, Copy)]
struct Context {
    kernel: &'static RefCell<Kernel>,
    yielder: *const Yielder<(), ()>,
}

thread_local! {
    /// Set in simulated threads only.
    static CONTEXT: Cell<Option<Context>> = const { Cell::new(None) };
}

/// True in the code of a simulated process. False in that of the host and of the simulated kernel.
pub fn is_simulated() -> bool {
    CONTEXT.get().is_some_and(|context| context.kernel.try_borrow_mut().is_ok())
}

fn context() -> Context {
    CONTEXT.get().expect("only a simulated process calls this")
}

pub fn with_kernel<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    work(&mut context().kernel.borrow_mut())
}

/// Ends the turn of the running thread. Returns in its next turn.
pub fn suspend() {
    // SAFETY: the yielder is on the stack of this coroutine, below all of its calls.
    unsafe { &*context().yielder }.suspend(());
}

struct Thread {
    coroutine: Coroutine<(), (), ()>,
    /// Value of FS. On x86-64 it is also the `pthread_t` of the thread that owns the storage.
    storage: libc::pthread_t,
}

pub struct Threads {
    kernel: &'static RefCell<Kernel>,
    /// By ID; `None` before the first turn and after the end.
    threads: Vec<Option<Thread>>,
    free_stacks: Vec<DefaultStack>,
    own_storage: libc::pthread_t,
    has_wrfsbase: bool,
}

impl Threads {
    pub fn new(kernel: &'static RefCell<Kernel>) -> Self {
        // SAFETY: neither function has a precondition.
        let (own_storage, features) =
            unsafe { (libc::pthread_self(), libc::getauxval(libc::AT_HWCAP2)) };
        let has_wrfsbase = features & HWCAP2_FSGSBASE != 0;
        Self { kernel, threads: Vec::new(), free_stacks: Vec::new(), own_storage, has_wrfsbase }
    }

    /// Runs one turn of a thread.
    pub fn resume(&mut self, id: ThreadId) {
        let start = self.kernel.borrow_mut().scheduler.threads[id].start.take();
        if let Some(start) = start {
            self.threads.resize_with(self.threads.len().max(id + 1), || None);
            self.threads[id] = Some(self.create(start));
        }
        let thread = self.threads[id].as_mut().expect("a thread that has ended gets no turn");
        // SAFETY: the storage lives forever, and no other code uses it. Between the two changes,
        // this function uses no thread-local value.
        let result = unsafe {
            set_storage(thread.storage, self.has_wrfsbase);
            let result = thread.coroutine.resume(());
            set_storage(self.own_storage, self.has_wrfsbase);
            result
        };
        let mut kernel = self.kernel.borrow_mut();
        if result == CoroutineResult::Return(()) {
            kernel.end_thread(id);
        }
        for ended in kernel.scheduler.ended.drain(..) {
            self.free(ended);
        }
    }

    fn create(&mut self, start: Box<dyn FnOnce()>) -> Thread {
        let new_stack = || DefaultStack::new(STACK_BYTES).expect("the host has memory for a stack");
        let (stack, kernel) = (self.free_stacks.pop().unwrap_or_else(new_stack), self.kernel);
        let coroutine = Coroutine::with_stack(stack, move |yielder, ()| {
            CONTEXT.set(Some(Context { kernel, yielder }));
            start();
        });
        Thread { coroutine, storage: create_storage() }
    }

    /// Frees the stack of a thread. As in a killed process, no destructor runs.
    fn free(&mut self, id: ThreadId) {
        if let Some(Thread { mut coroutine, .. }) = self.threads.get_mut(id).and_then(Option::take)
        {
            // SAFETY: only threads of the same process refer to the stack. If the thread has not
            // returned, all of them have ended with it.
            unsafe { coroutine.force_reset() };
            self.free_stacks.push(coroutine.into_stack());
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        (0..self.threads.len()).for_each(|id| self.free(id));
    }
}

/// Creates a thread of the host that runs no code of the program, and returns its storage.
fn create_storage() -> libc::pthread_t {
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
        libc::pthread_attr_setguardsize(attributes.as_mut_ptr(), 0);
        real_pthread_create(
            &raw mut thread,
            attributes.as_ptr(),
            sleep_forever,
            std::ptr::null_mut(),
        )
    };
    assert_eq!(error, 0, "the host creates a thread");
    thread
}

/// # Safety
/// `storage` must be that of a thread that lives, and that uses it in no other way.
unsafe fn set_storage(storage: libc::pthread_t, has_wrfsbase: bool) {
    // SAFETY: the caller has promised it.
    unsafe {
        if has_wrfsbase {
            std::arch::asm!("wrfsbase {}", in(reg) storage, options(nostack, preserves_flags));
        } else {
            host_call(libc::SYS_arch_prctl, [ARCH_SET_FS, storage as usize, 0, 0, 0, 0]);
        }
    }
}
