//! Compaction of the history: auto-compaction, and a warning if nothing compacts it.
//!
//! With auto-compaction, the leader compacts by age or by number of revisions.
//!
//! By age: the revision is recorded ten times per period, or per hour if the period is longer.
//! After one whole period, all older revisions are compacted once per period, or once per hour if
//! that is shorter. By number: every five minutes, all but the configured number of revisions are
//! compacted. The intervals are etcd's.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use proto::etcdserverpb::CompactionRequest;
use proto::internal::command::Op;
use store::Refusal;

use crate::config::AutoCompaction;
use crate::replica::Replica;
use crate::replica::quota::QUOTA_CHECK_INTERVAL;
use crate::ticks;

const HOUR: Duration = Duration::from_secs(3600);
/// Number of revisions recorded per interval.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// Time between two compactions by number of revisions.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Compacts while this member is the leader. Runs until the runtime ends.
pub async fn run(replica: Replica, mode: AutoCompaction, member_id: u64) {
    let mut plan = CompactionPlan::new(mode, Instant::now());
    loop {
        plan.record(replica.store().revision());
        tokio::time::sleep(plan.pause()).await;
        if replica.status().leader != member_id {
            continue;
        }
        let current = replica.store().revision();
        let Some(revision) = plan.due(Instant::now(), current) else { continue };
        tracing::info!(revision, "auto-compaction started");
        let op = Op::Compaction(CompactionRequest { revision, physical: false });
        match replica.propose(op).await {
            // A client may have compacted further.
            Ok(Ok(_) | Err(Refusal::Compacted)) => plan.done(Instant::now(), revision),
            Ok(Err(refusal)) => tracing::warn!(revision, %refusal, "auto-compaction was rejected"),
            Err(why) => tracing::warn!(revision, ?why, "auto-compaction failed; retrying"),
        }
    }
}

/// Decides when to compact, and up to which revision.
enum CompactionPlan {
    Periodic {
        period: Duration,
        /// Revisions recorded during one period, oldest first.
        revisions: VecDeque<i64>,
        /// Time from `since` to the next compaction: the whole period at first, then at most an hour.
        wait: Duration,
        since: Instant,
        last: i64,
    },
    Revisions {
        kept: i64,
        last: i64,
    },
}

impl CompactionPlan {
    fn new(mode: AutoCompaction, now: Instant) -> Self {
        match mode {
            AutoCompaction::Periodic(period) => Self::Periodic {
                period,
                revisions: VecDeque::new(),
                wait: period,
                since: now,
                last: 0,
            },
            AutoCompaction::Revisions(kept) => Self::Revisions { kept, last: 0 },
        }
    }

    /// Time until the next revision is recorded.
    fn pause(&self) -> Duration {
        match self {
            Self::Periodic { period, .. } => (*period).min(HOUR) / SAMPLES_PER_INTERVAL,
            Self::Revisions { .. } => REVISION_INTERVAL,
        }
    }

    fn record(&mut self, revision: i64) {
        let pause = self.pause();
        let Self::Periodic { period, revisions, .. } = self else { return };
        revisions.push_back(revision);
        let kept = (period.as_nanos() / pause.as_nanos().max(1)) as usize + 1;
        if revisions.len() > kept {
            revisions.pop_front();
        }
    }

    /// Returns the revision to compact to, if a compaction is due and there is something to compact.
    fn due(&self, now: Instant, current: i64) -> Option<i64> {
        let (revision, last) = match self {
            Self::Periodic { revisions, wait, since, last, .. } => {
                let has_waited = now.duration_since(*since) >= *wait;
                (revisions.front().copied().filter(|_| has_waited)?, *last)
            }
            Self::Revisions { kept, last } => (current - kept, *last),
        };
        (revision > 0 && revision != last).then_some(revision)
    }

    fn done(&mut self, now: Instant, revision: i64) {
        match self {
            Self::Periodic { period, wait, since, last, .. } => {
                (*wait, *since, *last) = ((*period).min(HOUR), now, revision);
            }
            Self::Revisions { last, .. } => *last = revision,
        }
    }
}

/// Sizes of the history, in percent of the quota, at which a warning is logged.
const WARNINGS_PERCENT: [u64; 3] = [25, 50, 75];
/// Assumed when no quota is configured: etcd's default.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// Longest time between regular compactions. Kubernetes compacts every five minutes.
const COMPACTION_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// Warns when the history grows and nothing compacts it. Old versions count towards the quota, so
/// without compaction a cluster reaches it and refuses writes. Not used with auto-compaction. Runs
/// until the runtime ends.
pub async fn watch_growth(replica: Replica, quota_bytes: Option<u64>) {
    // A member that is still catching up may not have applied the last compaction.
    while replica.read_barrier().await.is_err() {}
    let quota_bytes = quota_bytes.unwrap_or(DEFAULT_QUOTA_BYTES).max(1);
    let mut growth = HistoryGrowth::new(Instant::now(), replica.store().compacted());
    let mut interval = ticks::interval(QUOTA_CHECK_INTERVAL);
    loop {
        interval.tick().await;
        let store = replica.store();
        let history_bytes = store.sizes().history_bytes;
        let percent = history_bytes.saturating_mul(100) / quota_bytes;
        if let Some(reached) = growth.warning(Instant::now(), store.compacted(), percent) {
            tracing::warn!(
                history_bytes,
                quota_bytes,
                "old revisions use {reached} % of the quota and are not compacted; run 'kvctl \
                 compaction {}' once, or set --auto-compaction-retention=1h",
                store.revision()
            );
        }
    }
}

