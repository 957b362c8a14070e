//! Group of clients with the same workload and pace, and its results in one run.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::h2::{Call, CallResult, Connection, Sink};
use crate::workload::Workload;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pace {
    Closed,
    /// Calls per second of all clients together.
    Rate(f64),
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
    pub(super) budget: u64,
    /// Time at which the next call is due, for a fixed rate, or the next periodic message.
    pub(super) due: Instant,
    pub(super) last_answered_at: Instant,
    pub(super) tally: Tally,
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
            budget: 0,
            due: now,
            last_answered_at: now,
            tally: Tally::new(),
            message: Vec::new(),
        }
    }

    /// Starts a run in which this group may make `budget` calls.
    pub(super) fn begin(&mut self, now: Instant, budget: u64) {
        self.tally = Tally::new();
        self.budget = budget;
        self.due = now;
        self.last_answered_at = now;
    }

    /// True if there are calls in flight that end without further calls. Open streams do not count.
    pub(super) fn is_busy(&self) -> bool {
        self.pace != Pace::Once && self.in_flight > 0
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
        while self.budget > 0 && (interval.is_none() || self.due <= now) {
            let Some(client) = self.idle.pop() else { return };
            let started = if interval.is_some() { self.due } else { now };
            self.due += interval.unwrap_or_default();
            self.budget -= 1;
            self.in_flight += 1;
            self.message.clear();
            let request = self.workload.request(client, &mut self.message);
            let place = self.first_connection + client as usize % self.connections;
            connections[place].call(&Call {
                client,
                started,
                method: request.method,
                message: &self.message,
                collects: request.collects,
                reply_bytes_min: request.reply_bytes_min,
            });
            if dirty.last() != Some(&place) {
                dirty.push(place);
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
            let places = self.first_connection..self.first_connection + self.connections;
            for connection in &mut connections[places.clone()] {
                connection.send_to_streams(message);
            }
            dirty.extend(places);
        }
    }

    /// Ends a run at `end`. Calls that were due before and found no idle client are recorded with
    /// their waiting time so far.
    pub(super) fn finish(&mut self, end: Instant) {
        if let Pace::Rate(rate) = self.pace {
            while self.budget > 0 && self.due < end {
                self.tally.record(end - self.due);
                self.tally.unsent += 1;
                self.due += Duration::from_secs_f64(1.0 / rate);
            }
        }
        self.budget = 0;
    }
}

impl Sink for Group {
    fn message(&mut self, client: u32, message: &[u8]) {
        self.workload.reply(client, message, &mut self.tally);
    }

    fn end(&mut self, end: CallResult) {
        self.in_flight -= 1;
        self.idle.push(end.client);
        self.tally.bytes += end.bytes;
        self.last_answered_at = Instant::now();
        if end.bytes >= end.bytes_min.max(1) {
            self.tally.operations += 1;
            self.tally.record(self.last_answered_at - end.started);
        } else {
            self.tally.failed += 1;
        }
    }
}

/// Longest latency that the histogram can record. Longer ones are recorded as this one.
const LATENCY_NS_MAX: u64 = 120_000_000_000;

pub(crate) struct Tally {
    /// Calls that were answered, or events that watchers received.
    pub(crate) operations: u64,
    /// Calls that failed, or whose response was shorter than a correct one.
    pub(crate) failed: u64,
    /// Calls of a fixed rate that were due but not sent when the run ended. The histogram has their
    /// waiting time until then.
    pub(crate) unsent: u64,
    /// Streams that the server confirmed.
    pub(crate) opened: u64,
    /// Bytes of response messages.
    pub(crate) bytes: u64,
    pub(crate) elapsed: Duration,
    latency: Histogram<u64>,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Latencies {
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    pub(crate) max: f64,
}

impl Tally {
    pub(crate) fn new() -> Self {
        let latency = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3)
            .expect("the bounds and the precision are valid");
        Self {
            operations: 0,
            failed: 0,
            unsent: 0,
            opened: 0,
            bytes: 0,
            elapsed: Duration::ZERO,
            latency,
        }
    }

    pub(crate) fn record(&mut self, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latency.saturating_record(nanos.max(1));
    }

    /// Adds the results of a later part of the same run, without its duration.
    pub(crate) fn absorb(&mut self, other: &Self) {
        self.operations += other.operations;
        self.failed += other.failed;
        self.unsent += other.unsent;
        self.bytes += other.bytes;
        self.latency.add(&other.latency).expect("both histograms have the same bounds");
    }

    pub(crate) fn per_second(&self) -> f64 {
        let seconds = self.elapsed.as_secs_f64();
        if seconds > 0.0 { self.operations as f64 / seconds } else { 0.0 }
    }

    pub(crate) fn latencies(&self) -> Latencies {
        let at = |percentile| self.latency.value_at_percentile(percentile) as f64 / 1e3;
        Latencies {
            p50: at(50.0),
            p90: at(90.0),
            p99: at(99.0),
            p999: at(99.9),
            max: self.latency.max() as f64 / 1e3,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        assert_eq!(group.tally.unsent, 100);
        let latencies = group.tally.latencies();
        assert!((latencies.max - 100_000.0).abs() < 1000.0, "{latencies:?}");
        assert!((latencies.p50 - 50_000.0).abs() < 2000.0, "{latencies:?}");
    }

    #[test]
    fn percentiles_are_within_a_thousandth() {
        let mut tally = Tally::new();
        (1..=10_000).for_each(|micros| tally.record(Duration::from_micros(micros)));
        let near = |value: f64, wanted: f64| (value / wanted - 1.0).abs() < 0.001;
        let latencies = tally.latencies();
        assert!(near(latencies.p50, 5_000.0), "{latencies:?}");
        assert!(near(latencies.p99, 9_900.0), "{latencies:?}");
        assert!(near(latencies.p999, 9_990.0), "{latencies:?}");
        assert!(near(latencies.max, 10_000.0), "{latencies:?}");
    }

    #[test]
    fn extreme_latencies_are_clamped() {
        let mut tally = Tally::new();
        tally.record(Duration::ZERO);
        tally.record(Duration::from_secs(1_000_000));
        assert!(tally.latencies().max >= LATENCY_NS_MAX as f64 / 1e3);
    }

    #[test]
    fn the_rate_is_zero_without_elapsed_time() {
        let mut tally = Tally::new();
        tally.operations = 500;
        assert_eq!(tally.per_second(), 0.0);
        tally.elapsed = Duration::from_millis(250);
        assert_eq!(tally.per_second(), 2000.0);
    }
}
