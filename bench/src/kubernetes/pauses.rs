//! Random pauses between requests, the same for each store.
//!
//! A fixed pause locks onto the timers of the API server and of other writers, and then decides the latency.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

pub(super) struct Pauses {
    mean: Duration,
    random: SmallRng,
}

impl Pauses {
    pub(super) fn around(mean: Duration) -> Self {
        Self { mean, random: SmallRng::seed_from_u64(mean.as_micros() as u64) }
    }

    pub(super) fn draw(&mut self) -> Duration {
        self.mean.mul_f64(self.random.random_range(0.5..1.5))
    }
}
