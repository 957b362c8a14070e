//! Distinguishes the connections that write much from the others.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use panics::lock;

use crate::limits;

/// The recent writes of one connection. Clones share them.
#[derive(Clone, Default)]
pub struct WriteRate(Arc<Mutex<Option<Excess>>>);

/// Bytes beyond [`limits::BULK_BYTES_PER_SECOND`], as of a time.
#[derive(Clone, Copy)]
struct Excess {
    bytes: usize,
    at: Instant,
}

impl WriteRate {
    /// Counts a write. Returns true if the connection is more than a second ahead of
    /// [`limits::BULK_BYTES_PER_SECOND`].
    pub fn add(&self, bytes: usize, now: Instant) -> bool {
        let rate = limits::BULK_BYTES_PER_SECOND;
        let mut excess = lock(&self.0);
        let remaining = excess.map_or(0, |before| {
            let allowed = now.duration_since(before.at).as_secs_f64() * rate as f64;
            before.bytes.saturating_sub(allowed as usize)
        });
        // Bounded, so that a burst does not count for long.
        *excess = Some(Excess { bytes: (remaining + bytes).min(4 * rate), at: now });
        remaining + bytes > rate
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_connections_above_the_rate_are_bulk_writers() {
        let (rate, start) = (WriteRate::default(), Instant::now());
        let tenth = limits::BULK_BYTES_PER_SECOND / 10;
        let at = |tenths: u64| start + Duration::from_millis(100 * tenths);
        assert!((0..100).all(|step| !rate.add(tenth, at(step))));
        assert_eq!((0..1000).filter(|_| !rate.add(tenth, at(110))).count(), 10);
        assert!(rate.add(1, at(120)), "the burst still counts");
        assert!(!rate.add(1, at(150)));
    }
}
