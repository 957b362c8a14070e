//! Event loop: waits for sockets and timers, and starts the calls of the groups.

use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use super::group::Group;
use super::{GroupSpec, GroupStats, Pace};
use crate::endpoint::Endpoint;
use crate::h2::Connection;

/// Epoll data of the timer. Connections have their numbers, from 0.
const TIMER: u64 = u64::MAX;
/// Time without any response after which the run fails, because the server has lost the calls.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum duration of one wait, so that [`RESPONSE_TIMEOUT`] is checked in time.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Number of failed calls at which a run is aborted, if fewer have succeeded.
const FAILURES_MAX: u64 = 1000;

/// Condition after which a run starts no more calls.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit<'a> {
    Time(Duration),
    /// Number of calls of each group.
    Calls(u64),
    /// Another thread sets this flag.
    Flag(&'a AtomicBool),
}

pub(crate) struct Engine {
    server: Endpoint,
    poll: OwnedFd,
    timer: OwnedFd,
    events: Vec<epoll::Event>,
    connections: Vec<Connection>,
    /// Group of each connection, and true if epoll also waits until its socket accepts writes.
    connection_states: Vec<(usize, bool)>,
    groups: Vec<Group>,
    dirty: Vec<usize>,
    last_received_at: Instant,
}

impl Engine {
    pub(crate) fn new(server: &Endpoint) -> Result<Self> {
        let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?;
        epoll::add(&poll, &timer, EventData::new_u64(TIMER), EventFlags::IN)?;
        Ok(Self {
            server: server.clone(),
            poll,
            timer,
            events: Vec::with_capacity(256),
            connections: Vec::new(),
            connection_states: Vec::new(),
            groups: Vec::new(),
            dirty: Vec::new(),
            last_received_at: Instant::now(),
        })
    }

    /// Opens a group's connections. Returns the number of the group, which is its index in the
    /// result of `run`.
    pub(crate) fn add(&mut self, spec: GroupSpec) -> Result<usize> {
        ensure!(spec.clients > 0 && spec.connections > 0, "a group needs clients and connections");
        let first = self.connections.len();
        for index in first..first + spec.connections as usize {
            let connection = Connection::open(&self.server)?;
            let data = EventData::new_u64(index as u64);
            epoll::add(&self.poll, connection.socket(), data, EventFlags::IN)?;
            self.connections.push(connection);
            self.connection_states.push((self.groups.len(), false));
            self.dirty.push(index);
        }
        // At a low rate, some connections get no call. Servers close those that have sent no preface.
        self.flush()?;
        self.groups.push(Group::new(spec, first));
        Ok(self.groups.len() - 1)
    }

    /// Changes the pace of a group for the next runs.
    pub(crate) fn set_pace(&mut self, group: usize, pace: Pace) {
        self.groups[group].pace = pace;
    }

    /// Opens the streams of every group with the pace `Once`. Returns when the server has confirmed
    /// them.
    pub(crate) fn open_streams(&mut self) -> Result<()> {
        let now = Instant::now();
        self.last_received_at = now;
        for group in self.groups.iter_mut().filter(|group| group.pace == Pace::Once) {
            group.begin(now, u64::MAX);
            group.issue(now, &mut self.connections, &mut self.dirty);
        }
        self.flush()?;
        let opening =
            |group: &Group| group.pace == Pace::Once && group.stats.opened < group.in_flight as u64;
        while self.groups.iter().any(opening) {
            self.poll_events(None)?;
        }
        Ok(())
    }

