//! Counters, histograms, and the statistics of snapshot transfers, which consist of them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Snapshot transfers in one direction, to or from one member: their number and duration.
pub struct Transfers {
    pub successes: Counter,
    pub failures: Counter,
    pub running: Counter,
    pub durations: Histogram,
}

/// A transfer that is in progress. It counts as failed unless `succeeded` is called.
pub struct Transfer {
    transfers: &'static Transfers,
    began: Instant,
    has_succeeded: bool,
}

impl Transfers {
    pub const fn new() -> Transfers {
        Transfers {
            successes: Counter::new(),
            failures: Counter::new(),
            running: Counter::new(),
            durations: Histogram::new(Buckets::TRANSFER),
        }
    }

    pub fn begin(&'static self) -> Transfer {
        self.running.add(1);
        Transfer { transfers: self, began: Instant::now(), has_succeeded: false }
    }

    pub fn is_used(&self) -> bool {
        self.successes.get() + self.failures.get() + self.running.get() > 0
    }
}

impl Transfer {
    pub fn succeeded(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.transfers.running.subtract(1);
        match self.has_succeeded {
            true => {
                self.transfers.successes.add(1);
                self.transfers.durations.record(self.began.elapsed());
            }
            false => self.transfers.failures.add(1),
        }
    }
}

/// A counter for many threads. Also used for gauges that never go below 0.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub const fn new() -> Counter {
        Counter(AtomicU64::new(0))
    }

    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub fn subtract(&self, count: u64) {
        self.0.fetch_sub(count, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Upper bounds of the buckets of a histogram.
#[derive(Clone, Copy, Debug)]
pub struct Buckets {
    pub bucket_count: usize,
    bounds: BucketBounds,
    /// Number of values in one printed unit: 1e9 for nanoseconds, which are printed as seconds.
    pub per_unit: f64,
}

/// In the unit of the values: nanoseconds for durations.
#[derive(Clone, Copy, Debug)]
enum BucketBounds {
    /// Each bound is twice the one before, starting with this one. The bucket of a value follows
    /// from its highest bit.
    Doubling(u64),
    Listed(&'static [u64]),
}

const MS: u64 = 1_000_000;
/// Default buckets of Prometheus' client libraries.
const CALL_BOUNDS: &[u64] = &[
    5 * MS,
    10 * MS,
    25 * MS,
    50 * MS,
    100 * MS,
    250 * MS,
    500 * MS,
    1000 * MS,
    2500 * MS,
    5000 * MS,
    10_000 * MS,
];

impl Buckets {
    const fn seconds(first_us: u64, buckets: usize) -> Buckets {
        Buckets {
            bounds: BucketBounds::Doubling(first_us * 1000),
            bucket_count: buckets,
            per_unit: 1e9,
        }
    }

    // The same buckets as in etcd.
    pub const APPLY: Buckets = Buckets::seconds(100, 20);
    pub const DISK: Buckets = Buckets::seconds(1000, 14);
    pub const SNAPSHOT: Buckets = Buckets::seconds(10_000, 17);
    pub const DEFRAGMENTATION: Buckets = Buckets::seconds(100_000, 13);
    pub const HASH: Buckets = Buckets::seconds(10_000, 15);
    pub const ROUND_TRIP: Buckets = Buckets::seconds(100, 16);
    pub const TRANSFER: Buckets = Buckets::seconds(100_000, 10);
    pub const LEASE: Buckets =
        Buckets { bounds: BucketBounds::Doubling(1), bucket_count: 24, per_unit: 1.0 };
    pub const CALL: Buckets = Buckets {
        bounds: BucketBounds::Listed(CALL_BOUNDS),
        bucket_count: CALL_BOUNDS.len(),
        per_unit: 1e9,
    };

    /// Returns the bound of a bucket in the printed unit.
    pub fn bound(&self, bucket: usize) -> f64 {
        let bound = match self.bounds {
            BucketBounds::Doubling(first) => first << bucket,
            BucketBounds::Listed(bounds) => bounds[bucket],
        };
        bound as f64 / self.per_unit
    }

    fn bucket_of(&self, value: u64) -> usize {
        let bucket = match self.bounds {
            BucketBounds::Doubling(first) => {
                (u64::BITS - (value.saturating_sub(1) / first).leading_zeros()) as usize
            }
            BucketBounds::Listed(bounds) => bounds.partition_point(|bound| *bound < value),
        };
        bucket.min(self.bucket_count)
    }
}

const BUCKETS_MAX: usize = 24;

/// Number of values in each bucket, and their sum.
pub struct Histogram {
    pub bucket_bounds: Buckets,
    /// Not cumulative. The element after the last bound counts the values above it.
    counts: [AtomicU64; BUCKETS_MAX + 1],
    sum: AtomicU64,
}

impl Histogram {
    pub const fn new(bucket_bounds: Buckets) -> Histogram {
        assert!(bucket_bounds.bucket_count <= BUCKETS_MAX);
        Histogram {
            bucket_bounds,
            counts: [const { AtomicU64::new(0) }; BUCKETS_MAX + 1],
            sum: AtomicU64::new(0),
        }
    }

    pub fn record(&self, time: Duration) {
        self.add(time.as_nanos() as u64);
    }

    pub fn add(&self, value: u64) {
        self.counts[self.bucket_bounds.bucket_of(value)].fetch_add(1, Relaxed);
        self.sum.fetch_add(value, Relaxed);
    }

    /// True if a value was ever added.
    pub fn is_used(&self) -> bool {
        self.counts.iter().any(|count| count.load(Relaxed) > 0)
    }

    /// Returns the counts of the buckets and of the values above them, and the sum in the printed unit.
    pub fn read(&self) -> (Vec<u64>, f64) {
        let counts =
            self.counts[..=self.bucket_bounds.bucket_count].iter().map(|count| count.load(Relaxed));
        (counts.collect(), self.sum.load(Relaxed) as f64 / self.bucket_bounds.per_unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upper_bounds_of_buckets_are_inclusive() {
        let histogram = Histogram::new(Buckets::LEASE);
        for value in [0, 1, 2, 3, 4, 5, 8, 9, 1 << 23, (1 << 23) + 1, u64::MAX / 2] {
            histogram.add(value);
        }
        let (counts, _) = histogram.read();
        assert_eq!(counts[..5], [2, 1, 2, 2, 1]);
        assert_eq!(counts[23..], [1, 2]);
        assert_eq!(Buckets::APPLY.bound(19), 52.4288);
        assert_eq!(Buckets::DISK.bound(13), 8.192);
        assert_eq!(
            [0, 5, 6, 10_000, 10_001].map(|ms| Buckets::CALL.bucket_of(ms * MS)),
            [0, 0, 1, 10, 11]
        );
    }
}
