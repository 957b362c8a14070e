//! What a member has done lately: the samples for the charts of the status page, and the figures by which its
//! disk and its elections are judged. They are in memory only, and begin with the start of the member.

use std::time::{Duration, Instant};

use base::panics::lock;
use client::health::{FSYNC_S_MAX, fsync_quantile};
use serde::{Deserialize, Serialize};
use store::wal::{FLUSH_BUCKETS_US, Histogram, Wal};

use super::Monitor;
use crate::telemetry::metrics::METRICS;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// Number of samples in an hour.
pub const SAMPLES_MAX: usize = 120;

/// Numbers of samples that are judged: those of a minute and of five for syncs, and of 15 for elections. The
/// short period shows a disk that has just turned slow, and the long one a disk that stalls again and again.
const SYNC_PERIODS: [usize; 2] = [2, 10];
const ELECTION_PERIOD: usize = 30;
/// Number of syncs in the long period that a meaningful percentile needs. A slow disk may never reach it.
const SYNCS_MIN: f64 = 30.0;

/// Figures of one interval. Members exchange them.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct Sample {
    /// New revisions.
    pub writes_per_second: f32,
    /// The mean, which members of 1.0 show. 0 if there was no sync.
    sync_milliseconds: f32,
    /// [`Recent::sync_p99`] at the end of the interval, or 0.
    #[serde(default)]
    pub sync_p99_milliseconds: f32,
}

/// The counters of a member at one time.
#[derive(Clone, Default)]
struct Totals {
    syncs: Histogram,
    elections: u64,
}

impl Totals {
    fn now(wal: &Wal) -> Self {
        Self { syncs: wal.stats().flush_latency, elections: METRICS.raft.leader_changes.get() }
    }

    /// Returns the syncs since then as the cumulative buckets of Prometheus.
    fn syncs_since(&self, before: &Totals) -> Vec<(f64, f64)> {
        let bounds = FLUSH_BUCKETS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        let counts =
            self.syncs.counts.iter().zip(before.syncs.counts).scan(0, |sum, (now, then)| {
                *sum += now - then;
                Some(*sum as f64)
            });
        bounds.zip(counts).collect()
    }
}

#[derive(Default)]
pub struct Activity {
    /// Oldest first.
    pub(super) samples: Vec<Sample>,
    /// The counters at the ends of the newest samples.
    totals: Vec<Totals>,
}

#[derive(Debug, PartialEq)]
pub struct Recent {
    /// Percentiles of the sync time in seconds. `None` if there were few syncs.
    pub sync_p99: Option<f64>,
    pub sync_p999: Option<f64>,
    pub elections: u64,
}

impl Activity {
    pub fn recent(&self, wal: &Wal) -> Recent {
        self.judge(&Totals::now(wal))
    }

    fn judge(&self, now: &Totals) -> Recent {
        let at_start = Totals::default();
        let before = |samples: usize| self.totals.iter().nth_back(samples - 1).unwrap_or(&at_start);
        let [short, long] = SYNC_PERIODS.map(|samples| now.syncs_since(before(samples)));
        let has_enough = long.last().is_some_and(|(_, count)| *count >= SYNCS_MIN);
        let worst = |share| {
            let quantiles = [&short, &long].into_iter().filter_map(|it| fsync_quantile(share, it));
            quantiles.reduce(f64::max).filter(|seconds| has_enough || *seconds > FSYNC_S_MAX)
        };
        let elections = now.elections - before(ELECTION_PERIOD).elections;
        Recent { sync_p99: worst(0.99), sync_p999: worst(0.999), elections }
    }

    fn add(&mut self, now: Totals, writes_per_second: f32) {
        let before = self.totals.last().cloned().unwrap_or_default().syncs;
        let syncs = now.syncs.counts.iter().sum::<u64>() - before.counts.iter().sum::<u64>();
        let mean = (now.syncs.sum - before.sum).as_secs_f32() / syncs.max(1) as f32;
        self.samples.push(Sample {
            writes_per_second,
            sync_milliseconds: mean * 1000.0,
            sync_p99_milliseconds: self.judge(&now).sync_p99.unwrap_or(0.0) as f32 * 1000.0,
        });
        self.totals.push(now);
        self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
        self.totals.drain(..self.totals.len().saturating_sub(ELECTION_PERIOD));
    }
}

/// Takes samples for as long as the member runs.
pub async fn keep_sampling(monitor: Monitor, wal: Wal) {
    // The replay of the WAL makes no new revisions.
    monitor.replica.wait_replayed().await;
    loop {
        let (began, first_revision) = (Instant::now(), monitor.replica.store().revision());
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let writes = (monitor.replica.store().revision() - first_revision) as f32;
        lock(&monitor.state.activity)
            .add(Totals::now(&wal), writes / began.elapsed().as_secs_f32());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Buckets of syncs of about 1 ms and 200 ms.
    const FAST: usize = 5;
    const SLOW: usize = 13;

    /// Returns for each interval whether the disk counts as slow. Each has so many fast and slow syncs.
    fn verdicts(intervals: &[(u64, u64)]) -> String {
        let (mut activity, mut totals) = (Activity::default(), Totals::default());
        // Months of fast syncs.
        totals.syncs.counts[FAST] = 1 << 30;
        (0..SAMPLES_MAX).for_each(|_| activity.add(totals.clone(), 0.0));
        let verdict = |(fast, slow): &(u64, u64)| {
            totals.syncs.counts[FAST] += fast;
            totals.syncs.counts[SLOW] += slow;
            let p99 = activity.judge(&totals).sync_p99;
            activity.add(totals.clone(), 0.0);
            p99.map_or('?', |seconds| if seconds > 0.1 { 'S' } else { '.' })
        };
        intervals.iter().map(verdict).collect()
    }

    #[test]
    fn a_disk_is_judged_by_the_last_minutes() {
        assert_eq!(verdicts(&[(9000, 0), (0, 15), (0, 15)]), "..S", "it turns slow");
        assert_eq!(verdicts(&[(60, 1), (60, 0), (60, 3)]), "...", "a few stalls");
        assert_eq!(verdicts(&[(60, 1); 6]), "....SS", "it stalls again and again");
        assert_eq!(
            verdicts(&[&[(0, 60)][..], &[(60, 0); 10]].concat()),
            "SSSSSSSSSS.",
            "it recovers"
        );
        assert_eq!([verdicts(&[(10, 0)]), verdicts(&[(0, 10)])], ["?", "S"], "few syncs");
    }

    #[test]
    fn old_elections_are_forgotten() {
        let (mut activity, now) =
            (Activity::default(), Totals { elections: 9, ..Totals::default() });
        assert_eq!(activity.judge(&now).elections, 9);
        (0..ELECTION_PERIOD).for_each(|_| activity.add(now.clone(), 0.0));
        assert_eq!(activity.judge(&now).elections, 0);
    }
}
