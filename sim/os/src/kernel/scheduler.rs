//! Decides which thread runs next, and advances the time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};

use super::Kernel;
use crate::ids::{ProcessId, ThreadId, Time};
use crate::network::SocketId;

/// Usual time from the wake-up of a thread to its turn, in nanoseconds. It is much shorter than that
/// of a packet, so that turns of one process follow each other: a change of the process is slow.
const LATENCY_NANOS: std::ops::Range<u64> = 50..2_000;
/// The same when the processors are busy, which is so for one of [`BUSY_ONE_IN`] turns.
const BUSY_LATENCY_NANOS: std::ops::Range<u64> = 2_000..3_000_000;
const BUSY_ONE_IN: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A thread runs, unless it was given a newer turn.
    Turn { thread: ThreadId, number: u64 },
    /// The oldest segment of a socket arrives, or is lost.
    Transmit(SocketId),
}

pub struct Thread {
    pub process: ProcessId,
    /// The code of the thread, until its first turn.
    pub start: Option<Box<dyn FnOnce()>>,
    /// The thread that waits for the end of this one.
    pub joined_by: Option<ThreadId>,
    pub is_ended: bool,
    /// Source of `getrandom`. It is the thread's own, so that a call changes nothing else in the run.
    entropy: StdRng,
    /// Number of the turn that the thread waits for.
    turn: u64,
}

pub struct Scheduler {
    pub threads: Vec<Thread>,
    pub running: ThreadId,
    /// Threads whose stacks the host may free.
    pub ended: Vec<ThreadId>,
    pub turns: u64,
    /// Events by time, and then in the order in which they were scheduled.
    events: BinaryHeap<Reverse<(Time, u64, Event)>>,
    scheduled: u64,
    /// One of this many calls ends the turn although the thread could continue.
    preempted_one_in: u32,
}

impl Scheduler {
    pub fn new(random: &mut StdRng) -> Self {
        Self {
            threads: Vec::new(),
            running: 0,
            ended: Vec::new(),
            turns: 0,
            events: BinaryHeap::new(),
            scheduled: 0,
            preempted_one_in: [4, 16, 64][random.random_range(0..3)],
        }
    }

    pub fn running_process(&self) -> ProcessId {
        self.threads[self.running].process
    }

    pub fn schedule(&mut self, at: Time, event: Event) {
        self.scheduled += 1;
        self.events.push(Reverse((at, self.scheduled, event)));
    }

    /// Replaces the turn that a thread waits for. With `None` it waits until it is woken.
    pub fn set_turn(&mut self, thread: ThreadId, at: Option<Time>) {
        self.threads[thread].turn += 1;
        if let Some(at) = at {
            self.schedule(at, Event::Turn { thread, number: self.threads[thread].turn });
        }
    }
}

impl Kernel {
    pub fn spawn_thread(&mut self, process: ProcessId, start: Box<dyn FnOnce()>) -> ThreadId {
        let (start, entropy) = (Some(start), StdRng::from_rng(&mut self.random));
        let thread = Thread { process, start, joined_by: None, is_ended: false, entropy, turn: 0 };
        self.scheduler.threads.push(thread);
        let id = self.scheduler.threads.len() - 1;
        self.wake(id);
        id
    }

    pub fn fill_random(&mut self, bytes: &mut [u8]) {
        self.scheduler.threads[self.scheduler.running].entropy.fill_bytes(bytes);
    }

    pub fn end_thread(&mut self, id: ThreadId) {
        let thread = &mut self.scheduler.threads[id];
        if !std::mem::replace(&mut thread.is_ended, true) {
            let joined_by = thread.joined_by.take();
            self.scheduler.ended.push(id);
            joined_by.into_iter().for_each(|waiting| self.wake(waiting));
        }
    }

    /// Gives a thread a turn soon.
    pub fn wake(&mut self, thread: ThreadId) {
        let at = self.now + self.latency();
        self.scheduler.set_turn(thread, Some(at));
    }

    /// Sets the next turn of the running thread, which has to suspend itself then.
    pub fn wait_until(&mut self, deadline: Option<Time>) {
        let at = deadline.map(|deadline| deadline.max(self.now) + self.latency());
        self.scheduler.set_turn(self.scheduler.running, at);
    }

    /// Returns true at random. The running thread has to suspend itself then.
    pub fn preempts(&mut self) -> bool {
        let preempts = self.random.random_ratio(1, self.scheduler.preempted_one_in);
        if preempts {
            self.wake(self.scheduler.running);
        }
        preempts
    }

    fn latency(&mut self) -> Duration {
        let is_busy = self.random.random_ratio(1, BUSY_ONE_IN);
        let range = if is_busy { BUSY_LATENCY_NANOS } else { LATENCY_NANOS };
        Duration::from_nanos(self.random.random_range(range))
    }

    /// Handles events until a thread is due. Returns `None` when the run has ended.
    pub fn next_thread(&mut self) -> Option<ThreadId> {
        while !self.is_ended {
            let Some(Reverse((at, _, event))) = self.scheduler.events.pop() else {
                self.fail("all threads wait for each other".to_owned());
                break;
            };
            self.now = at;
            match event {
                Event::Transmit(socket) => self.transmit(socket),
                Event::Turn { thread, number } if self.takes_turn(thread, number) => {
                    self.scheduler.running = thread;
                    self.scheduler.turns += 1;
                    self.add_to_hash(at.as_nanos() as u64 ^ (thread as u64) << 48);
                    return Some(thread);
                }
                Event::Turn { .. } => {}
            }
        }
        None
    }

    /// The turn of a paused process is kept until the process continues.
    fn takes_turn(&mut self, id: ThreadId, number: u64) -> bool {
        let thread = &self.scheduler.threads[id];
        if thread.is_ended || thread.turn != number {
            return false;
        }
        let paused = &mut self.processes[thread.process].paused_threads;
        paused.iter_mut().for_each(|paused| paused.push(id));
        paused.is_none()
    }
}
