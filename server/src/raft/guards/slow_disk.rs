//! Detects a leader whose disk hangs, or is much slower than those of the other members.
//!
//! A majority commits without the leader's own disk, so no client notices a stall. A leader that resigns, however,
//! has to sync the next term before it serves its own clients again. It therefore rides out a stall for as long as
//! it can.

use std::time::Duration;

/// Longer than the stalls of a working SD card.
const LAG_MAX: Duration = Duration::from_secs(8);
/// Applies while the leader holds back proposals, because the other members' clients then wait too.
const HARMFUL_LAG_MAX: Duration = Duration::from_secs(2);

/// How far the leader's log has got: at the leader, at a majority, and on one member's disk.
#[derive(Clone, Copy, Debug)]
pub struct LogProgress {
    pub last: u64,
    pub committed: u64,
    pub synced: u64,
}

impl LogProgress {
    /// True if more than twice as many entries wait for this disk as for a majority. Equal disks stay within
    /// that, because each has the entries of one to two syncs to write.
    pub fn is_lagging(self) -> bool {
        self.last.saturating_sub(self.synced) > 2 * self.last.saturating_sub(self.committed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskHealth {
    KeepsUp,
    Slow,
    Hung,
}

#[derive(Debug, Default)]
pub struct SlowDiskDetector {
    /// Grows while the disk lags, and shrinks twice as fast otherwise.
    lag: Duration,
    /// Time for which the disk has lagged without getting beyond `synced`.
    standstill: Duration,
    synced: u64,
}

impl SlowDiskDetector {
    /// Adds a sample that stands for the last `interval`.
    pub fn add_sample(&mut self, progress: LogProgress, interval: Duration) {
        if progress.synced != self.synced {
            self.synced = progress.synced;
            self.standstill = Duration::ZERO;
        }
        if progress.is_lagging() {
            self.lag = LAG_MAX.min(self.lag + interval);
            self.standstill += interval;
        } else {
            self.lag = self.lag.saturating_sub(2 * interval);
        }
    }

    pub fn health(&self, delays_proposals: bool) -> DiskHealth {
        let limit = if delays_proposals { HARMFUL_LAG_MAX } else { LAG_MAX };
        if self.standstill >= limit {
            DiskHealth::Hung
        } else if self.lag >= LAG_MAX {
            DiskHealth::Slow
        } else {
            DiskHealth::KeepsUp
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how far a busy card has synced a log that gets one entry each millisecond.
    fn card(sync_millis: u64, phase: u64) -> impl Fn(u64) -> u64 {
        move |now| now.saturating_sub((now + phase) % sync_millis + sync_millis)
    }

    /// Returns the first complaint within five minutes, and its second.
    fn complaint(
        own: impl Fn(u64) -> u64,
        majority: impl Fn(u64) -> u64,
        delays_proposals: bool,
    ) -> Option<(DiskHealth, u64)> {
        let mut detector = SlowDiskDetector::default();
        (0..300_000).step_by(100).find_map(|now| {
            let progress = LogProgress { last: now, committed: majority(now), synced: own(now) };
            detector.add_sample(progress, Duration::from_millis(100));
            let health = detector.health(delays_proposals);
            (health != DiskHealth::KeepsUp).then_some((health, now / 1000))
        })
    }

    #[test]
    fn similar_cards_keep_up_in_every_phase() {
        for (own, others) in [(20, 20), (500, 500), (500, 350)] {
            for phase in (0..own).step_by(7) {
                assert_eq!(
                    complaint(card(own, phase), card(others, 0), true),
                    None,
                    "{own} {phase}"
                );
            }
        }
    }

    #[test]
    fn repeated_stalls_are_ridden_out_unless_proposals_wait() {
        let stalling = |now: u64| if now % 15_000 < 7000 { now - now % 15_000 } else { now };
        assert_eq!(complaint(stalling, card(20, 0), false), None);
        assert_eq!(complaint(stalling, card(20, 0), true), Some((DiskHealth::Hung, 2)));
    }

    #[test]
    fn a_card_that_hangs_or_is_always_slower_is_reported() {
        assert_eq!(complaint(|_| 0, card(20, 0), false), Some((DiskHealth::Hung, 8)));
        assert_eq!(complaint(card(90, 0), card(20, 0), false), Some((DiskHealth::Slow, 8)));
    }
}
