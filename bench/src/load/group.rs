//! Group of clients with the same workload and pace, and its results in one run.

use std::time::{Duration, Instant};

use crate::h2::{Call, CallResult, Connection, Sink};
use crate::stats::GroupStats;
use crate::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pace {
    /// Closed loop: each client sends its next call when it has a response.
    Closed,
    /// Calls per second of all clients together.
    Rate(f64),
    /// Each client opens one stream, which stays open.
    Once,
}

pub(crate) struct GroupSpec {
    pub(crate) workload: Box<dyn Workload>,
    pub(crate) clients: u32,
    pub(crate) connections: u32,
    pub(crate) pace: Pace,
}

pub(super) struct Group {
    workload: Box<dyn Workload>,
    pub(super) pace: Pace,
    /// Index of this group's first connection in the engine's list, and the number of its
    /// connections.
    first_connection: usize,
    connections: usize,
    idle: Vec<u32>,
    pub(super) in_flight: usize,
    /// Number of calls that the run may still start.
    pub(super) calls_left: u64,
    /// Time at which the next call is due, for a fixed rate, or the next periodic message.
    pub(super) due: Instant,
    pub(super) last_answered_at: Instant,
    pub(super) stats: GroupStats,
    /// Buffer for encoded requests, reused to avoid allocations.
    message: Vec<u8>,
}

impl Group {
    pub(super) fn new(spec: GroupSpec, first: usize) -> Self {
        let now = Instant::now();
        Self {
            workload: spec.workload,
            pace: spec.pace,
            first_connection: first,
            connections: spec.connections as usize,
            // Reversed, because clients are taken from the back: the first calls use all
            // connections in turn.
            idle: (0..spec.clients).rev().collect(),
            in_flight: 0,
            calls_left: 0,
            due: now,
            last_answered_at: now,
            stats: GroupStats::new(),
            message: Vec::new(),
        }
    }

    /// Starts a run in which this group may make `calls_max` calls.
    pub(super) fn begin(&mut self, now: Instant, calls_max: u64) {
        self.stats = GroupStats::new();
        self.calls_left = calls_max;
        self.due = now;
        self.last_answered_at = now;
    }

    /// True if there are calls in flight that end without further calls. Open streams do not count.
    pub(super) fn is_busy(&self) -> bool {
        self.pace != Pace::Once && self.in_flight > 0
    }

    /// Returns when the next call of a fixed rate can start. `None` if only a response can start one.
    pub(super) fn next_start(&self) -> Option<Instant> {
        let has_call = matches!(self.pace, Pace::Rate(_)) && self.calls_left > 0;
        (has_call && !self.idle.is_empty()).then_some(self.due)
    }

    /// Starts every call that is due and has an idle client. Adds the numbers of the connections
    /// with new output to `dirty`.
    pub(super) fn issue(
        &mut self,
        now: Instant,
        connections: &mut [Connection],
        dirty: &mut Vec<usize>,
    ) {
        let interval = match self.pace {
            Pace::Rate(rate) => Some(Duration::from_secs_f64(1.0 / rate)),
            Pace::Closed | Pace::Once => None,
        };
        while self.calls_left > 0 && (interval.is_none() || self.due <= now) {
            let Some(client) = self.idle.pop() else { return };
            let started = if interval.is_some() { self.due } else { now };
            self.due += interval.unwrap_or_default();
            self.calls_left -= 1;
            self.in_flight += 1;
            self.message.clear();
            let request = self.workload.request(client, &mut self.message);
            let index = self.first_connection + client as usize % self.connections;
            connections[index].call(&Call {
                client,
                started,
                method: request.method,
                message: &self.message,
                keeps_messages: request.keeps_messages,
                reply_bytes_min: request.reply_bytes_min,
            });
            if dirty.last() != Some(&index) {
                dirty.push(index);
            }
        }
    }

