//! Continuous backup: the committed log follows the backups in [pieces], so that `kvd restore` can reach
//! each moment after a backup.
//!
//! Each member with `--backup-to` continues the log in its own target, from where that ends. So the members
//! need no agreement, and a change of the leader does not matter. If they share a target, pieces may overlap.
//!
//! # Invariants
//! - A piece has only applied entries, and all pieces of a timeline agree where they overlap.
//! - If the log cannot go on in a target, the member makes a backup there, from which it can.

pub mod pieces;
mod shipment;

use std::time::{Duration, Instant};

use base::panics::lock;
use base::text;
use tokio::time::{MissedTickBehavior, timeout};

use self::pieces::Timeline;
pub use self::shipment::list;
use self::shipment::{Outcome, Shipment, Shipped};
use super::records::{self, Report};
use super::{BACKUP_RETRY_PAUSE, BackupTask, targets};
use crate::replica::records::now;

/// Time after which a round that has not ended is reported as a failure.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Each moment between these Unix times in seconds can be restored.
#[derive(Clone, Copy)]
pub struct Stretch {
    pub from: i64,
    pub until: i64,
}

/// Copies new entries for as long as the member runs. `is_forced`: it has `--force-new-cluster`.
pub async fn follow(task: BackupTask, mut is_forced: bool) {
    let Some(interval) = task.config.log_interval else { return };
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut follower =
        Follower { task, backups: (None, None), shipped: None, last_own_backup: None };
    loop {
        ticks.tick().await;
        let replica = &follower.task.replica;
        if is_forced && replica.has_caught_up() {
            is_forced = records::timeline(&replica.store()).swap(replica, None).await != Ok(true);
        }
        if !is_forced && replica.has_caught_up() {
            let error = follower.round().await.err();
            follower.report(error.map(|error| format!("{error:#}"))).await;
        }
    }
}

/// Copies the entries that the last round has left. A member calls this when it stops, after its last client
/// has got its response. Blocks for as long as the target does.
pub fn ship_rest(task: &BackupTask, is_forced: bool) {
    // Until a round has succeeded, a forced cluster may still have the timeline of the old one.
    if task.config.log_interval.is_none() || is_forced && lock(&task.state.stretch).is_none() {
        return;
    }
    let store = task.replica.store();
    let Some(timeline) = records::timeline(&store).value else { return };
    if let Err(error) = ship(task, timeline, store.applied(), None) {
        tracing::warn!("the last writes before the stop are not in the backups: {error:#}");
    }
}

fn ship(
    task: &BackupTask,
    timeline: Timeline,
    applied: store::LogId,
    known: Option<Shipped>,
) -> anyhow::Result<Outcome> {
    let BackupTask { config, wal, identity, replica, snapshots, state } = task.clone();
    let _shipping = lock(&state.shipping);
    // The log must not take the room of the next backup, whose file is larger than its data.
    let backup_bytes = 2 * replica.store().used_bytes() + (256 << 10);
    let target =
        targets::open(&config, snapshots.space(), replica.disk().low_bytes(), backup_bytes)?;
    let (member_id, recipients) = (identity.member_id, config.recipients);
    Shipment { target, timeline, wal, member_id, recipients, applied, known }.run()
}

struct Follower {
    task: BackupTask,
    /// The timeline and the time of the newest backup, as they were when the target was examined.
    backups: (Option<Timeline>, Option<i64>),
    shipped: Option<Shipped>,
    /// The last backup that was made because the log could not go on.
    last_own_backup: Option<Instant>,
}

