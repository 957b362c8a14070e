//! Counters and latencies of a group of clients.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// Longest latency that the histogram can record. Longer ones are recorded as this one.
pub(crate) const LATENCY_NS_MAX: u64 = 120_000_000_000;

/// Counters and latencies of one group in one run.
pub(crate) struct GroupStats {
    /// Calls that were answered, or events that watchers received.
    pub(crate) operations: u64,
    /// Calls that failed, or whose response was shorter than a correct one.
    pub(crate) failed: u64,
    /// Calls of a fixed rate that were due but not sent when the run ended. The histogram has their
    /// waiting time until then.
    pub(crate) unsent: u64,
    /// Streams that the server confirmed.
    pub(crate) opened: u64,
    /// Progress notifications that watchers received.
    pub(crate) notifications: u64,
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

impl GroupStats {
    pub(crate) fn new() -> Self {
        let latency = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3)
            .expect("the bounds and the precision are valid");
        Self {
            operations: 0,
            failed: 0,
            unsent: 0,
            opened: 0,
            notifications: 0,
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
    pub(crate) fn merge(&mut self, other: &Self) {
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