    /// Sends the workload's periodic message on all streams, if it has one that is due.
    pub(super) fn send_periodic(
        &mut self,
        now: Instant,
        connections: &mut [Connection],
        dirty: &mut Vec<usize>,
    ) {
        let Some((interval, message)) = self.workload.periodic_message() else { return };
        if self.due <= now {
            self.due = now + interval;
            let indexes = self.first_connection..self.first_connection + self.connections;
            for connection in &mut connections[indexes.clone()] {
                connection.send_to_streams(message);
            }
            dirty.extend(indexes);
        }
    }

    /// Ends a run at `end`. Calls that were due before and found no idle client are recorded with
    /// their waiting time so far.
    pub(super) fn finish(&mut self, end: Instant) {
        if let Pace::Rate(rate) = self.pace {
            while self.calls_left > 0 && self.due < end {
                self.stats.record(end - self.due);
                self.stats.unsent += 1;
                self.due += Duration::from_secs_f64(1.0 / rate);
            }
        }
        self.calls_left = 0;
    }
}

impl Sink for Group {
    fn message(&mut self, client: u32, message: &[u8]) {
        self.workload.reply(client, message, &mut self.stats);
    }

    fn end(&mut self, result: CallResult) {
        self.in_flight -= 1;
        self.idle.push(result.client);
        self.stats.bytes += result.bytes;
        self.last_answered_at = Instant::now();
        let latency = self.last_answered_at - result.started;
        let is_answered = result.bytes >= result.bytes_min.max(1);
        if is_answered || self.pace != Pace::Once && latency >= TIMED_OUT_MIN {
            self.stats.record(latency);
        }
        if is_answered {
            self.stats.operations += 1;
        } else {
            self.stats.failed += 1;
        }
    }
}

/// A call that fails after this time has waited, and counts among the latencies.
const TIMED_OUT_MIN: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::LATENCY_NS_MAX;
    use crate::workload::{KeySpace, Order, Put, Values};

    #[test]
    fn due_but_unsent_calls_count_towards_the_latency() {
        let keys = KeySpace::new("k", 1, Order::Sequential);
        let workload = Box::new(Put::new(keys, Values::new(1, true)));
        let pace = Pace::Rate(1000.0);
        let mut group = Group::new(GroupSpec { workload, clients: 1, connections: 1, pace }, 0);
        let start = Instant::now();
        group.begin(start, u64::MAX);
        // The only client is busy with a call that gets no response.
        group.idle.clear();
        group.issue(start + Duration::from_millis(50), &mut [], &mut Vec::new());
        group.finish(start + Duration::from_millis(100));
        assert_eq!(group.stats.unsent, 100);
        let latencies = group.stats.latencies();
        assert!((latencies.max - 100_000.0).abs() < 1000.0, "{latencies:?}");
        assert!((latencies.p50 - 50_000.0).abs() < 2000.0, "{latencies:?}");
    }

    #[test]
    fn percentiles_are_within_a_thousandth() {
        let mut stats = GroupStats::new();
        (1..=10_000).for_each(|micros| stats.record(Duration::from_micros(micros)));
        let near = |value: f64, expected: f64| (value / expected - 1.0).abs() < 0.001;
        let latencies = stats.latencies();
        assert!(near(latencies.p50, 5_000.0), "{latencies:?}");
        assert!(near(latencies.p99, 9_900.0), "{latencies:?}");
        assert!(near(latencies.p999, 9_990.0), "{latencies:?}");
        assert!(near(latencies.max, 10_000.0), "{latencies:?}");
    }

    #[test]
    fn extreme_latencies_are_clamped() {
        let mut stats = GroupStats::new();
        stats.record(Duration::ZERO);
        stats.record(Duration::from_secs(1_000_000));
        assert!(stats.latencies().max >= LATENCY_NS_MAX as f64 / 1e3);
    }

    #[test]
    fn the_rate_is_zero_without_elapsed_time() {
        let mut stats = GroupStats::new();
        stats.operations = 500;
        assert_eq!(stats.per_second(), 0.0);
        stats.elapsed = Duration::from_millis(250);
        assert_eq!(stats.per_second(), 2000.0);
    }
}
