//! epoll and eventfd. All registrations are edge-triggered, as those of tokio are.

use std::collections::BTreeMap;

use super::Kernel;
use crate::ids::ThreadId;
use crate::network::SocketId;

/// An object that can become ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Socket(SocketId),
    EventCounter(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Registration {
    pub epoll: usize,
    pub descriptor: usize,
    /// Value that `epoll_wait` returns with the events.
    pub token: u64,
}

#[derive(Default)]
pub struct Epoll {
    /// Sources that have changed since the last wait.
    changed: Vec<(Source, Registration)>,
    pub waiting: Option<ThreadId>,
}

#[derive(Default)]
pub struct Polls {
    pub epolls: Vec<Epoll>,
    pub event_counters: Vec<u64>,
    registrations: BTreeMap<Source, Vec<Registration>>,
}

impl Polls {
    pub fn unregister(&mut self, source: Source, should_remove: impl Fn(&Registration) -> bool) {
        let Some(registrations) = self.registrations.get_mut(&source) else { return };
        for removed in registrations.extract_if(.., |registration| should_remove(registration)) {
            self.epolls[removed.epoll].changed.retain(|change| *change != (source, removed));
        }
        if registrations.is_empty() {
            self.registrations.remove(&source);
        }
    }
}

impl Kernel {
    pub fn register(&mut self, source: Source, epoll: usize, descriptor: usize, token: u64) {
        let registration = Registration { epoll, descriptor, token };
        self.polls.registrations.entry(source).or_default().push(registration);
        if self.readiness(source) != 0 {
            self.notify(source);
        }
    }

    /// Reports a change of a source to each epoll that watches it.
    pub fn notify(&mut self, source: Source) {
        for index in 0..self.polls.registrations.get(&source).map_or(0, Vec::len) {
            let registration = self.polls.registrations[&source][index];
            let epoll = &mut self.polls.epolls[registration.epoll];
            if !epoll.changed.contains(&(source, registration)) {
                epoll.changed.push((source, registration));
            }
            epoll.waiting.take().into_iter().for_each(|thread| self.wake(thread));
        }
    }

    /// Fills `events` with the sources that have changed and are ready. Returns their number.
    pub fn take_events(&mut self, epoll: usize, events: &mut [libc::epoll_event]) -> usize {
        let mut count = 0;
        while count < events.len() && !self.polls.epolls[epoll].changed.is_empty() {
            let (source, registration) = self.polls.epolls[epoll].changed.remove(0);
            let ready = self.readiness(source).cast_unsigned();
            events[count] = libc::epoll_event { events: ready, u64: registration.token };
            count += usize::from(ready != 0);
        }
        count
    }

    fn readiness(&self, source: Source) -> i32 {
        match source {
            Source::Socket(id) => self.network.readiness(id),
            Source::EventCounter(id) if self.polls.event_counters[id] > 0 => libc::EPOLLIN,
            Source::EventCounter(_) => 0,
        }
    }
}
