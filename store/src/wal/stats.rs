//! Sizes and statistics of the log: bytes written, bytes kept, space left, and flushes.

use std::time::Duration;

use super::log::Wal;
use super::sector::capacity;

/// Space that the log can use without allocating more on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingSpace {
    /// Bytes of records that still fit into the current segment. Queued records are not subtracted.
    pub bytes_left_in_segment: u64,
    /// True if the next segment exists. At least its size can be written even if the disk is full.
    pub spare_ready: bool,
    /// Error of the last attempt to make the next segment. [`Wal::retry_spare`] and each purge
    /// try again.
    pub spare_failure: Option<String>,
}

impl Wal {
    /// Bytes of records since the log was opened.
    pub fn bytes_written(&self) -> u64 {
        self.lock().record_bytes
    }

    /// Approximate bytes of records in the segments that are kept. Closed segments count with their
    /// full size.
    pub fn retained_bytes(&self) -> u64 {
        let state = self.lock();
        let closed = state.segments.len().saturating_sub(1);
        state.segments.range(..closed).map(|segment| segment.bytes).sum::<u64>()
            + u64::from(state.position)
    }

    /// Returns the last indexed entry that is at least `bytes` of the log before the entry at
    /// `index`, unused ends of segments included; 0 if less is kept.
    pub fn entry_before(&self, index: u64, bytes: u64) -> u64 {
        let segment_bytes = self.segment_bytes();
        self.lock().points.before(index, bytes, segment_bytes).unwrap_or(0)
    }

    /// Returns the approximate bytes of the log after the entry at `index`, or of the whole log if
    /// that entry is not kept. The result is up to 64 KiB too high and includes unused ends of
    /// segments.
    pub fn bytes_after(&self, index: u64) -> u64 {
        let segment_bytes = self.segment_bytes();
        let state = self.lock();
        let end = state.segments.back().map_or(0, |last| {
            u64::from(last.sequence()) * segment_bytes + u64::from(state.position)
        });
        state.points.position_of(index, segment_bytes).map_or(0, |start| end.saturating_sub(start))
    }

    /// Bytes queued and not yet taken by the writer thread.
    pub fn queued_bytes(&self) -> usize {
        self.lock().queued_bytes
    }

    pub fn stats(&self) -> WalStats {
        self.lock().stats.clone()
    }

    pub fn remaining_space(&self) -> RemainingSpace {
        let pool = &self.inner.shared.pool;
        let (spare_ready, spare_failure) = (pool.ready(), pool.failure());
        let state = self.lock();
        let bytes = state.segments.back().map_or(0, |segment| capacity(segment.bytes));
        let left = u64::from(bytes.saturating_sub(state.position));
        RemainingSpace { bytes_left_in_segment: left, spare_ready, spare_failure }
    }

    pub fn segment_bytes(&self) -> u64 {
        self.inner.segment_bytes
    }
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
