//! The lock of the state, and a copy of the few numbers that every request needs from it. With the
//! copy, the threads that serve clients do not wait for the thread that applies commands.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{LockResult, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::state::State;
use super::tables::alarm_table::Alarms;

/// Times that a writer yields its processor for threads that wait for the lock.
const YIELDS_MAX: usize = 200;

pub(crate) struct StateLock {
    state: RwLock<State>,
    /// Threads that wait for the lock.
    waiting: AtomicUsize,
    /// Held by a writer while it waits, with `has_next_writer` set. New readers wait for it. Otherwise a
    /// thread that reads in steps has the lock again before the writer is awake.
    next_writer: Mutex<()>,
    has_next_writer: AtomicBool,
    used_bytes: AtomicU64,
    backlog_bytes: AtomicUsize,
    no_space: AtomicBool,
    corrupt: AtomicBool,
}

/// Updates the copy before it releases the lock.
pub(crate) struct StateWriteGuard<'a> {
    state: RwLockWriteGuard<'a, State>,
    lock: &'a StateLock,
}

impl StateLock {
    pub(crate) fn new(state: State) -> Self {
        let (waiting, used_bytes, backlog_bytes, no_space, corrupt) = Default::default();
        let (state, next_writer, has_next_writer) =
            (RwLock::new(state), Mutex::new(()), false.into());
        let lock = Self {
            state,
            waiting,
            next_writer,
            has_next_writer,
            used_bytes,
            backlog_bytes,
            no_space,
            corrupt,
        };
        drop(lock.write());
        lock
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        if !self.has_next_writer.load(Relaxed)
            && let Ok(state) = self.state.try_read()
        {
            return state;
        }
        self.wait_for(|| {
            drop(self.next_writer.lock());
            self.state.read()
        })
    }

    pub(crate) fn write(&self) -> StateWriteGuard<'_> {
        let state = self.state.try_write().unwrap_or_else(|_| self.wait_to_write());
        StateWriteGuard { state, lock: self }
    }

    fn wait_to_write(&self) -> RwLockWriteGuard<'_, State> {
        self.wait_for(|| {
            let _next_writer = self.next_writer.lock();
            self.has_next_writer.store(true, Relaxed);
            let state = self.state.write();
            self.has_next_writer.store(false, Relaxed);
            state
        })
    }

    fn wait_for<G>(&self, lock: impl FnOnce() -> LockResult<G>) -> G {
        self.waiting.fetch_add(1, Relaxed);
        let guard = lock();
        self.waiting.fetch_sub(1, Relaxed);
        guard.expect("no code panics while it holds this lock")
    }

    /// To be called without the lock, between the steps of long work. Otherwise the writer has the
    /// lock again before the threads that wait for it are awake.
    pub(crate) fn yield_to_waiting(&self) {
        for _ in (0..YIELDS_MAX).take_while(|_| self.waiting.load(Relaxed) > 0) {
            std::thread::yield_now();
        }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Acquire)
    }

    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes.load(Acquire)
    }

    pub(crate) fn alarms(&self) -> Alarms {
        Alarms { no_space: self.no_space.load(Acquire), corrupt: self.corrupt.load(Acquire) }
    }
}

impl Drop for StateWriteGuard<'_> {
    fn drop(&mut self) {
        let Self { state, lock } = self;
        let used_bytes = state.live_bytes + state.history_bytes + state.leases.used_bytes();
        lock.used_bytes.store(used_bytes, Release);
        lock.backlog_bytes.store(state.backlog_bytes(), Release);
        lock.no_space.store(state.alarms.no_space, Release);
        lock.corrupt.store(state.alarms.corrupt, Release);
    }
}

impl Deref for StateWriteGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateWriteGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Meta;

    #[test]
    fn a_waiting_writer_comes_before_the_next_step_of_a_reader() {
        let lock = StateLock::new(State::new(Meta::default()));
        for revision in 10..110 {
            std::thread::scope(|scope| {
                let step = lock.read();
                scope.spawn(|| lock.write().revision = revision);
                while !lock.has_next_writer.load(Relaxed) {
                    std::thread::yield_now();
                }
                drop(step);
                assert_eq!(lock.read().revision, revision);
            });
        }
    }
}