impl Follower {
    async fn round(&mut self) -> anyhow::Result<()> {
        let (replica, began) = (self.task.replica.clone(), now());
        // Without a quorum, the entries that this member has are copied all the same.
        let is_current = replica.status().leader != 0 && replica.read_barrier().await.is_ok();
        let applied = replica.store().applied();
        let backups =
            (records::timeline(&replica.store()).value, records::newest_backup(&replica.store()));
        if std::mem::replace(&mut self.backups, backups) != backups {
            self.shipped = None;
        }
        let outcome = match (backups.0, self.shipped) {
            (None, _) => Outcome::NoBackup,
            (_, Some(shipped)) if shipped.last == applied => Outcome::Shipped(shipped),
            (_, Some(shipped)) if is_current && shipped.last.index > applied.index => {
                Outcome::Diverged
            }
            (Some(timeline), known) => self.ship(timeline, applied, known).await?,
        };
        let Outcome::Shipped(shipped) = outcome else {
            (self.shipped, *lock(&self.task.state.stretch)) = (None, None);
            return if is_current { self.begin_again(outcome).await } else { Ok(()) };
        };
        // If another member writes the pieces, the last one is up to an interval old.
        let pending =
            if shipped.last.index < applied.index { self.task.config.log_interval } else { None };
        let until = began - pending.map_or(0, |interval| interval.as_secs() as i64);
        if is_current {
            *lock(&self.task.state.stretch) =
                shipped.since.map(|from| Stretch { from, until: until.max(from) });
        }
        self.shipped =
            Some(shipped).filter(|it| it.since.is_some() || it.last.index > applied.index);
        Ok(())
    }

    async fn ship(
        &self,
        timeline: Timeline,
        applied: store::LogId,
        known: Option<Shipped>,
    ) -> anyhow::Result<Outcome> {
        let task = self.task.clone();
        let mut round = tokio::task::spawn_blocking(move || ship(&task, timeline, applied, known));
        if let Ok(result) = timeout(ROUND_TIMEOUT, &mut round).await {
            return result?;
        }
        let time = text::humanize_duration(ROUND_TIMEOUT.as_secs());
        self.report(Some(format!(
            "a write has not ended within {time}; check the disk or its server"
        )))
        .await;
        // The thread cannot be ended, and a second one would hang, too.
        round.await?
    }

    /// Makes a backup from which the log can go on.
    async fn begin_again(&mut self, why: Outcome) -> anyhow::Result<()> {
        if matches!(why, Outcome::NoBackup) && !self.needs_first_backup() {
            return Ok(());
        }
        if matches!(why, Outcome::Diverged) {
            tracing::info!(
                "the backups have log entries that the cluster has lost; beginning a new timeline"
            );
            let _ =
                records::timeline(&self.task.replica.store()).swap(&self.task.replica, None).await;
        }
        let has_waited =
            self.last_own_backup.is_none_or(|last| last.elapsed() >= BACKUP_RETRY_PAUSE);
        anyhow::ensure!(has_waited, "it has no backup to follow; kvctl backups now makes one");
        self.last_own_backup = Some(Instant::now());
        self.task.clone().back_up_now().await;
        Ok(())
    }

    /// False while a scheduled backup is to come, or the log follows in the target of another member.
    fn needs_first_backup(&self) -> bool {
        let (replica, (timeline, newest)) = (&self.task.replica, self.backups);
        let reports = records::reports(&replica.store());
        let has_failed =
            |id| reports.iter().any(|(member, it)| member.id == id && it.failure().is_some());
        let has_newest = |report: &Report| report.files.first().map(|file| file.time) == newest;
        let own = self.task.identity.member_id;
        let is_followed = reports.iter().any(|(member, report)| {
            member.id != own
                && has_newest(report)
                && replica.is_reachable(member.id)
                && !has_failed(member.id)
        });
        let is_repeated = reports.iter().any(|(member, it)| member.id == own && it.error.is_some());
        newest.is_some() && !is_repeated && (timeline.is_none() || !is_followed)
    }

    /// Stores the error only when one begins or ends, because each report is a log entry itself.
    async fn report(&self, log_error: Option<String>) {
        if self.task.own_report().log_error.is_some() == log_error.is_some() {
            return;
        }
        // A backup that is in progress may take long. The next round tries again.
        let Ok(_guard) = self.task.state.lock.try_lock() else { return };
        if let Some(error) = &log_error {
            tracing::warn!("the log does not follow the backup: {error}");
        }
        self.task.report(&Report { log_error, ..self.task.own_report() }).await;
    }
}
