//! Sizes and statistics of the log: bytes written, bytes kept, space left, and flushes.

use std::time::Duration;

/// Space that the log can use without allocating more on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingSpace {
    /// Bytes of records that still fit into the current segment. Queued records are not subtracted.
    pub bytes_left_in_segment: u64,
    /// True if the next segment exists. At least its size can be written even if the disk is full.
    pub spare_ready: bool,
    /// Error of the last attempt to make the next segment. `Wal::retry_spare` and each purge
    /// try again.
    pub spare_failure: Option<String>,
}

/// Upper bounds of the flush latency buckets in microseconds: fine steps below a millisecond, then
/// those of etcd (1 ms doubling to 8.192 s). One more bucket counts slower flushes.
pub const FLUSH_BUCKETS_US: [u64; 19] = [
    62, 125, 250, 500, 750, 1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000,
    512_000, 1_024_000, 2_048_000, 4_096_000, 8_192_000,
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Writes of a group, or of a part of it.
    pub writes: u64,
    /// `fdatasync` calls of the writer.
    pub flushes: u64,
    /// Groups made durable. Each takes one write and one flush, unless it is very large or
    /// continues in the next segment.
    pub groups: u64,
    /// Bytes written to disk, framing included.
    pub bytes: u64,
    /// Segments begun since the log was opened, and how many of those reused a file.
    pub segments: u64,
    pub segments_recycled: u64,
    pub flush_latency: Histogram,
}

/// Counts per bucket of [`FLUSH_BUCKETS_US`], not cumulative. The last one counts flushes slower
/// than all bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    pub counts: [u64; FLUSH_BUCKETS_US.len() + 1],
    pub sum: Duration,
}

impl Histogram {
    pub(super) fn record(&mut self, took: Duration) {
        let bucket =
            FLUSH_BUCKETS_US.partition_point(|bound| u128::from(*bound) < took.as_micros());
        self.counts[bucket] += 1;
        self.sum += took;
    }
}
