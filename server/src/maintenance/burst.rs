//! Detects the end of a burst of writes, after which its memory can be freed.

use std::time::Instant;

use crate::limits;

/// A burst is a time in which the log grows by at least [`limits::BURST_BYTES_PER_SECOND`].
pub struct BurstDetector {
    /// Bytes that a burst must write to be reported.
    bytes_min: u64,
    /// Time of the last sample, and the bytes that the log had written by then.
    sample: (Instant, u64),
    /// Bytes that the current burst has written.
    burst_bytes: u64,
}

impl BurstDetector {
    pub fn new(bytes_min: u64, written: u64, now: Instant) -> Self {
        Self { bytes_min, sample: (now, written), burst_bytes: 0 }
    }

    /// Takes the bytes that the log has written so far. Returns true once after each burst.
    pub fn has_ended(&mut self, written: u64, now: Instant) -> bool {
        let (elapsed, bytes) = (now - self.sample.0, written - self.sample.1);
        if elapsed < limits::MAINTENANCE_INTERVAL {
            return false;
        }
        self.sample = (now, written);
        if bytes as f64 >= elapsed.as_secs_f64() * limits::BURST_BYTES_PER_SECOND as f64 {
            self.burst_bytes += bytes;
            return false;
        }
        std::mem::take(&mut self.burst_bytes) >= self.bytes_min
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the seconds in which a burst of at least 16 MiB has ended.
    fn ends(kib_per_second: &[u64]) -> Vec<u64> {
        let (start, mut written) = (Instant::now(), 0);
        let mut detector = BurstDetector::new(16 << 20, written, start);
        let has_ended = |&(second, kib): &(u64, &u64)| {
            written += kib << 10;
            detector.has_ended(written, start + Duration::from_secs(second))
        };
        (1..).zip(kib_per_second).filter(has_ended).map(|(second, _)| second).collect()
    }

    #[test]
    fn only_the_end_of_a_large_burst_is_reported() {
        assert_eq!(ends(&[10_000, 10_000, 20, 0]), [3]);
        assert_eq!(ends(&[10_000, 20, 10_000, 20]), [0; 0]);
        assert_eq!(ends(&[100; 1000]), [0; 0]);
    }
}
