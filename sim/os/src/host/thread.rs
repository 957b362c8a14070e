//! Runs each simulated thread as a coroutine with its own thread-local storage.

use std::cell::{Cell, RefCell};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::locals::{Locals, LocalsPool};
use crate::ids::ThreadId;
use crate::kernel::Kernel;

/// As large as the stack of a main thread. Only the pages in use take memory.
const STACK_BYTES: usize = 8 << 20;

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
    locals: Locals,
}

pub struct Threads {
    kernel: &'static RefCell<Kernel>,
    /// By ID; `None` before the first turn and after the end.
    threads: Vec<Option<Thread>>,
    free_stacks: Vec<DefaultStack>,
    locals: LocalsPool,
}

impl Threads {
    pub fn new(kernel: &'static RefCell<Kernel>) -> Self {
        Self { kernel, threads: Vec::new(), free_stacks: Vec::new(), locals: LocalsPool::new() }
    }

    /// Runs one turn of a thread.
    pub fn resume(&mut self, id: ThreadId) {
        let start = self.kernel.borrow_mut().scheduler.threads[id].start.take();
        if let Some(start) = start {
            self.threads.resize_with(self.threads.len().max(id + 1), || None);
            self.threads[id] = Some(self.create(start));
        }
        let thread = self.threads[id].as_mut().expect("a thread that has ended gets no turn");
        // SAFETY: the switch to the coroutine uses no thread-local value.
        let result = unsafe { self.locals.with(&thread.locals, || thread.coroutine.resume(())) };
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
        Thread { coroutine, locals: self.locals.take() }
    }

    /// Frees the stack of a thread. As in a killed process, no destructor runs.
    fn free(&mut self, id: ThreadId) {
        if let Some(Thread { mut coroutine, locals }) =
            self.threads.get_mut(id).and_then(Option::take)
        {
            // SAFETY: only threads of the same process refer to the stack. If the thread has not
            // returned, all of them have ended with it.
            unsafe { coroutine.force_reset() };
            self.free_stacks.push(coroutine.into_stack());
            self.locals.put_back(locals);
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        (0..self.threads.len()).for_each(|id| self.free(id));
    }
}
