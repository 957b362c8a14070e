//! Calls that start threads, wait for them, and sleep.

use std::time::Duration;

use libc::c_long;

use super::{Arguments, unsupported, wait};
use crate::host::{Argument, with_kernel};
use crate::ids::{CallResult, Errno, ThreadId, Time};
use crate::kernel::Kernel;

/// Time for which a thread gives up the processor. It lets time pass for a thread that spins.
const YIELD_TIME: Duration = Duration::from_micros(100);

pub fn call(number: c_long, [a, b, c, d, ..]: Arguments) -> Option<CallResult> {
    match number {
        libc::SYS_futex => return Some(futex(a, b.int(), c.int(), d)),
        libc::SYS_sched_yield => wait(|kernel| Some(kernel.now + YIELD_TIME)),
        libc::SYS_nanosleep => wait(|kernel| deadline(kernel, a, false)),
        libc::SYS_clock_nanosleep => {
            wait(|kernel| deadline(kernel, c, b.int() == libc::TIMER_ABSTIME));
        }
        _ => return None,
    }
    Some(Ok(0))
}

pub fn spawn_thread(start: Box<dyn FnOnce()>) -> ThreadId {
    with_kernel(|kernel| kernel.spawn_thread(kernel.scheduler.running_process(), start))
}

pub fn join_thread(id: ThreadId) {
    while !with_kernel(|kernel| kernel.scheduler.threads[id].is_ended) {
        wait(|kernel| {
            kernel.scheduler.threads[id].joined_by = Some(kernel.scheduler.running);
            None
        });
    }
}

/// Converts a `timespec`, which is a duration or a time of the monotonic clock.
fn deadline(kernel: &mut Kernel, timeout: Argument, is_absolute: bool) -> Option<Time> {
    let timeout = timeout.read::<libc::timespec>()?;
    let timeout = Duration::new(timeout.tv_sec.cast_unsigned(), timeout.tv_nsec as u32);
    let now = kernel.now;
    let clock = &kernel.machine().clock;
    let passed = if is_absolute { clock.monotonic(now) } else { Duration::ZERO };
    Some(clock.after(now, timeout.saturating_sub(passed)))
}

fn futex(word: Argument, operation: i32, value: i32, timeout: Argument) -> CallResult {
    match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAIT => futex_wait(word, value, timeout, false),
        libc::FUTEX_WAIT_BITSET => futex_wait(word, value, timeout, true),
        libc::FUTEX_WAKE => with_kernel(|kernel| {
            let waiters = &mut kernel.process().futex_waiters;
            let waiting = waiters.extract_if(.., |(address, _)| *address == word.size());
            let woken: Vec<_> = waiting.take(value as usize).collect();
            woken.iter().for_each(|(_, thread)| kernel.wake(*thread));
            Ok(woken.len())
        }),
        other => unsupported(&format!("futex operation {other}")),
    }
}

fn futex_wait(word: Argument, expected: i32, timeout: Argument, is_absolute: bool) -> CallResult {
    if word.read() != Some(expected) {
        return Err(Errno(libc::EAGAIN));
    }
    let waiter = (word.size(), with_kernel(|kernel| kernel.scheduler.running));
    wait(|kernel| {
        kernel.process().futex_waiters.push(waiter);
        deadline(kernel, timeout, is_absolute)
    });
    with_kernel(|kernel| {
        let waiters = &mut kernel.process().futex_waiters;
        match waiters.extract_if(.., |other| *other == waiter).next() {
            Some(_) => Err(Errno(libc::ETIMEDOUT)),
            None => Ok(0),
        }
    })
}
