//! Detects disks that are slow to sync the log, which delays every write.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use store::wal::{FLUSH_BUCKETS_US, Wal};

use super::EVENTS_CHECK_INTERVAL;
use crate::telemetry::metrics::METRICS;
use crate::ticks;

/// Shortest time between two log lines about a slow disk.
const SLOW_DISK_INTERVAL: Duration = Duration::from_secs(60);

/// Time in microseconds above which a sync of the log is slow: half of the default election timeout.
const SLOW_SYNC_US: u64 = 512_000;

/// Logs that the disk is slow, at most once every [`SLOW_DISK_INTERVAL`], and reports a stall in the metrics.
pub async fn watch_disk(wal: Wal) {
    let mut disk = SlowDisk::default();
    let mut interval = ticks::interval(EVENTS_CHECK_INTERVAL);
    loop {
        interval.tick().await;
        let is_waiting = wal.last().is_some_and(|last| last.index > wal.flushed_index());
        let counts = wal.stats().flush_latency.counts;
        if let Some(SlowSyncs { syncs, longest_over, waiting }) =
            disk.check(&counts, is_waiting, Instant::now())
        {
            tracing::warn!(
                slow_syncs = syncs,
                longest_over_ms = longest_over.as_millis() as u64,
                waiting_ms = waiting.as_millis() as u64,
                "slow disk: writes wait for the fsync of the log"
            );
        }
        let waited = disk.waiting_since.map_or(0, |since| since.elapsed().as_secs());
        METRICS.disk.sync_wait_seconds.store(waited, Ordering::Relaxed);
    }
}

/// Number of syncs in each bucket of the log's histogram.
type Counts = [u64; FLUSH_BUCKETS_US.len() + 1];

#[derive(Debug, Default)]
struct SlowDisk {
    /// Counts at the last line.
    logged: Counts,
    logged_at: Option<Instant>,
    /// Number of syncs at the last check.
    seen: u64,
    /// First of the checks at which entries have waited and no sync has ended.
    waiting_since: Option<Instant>,
}

/// Slow syncs since the last line.
#[derive(Debug, PartialEq, Eq)]
struct SlowSyncs {
    /// Number of slow syncs that have ended.
    syncs: u64,
    /// Lower bound for the duration of the longest one.
    longest_over: Duration,
    /// Time that entries have waited for a sync that has not ended.
    waiting: Duration,
}

impl SlowDisk {
    fn check(&mut self, counts: &Counts, is_waiting: bool, now: Instant) -> Option<SlowSyncs> {
        let total = counts.iter().sum();
        let since = self.waiting_since.filter(|_| total == self.seen).unwrap_or(now);
        (self.seen, self.waiting_since) = (total, is_waiting.then_some(since));
        let waiting = self.waiting_since.map_or(Duration::ZERO, |since| now - since);
        let new = |at: usize| counts[at] - self.logged[at];
        let first_slow = 1 + FLUSH_BUCKETS_US.partition_point(|bound| *bound < SLOW_SYNC_US);
        let slow = first_slow..counts.len();
        let syncs = slow.clone().map(new).sum();
        let is_slow = syncs > 0 || waiting > Duration::from_micros(SLOW_SYNC_US);
        let is_recent = |at: Instant| now - at < SLOW_DISK_INTERVAL;
        if !is_slow || self.logged_at.is_some_and(is_recent) {
            return None;
        }
        let longest = slow.rev().find(|at| new(*at) > 0);
        let longest_over = longest.map_or(0, |at| FLUSH_BUCKETS_US[at - 1]);
        (self.logged, self.logged_at) = (*counts, Some(now));
        Some(SlowSyncs { syncs, longest_over: Duration::from_micros(longest_over), waiting })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_syncs_are_logged_once_a_minute() {
        let start = Instant::now();
        let mut disk = SlowDisk::default();
        let mut counts = Counts::default();
        let mut lines = Vec::new();
        for second in 0..300 {
            // One sync takes between half a second and a second, and one is fast.
            counts[15] += 1;
            counts[3] += 1;
            lines.extend(disk.check(&counts, true, start + Duration::from_secs(second)));
        }
        let line = |syncs| {
            let longest_over = Duration::from_millis(512);
            SlowSyncs { syncs, longest_over, waiting: Duration::ZERO }
        };
        assert_eq!(lines, [line(1), line(60), line(60), line(60), line(60)]);
    }

    #[test]
    fn a_hanging_sync_is_logged_before_it_returns() {
        let start = Instant::now();
        let mut disk = SlowDisk::default();
        let mut counts = Counts::default();
        counts[3] = 5;
        let mut check = |counts: &Counts, is_waiting, milliseconds| {
            disk.check(counts, is_waiting, start + Duration::from_millis(milliseconds))
        };
        assert_eq!(check(&counts, false, 5_000), None, "an idle member");
        assert_eq!(check(&counts, true, 10_000), None, "a late check during a fast sync");
        assert_eq!(check(&counts, true, 10_500), None);
        let waiting = Duration::from_millis(1000);
        let hangs = SlowSyncs { syncs: 0, longest_over: Duration::ZERO, waiting };
        assert_eq!(check(&counts, true, 11_000), Some(hangs));
        assert_eq!(check(&counts, true, 20_000), None);
        counts[19] = 1;
        let ended = SlowSyncs {
            syncs: 1,
            longest_over: Duration::from_millis(8192),
            waiting: Duration::ZERO,
        };
        assert_eq!(check(&counts, false, 75_000), Some(ended));
    }
}