/// The last compaction that was seen, and the last warning since.
struct HistoryGrowth {
    compacted: i64,
    compacted_at: Instant,
    warned_percent: u64,
}

impl HistoryGrowth {
    fn new(now: Instant, compacted: i64) -> Self {
        Self { compacted, compacted_at: now, warned_percent: 0 }
    }

    /// Returns the percentage to warn about. Each is returned once until the next compaction.
    fn warning(&mut self, now: Instant, compacted: i64, percent: u64) -> Option<u64> {
        if compacted != self.compacted {
            *self = Self::new(now, compacted);
        }
        let is_overdue =
            compacted < 0 || now.duration_since(self.compacted_at) >= COMPACTION_INTERVAL_MAX;
        let reached = WARNINGS_PERCENT.into_iter().rfind(|warning| percent >= *warning)?;
        if !is_overdue || reached <= self.warned_percent {
            return None;
        }
        self.warned_percent = reached;
        Some(reached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a plan for `steps` pauses, with one write in each. Returns the steps that compacted,
    /// with the revision that each compacted to.
    fn compactions(mode: AutoCompaction, steps: i64) -> Vec<(i64, i64)> {
        let start = Instant::now();
        let mut plan = CompactionPlan::new(mode, start);
        let mut compacted = Vec::new();
        for step in 1..=steps {
            plan.record(step);
            let now = start + plan.pause() * step as u32;
            if let Some(revision) = plan.due(now, step) {
                plan.done(now, revision);
                compacted.push((step, revision));
            }
        }
        compacted
    }

    #[test]
    fn periodic_compaction_runs_once_per_period() {
        let mode = AutoCompaction::Periodic(Duration::from_secs(5));
        assert_eq!(compactions(mode, 35), [(10, 1), (20, 10), (30, 20)]);
    }

    #[test]
    fn periods_longer_than_an_hour_are_compacted_hourly() {
        // The revision is recorded every six minutes, so twenty times in two hours.
        let mode = AutoCompaction::Periodic(2 * HOUR);
        assert_eq!(compactions(mode, 45), [(20, 1), (30, 10), (40, 20)]);
    }

    #[test]
    fn revision_mode_keeps_a_number_of_revisions() {
        let mode = AutoCompaction::Revisions(3);
        assert_eq!(compactions(mode, 6), [(4, 1), (5, 2), (6, 3)]);
    }

    #[test]
    fn a_revision_is_compacted_only_once() {
        let start = Instant::now();
        let mut plan =
            CompactionPlan::new(AutoCompaction::Periodic(Duration::from_secs(10)), start);
        let mut compacted = 0;
        for step in 1..=100 {
            plan.record(7);
            let now = start + plan.pause() * step;
            if let Some(revision) = plan.due(now, 7) {
                plan.done(now, revision);
                compacted += 1;
            }
        }
        assert_eq!(compacted, 1);
    }

    #[test]
    fn a_failed_compaction_is_retried() {
        let start = Instant::now();
        let mut plan =
            CompactionPlan::new(AutoCompaction::Periodic(Duration::from_secs(10)), start);
        (1..=11).for_each(|revision| plan.record(revision));
        let now = start + Duration::from_secs(10);
        assert_eq!(plan.due(now, 11), Some(1));
        plan.record(12);
        assert_eq!(plan.due(now + plan.pause(), 12), Some(2));
    }

    #[test]
    fn growth_without_any_compaction_is_logged_a_few_times() {
        let now = Instant::now();
        let mut growth = HistoryGrowth::new(now, -1);
        let warned =
            [10, 24, 25, 30, 49, 60, 80, 99].map(|percent| growth.warning(now, -1, percent));
        assert_eq!(warned, [None, None, Some(25), None, None, Some(50), Some(75), None]);
    }

    #[test]
    fn growth_is_logged_when_regular_compactions_stop() {
        let start = Instant::now();
        let mut growth = HistoryGrowth::new(start, 100);
        let at = |minutes: u64| start + Duration::from_secs(60 * minutes);
        for round in 1..50 {
            assert_eq!(growth.warning(at(5 * round), 100 + round as i64, 60), None);
        }
        let last = 149;
        assert_eq!(growth.warning(at(5 * 49 + 59), last, 60), None);
        assert_eq!(growth.warning(at(5 * 49 + 60), last, 60), Some(50));
        assert_eq!(growth.warning(at(5 * 49 + 300), last, 60), None);
    }
}
