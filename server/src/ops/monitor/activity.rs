//! The rate of writes and the sync times of the last hour, for the charts of the status page. They are
//! in memory only, and begin with the start of the member.

use std::time::{Duration, Instant};

use base::panics::lock;
use serde::{Deserialize, Serialize};
use store::wal::Wal;

use super::Monitor;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// Number of samples in an hour.
pub const SAMPLES_MAX: usize = 120;

/// Means of one interval.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct Sample {
    /// New revisions.
    pub writes_per_second: f32,
    /// 0 if there was no sync.
    pub sync_milliseconds: f32,
}

/// The counters of a member at one time.
struct Totals {
    at: Instant,
    revision: i64,
    syncs: u64,
    sync_time: Duration,
}

impl Totals {
    fn since(&self, before: &Totals) -> Sample {
        let syncs = (self.syncs - before.syncs).max(1) as f32;
        Sample {
            writes_per_second: (self.revision - before.revision) as f32
                / (self.at - before.at).as_secs_f32(),
            sync_milliseconds: (self.sync_time - before.sync_time).as_secs_f32() * 1000.0 / syncs,
        }
    }
}

/// Takes samples for as long as the member runs.
pub async fn keep_sampling(monitor: Monitor, wal: Wal) {
    let totals = || {
        let latency = wal.stats().flush_latency;
        let (at, revision) = (Instant::now(), monitor.replica.store().revision());
        Totals { at, revision, syncs: latency.counts.iter().sum(), sync_time: latency.sum }
    };
    // The replay of the WAL makes no new revisions.
    monitor.replica.wait_replayed().await;
    let mut before = totals();
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let now = totals();
        let mut samples = lock(&monitor.state.activity);
        if samples.len() == SAMPLES_MAX {
            samples.remove(0);
        }
        samples.push(now.since(&before));
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_means_of_its_interval() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let totals = |seconds: u32, revision, syncs, sync_seconds: u32| Totals {
            at: start + seconds * second,
            revision,
            syncs,
            sync_time: sync_seconds * second,
        };
        let busy = totals(60, 700, 150, 3).since(&totals(30, 100, 50, 1));
        assert_eq!(busy, Sample { writes_per_second: 20.0, sync_milliseconds: 20.0 });
        let idle = totals(90, 700, 150, 3).since(&totals(60, 700, 150, 3));
        assert_eq!(idle, Sample { writes_per_second: 0.0, sync_milliseconds: 0.0 });
    }
}
