//! Timers for periodic checks, which share their wake-ups.
//!
//! Waking a thread costs more than most checks do. These timers all count from the same instant, so those whose periods
//! are multiples of each other fire together.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the next tick of a timer with this period.
pub fn next(period: Duration) -> Instant {
    let epoch = *EPOCH;
    let now = Instant::now();
    let since_tick = (now - epoch).as_nanos() % period.as_nanos();
    now + period - Duration::from_nanos(since_tick as u64)
}

/// Waits for the next tick, which is at most one period away.
pub async fn wait(period: Duration) {
    tokio::time::sleep_until(next(period)).await;
}

/// Returns a timer that fires at once, and then at each tick. It does not make up for missed ticks.
pub fn interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(next(period) - period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}
