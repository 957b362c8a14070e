//! The monotonic clock and the wall clock of a machine.

use std::time::Duration;

use crate::ids::Time;

/// The wall clock of a new machine at the start of a run: 2027-01-01.
const WALL_AT_START: Duration = Duration::from_secs(1_798_761_600);
/// The monotonic clock of a machine that has just booted.
const BOOT_TIME: Duration = Duration::from_secs(3);
const MILLION: u128 = 1_000_000;

pub struct Clock {
    /// Microseconds that this clock advances in a second of the run.
    rate: u32,
    booted: Time,
    /// Last setting of the wall clock, and its time.
    wall: (Duration, Time),
}

impl Default for Clock {
    fn default() -> Self {
        Self { rate: MILLION as u32, booted: Time::ZERO, wall: (WALL_AT_START, Time::ZERO) }
    }
}

impl Clock {
    /// Sets the speed, 1.0 for an exact clock. No process may run: its monotonic time would jump.
    pub fn set_speed(&mut self, speed: f64) {
        self.rate = (speed * MILLION as f64) as u32;
    }

    pub fn boot(&mut self, now: Time) {
        self.booted = now;
    }

    pub fn set_wall(&mut self, now: Time, since_1970: Duration) {
        self.wall = (since_1970, now);
    }

    pub fn monotonic(&self, now: Time) -> Duration {
        BOOT_TIME + self.measure(now - self.booted)
    }

    pub fn wall(&self, now: Time) -> Duration {
        self.wall.0 + self.measure(now - self.wall.1)
    }

    /// Returns the time of the run at which this clock has advanced by at least `duration`.
    pub fn after(&self, now: Time, duration: Duration) -> Time {
        let nanos = (duration.as_nanos() * MILLION).div_ceil(self.rate.into());
        now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn measure(&self, duration: Duration) -> Duration {
        Duration::from_nanos((duration.as_nanos() * u128::from(self.rate) / MILLION) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleep_on_a_slow_clock_never_ends_early() {
        let mut clock = Clock::default();
        clock.set_speed(0.93);
        for nanos in [1, 7, 999, 1_000_000_007] {
            let (now, sleep) = (Time::from_nanos(nanos * 3), Duration::from_nanos(nanos));
            let end = clock.after(now, sleep);
            assert!(end > now + sleep);
            assert!(clock.monotonic(end) >= clock.monotonic(now) + sleep);
        }
    }

    #[test]
    fn setting_the_wall_clock_leaves_the_monotonic_clock() {
        let (mut clock, second) = (Clock::default(), Duration::from_secs(1));
        clock.set_wall(5 * second, Duration::ZERO);
        assert_eq!(clock.wall(7 * second), 2 * second);
        assert_eq!(clock.monotonic(7 * second), BOOT_TIME + 7 * second);
    }
}