    /// Runs every group until `limit`, then waits for the calls in flight. Returns the
    /// statistics of each group.
    pub(crate) fn run(&mut self, limit: Limit<'_>) -> Result<Vec<GroupStats>> {
        let start = Instant::now();
        let (deadline, calls_max) = match limit {
            Limit::Time(time) => (Some(start + time), u64::MAX),
            Limit::Calls(calls) => (None, calls),
            Limit::Flag(_) => (None, u64::MAX),
        };
        self.last_received_at = start;
        for group in &mut self.groups {
            group.begin(start, calls_max);
            group.issue(start, &mut self.connections, &mut self.dirty);
        }
        self.flush()?;
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            let has_no_calls_left =
                |group: &Group| group.pace == Pace::Once || group.calls_left == 0;
            let is_stopped = matches!(limit, Limit::Flag(flag) if flag.load(Ordering::Relaxed));
            if is_stopped || self.groups.iter().all(has_no_calls_left) {
                break;
            }
            self.poll_events(deadline)?;
            for group in &mut self.groups {
                group.send_periodic(self.last_received_at, &mut self.connections, &mut self.dirty);
            }
            self.flush()?;
        }
        let end = Instant::now();
        self.groups.iter_mut().for_each(|group| group.finish(end));
        while self.groups.iter().any(Group::is_busy) {
            self.poll_events(None)?;
        }
        Ok(self.take_stats(start))
    }

    /// Waits until `stats` and the later results of `group` have `operations` operations together,
    /// and adds the later results to `stats`.
    pub(crate) fn wait_for_operations(
        &mut self,
        group: usize,
        operations: u64,
        stats: &mut GroupStats,
    ) -> Result<()> {
        let start = Instant::now();
        self.last_received_at = start;
        while stats.operations + self.groups[group].stats.operations < operations {
            self.poll_events(None)?;
        }
        stats.merge(&self.groups[group].stats);
        stats.elapsed += start.elapsed();
        self.groups[group].stats = GroupStats::new();
        Ok(())
    }

    fn take_stats(&mut self, start: Instant) -> Vec<GroupStats> {
        let take = |group: &mut Group| {
            let mut stats = std::mem::replace(&mut group.stats, GroupStats::new());
            stats.elapsed = match group.pace {
                Pace::Once => start.elapsed(),
                Pace::Closed | Pace::Rate(_) => group.last_answered_at - start,
            };
            stats
        };
        self.groups.iter_mut().map(take).collect()
    }

    /// Waits for events and handles them.
    fn poll_events(&mut self, deadline: Option<Instant>) -> Result<()> {
        self.wait(deadline)?;
        let events = std::mem::take(&mut self.events);
        for event in &events {
            let data = event.data.u64();
            if data == TIMER {
                // Reading only resets the timer. The clock decides which calls are due.
                let _ = rustix::io::read(&self.timer, &mut [0; 8]);
                let now = Instant::now();
                for group in &mut self.groups {
                    group.issue(now, &mut self.connections, &mut self.dirty);
                }
            } else {
                let index = usize::try_from(data).expect("we numbered it");
                let group = &mut self.groups[self.connection_states[index].0];
                self.connections[index].receive(group)?;
                self.last_received_at = Instant::now();
                group.issue(self.last_received_at, &mut self.connections, &mut self.dirty);
                self.dirty.push(index);
            }
            self.flush()?;
        }
        self.events = events;
        self.check()
    }

    /// Waits for events and fills `events`, which stays empty if the deadline passes.
    fn wait(&mut self, deadline: Option<Instant>) -> Result<()> {
        let now = Instant::now();
        // A timer is used because the timeout of epoll has a resolution of milliseconds. If all
        // clients are busy, the next response starts the next call, not the clock.
        if let Some(next) = self.groups.iter().filter_map(Group::next_start).min() {
            let after = Itimerspec {
                it_interval: Timespec::default(),
                // Zero would stop the timer, and the call may have become due just now.
                it_value: Timespec::try_from((next - now).max(Duration::from_nanos(1)))?,
            };
            rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &after)?;
        }
        let timeout = deadline.map_or(WAIT_MAX, |deadline| WAIT_MAX.min(deadline - now));
        let timeout = Timespec::try_from(timeout)?;
        self.events.clear();
        let spare = rustix::buffer::spare_capacity(&mut self.events);
        match epoll::wait(&self.poll, spare, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn flush(&mut self) -> Result<()> {
        while let Some(index) = self.dirty.pop() {
            let drained = self.connections[index].flush()?;
            let (_, blocked) = &mut self.connection_states[index];
            if *blocked == drained {
                *blocked = !drained;
                let flags = if drained { EventFlags::IN } else { EventFlags::IN | EventFlags::OUT };
                let data = EventData::new_u64(index as u64);
                epoll::modify(&self.poll, self.connections[index].socket(), data, flags)?;
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<()> {
        if self.last_received_at.elapsed() > RESPONSE_TIMEOUT {
            bail!("the server has not answered for {} s", RESPONSE_TIMEOUT.as_secs());
        }
        if self.groups.iter().any(|group| group.pace == Pace::Once && group.stats.failed > 0) {
            bail!("the server ended a stream that should stay open");
        }
        let failing = |group: &&Group| {
            group.stats.failed >= FAILURES_MAX && group.stats.failed > group.stats.operations
        };
        if let Some(group) = self.groups.iter().find(failing) {
            let GroupStats { failed, operations, .. } = group.stats;
            bail!("{failed} calls failed, {operations} succeeded");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;

    use super::*;
    use crate::scenario::{Kind, Scenario};

    #[test]
    fn a_connection_sends_its_preface_before_its_first_call() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Endpoint { address: listener.local_addr().unwrap(), tls: None };
        let mut engine = Engine::new(&server).unwrap();
        engine.add(Scenario::new(Kind::Put).clients(1, 1).group()).unwrap();
        drop(engine);
        let mut received = Vec::new();
        listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
        assert!(received.starts_with(b"PRI * HTTP/2.0"));
    }
}
