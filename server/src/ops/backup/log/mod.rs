//! Continuous backup: the committed log follows the backups in [pieces], so that `kvd restore` can reach
//! each moment after a backup.
//!
//! Each member with `--backup-to` continues the log in its own target, from where that ends. So the members
//! need no agreement, and a change of the leader does not matter. If they share a target, pieces may overlap.
//!
//! # Invariants
//! - A piece has only applied entries, and all pieces of a timeline agree where they overlap.
//! - If the log cannot go on in a target, the member makes a backup there, from which it can.
//! - Each round looks at the target, so what a member reports never rests on its memory alone.

pub(super) mod comparison;
pub mod pieces;
mod shipment;

use std::time::{Duration, Instant};

use base::panics::lock;
use base::text;
use store::LogId;
use tokio::time::{MissedTickBehavior, timeout};

use self::pieces::Timeline;
use self::shipment::{Outcome, Shipment};
use super::catalog::Catalog;
use super::files::BackupFile;
use super::listing::Listing;
use super::records::{self, Report};
use super::{BACKUP_RETRY_PAUSE, BackupTask, REPORT_RETRY_PAUSE, targets};
use crate::replica::records::now;

/// Time after which a round that has not ended is reported as a failure.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Time after which the whole folder is listed again, which finds a piece that was lost.
const LISTING_LIFETIME: Duration = Duration::from_secs(3600);

/// The range of the catalog that a member continues: each moment between these Unix times in seconds can be
/// restored.
#[derive(Clone, Copy)]
pub struct Stretch {
    pub from: i64,
    pub until: i64,
    /// True if a gap in the recovery window comes before it.
    pub follows_gap: bool,
}

/// Copies new entries for as long as the member runs.
pub async fn follow(task: BackupTask) {
    let Some(interval) = task.config.log_interval else { return };
    // After a repair, nothing is archived until the first round has made a backup, so that must not be skipped.
    while !task.replica.has_caught_up() {
        tokio::time::sleep(REPORT_RETRY_PAUSE).await;
    }
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut follower = Follower {
        task,
        backups: (None, None),
        listing: None,
        listed_at: Instant::now(),
        has_followed: false,
        last_own_backup: None,
    };
    loop {
        ticks.tick().await;
        let error = follower.round().await.err();
        if error.is_some() {
            *lock(&follower.task.state.stretch) = None;
        }
        follower.report(error.map(|error| format!("{error:#}"))).await;
    }
}

/// Copies the entries that the last round has left. A member calls this when it stops, after its last client
/// has got its response. Blocks for as long as the target does.
pub fn ship_rest(task: &BackupTask, is_forced: bool) {
    // Until a round has succeeded, a forced cluster may still have the timeline of the old one.
    if task.config.log_interval.is_none() || is_forced && lock(&task.state.stretch).is_none() {
        return;
    }
    let Some(timeline) = records::timeline(&task.replica.store()).value else { return };
    if let Err(error) = ship(task, timeline, None) {
        tracing::warn!("the last writes before the stop are not in the backups: {error:#}");
    }
}

fn ship(
    task: &BackupTask,
    timeline: Timeline,
    known: Option<Listing>,
) -> anyhow::Result<(Outcome, Listing)> {
    let BackupTask { config, wal, identity, replica, snapshots, state, .. } = task.clone();
    let _shipping = lock(&state.shipping);
    let store = replica.store();
    // The log must not take the room of the next backup, whose file is larger than its data.
    let backup_bytes = 2 * store.used_bytes() + (256 << 10);
    let (applied, revision) = (store.applied(), store.revision());
    let revision = if store.applied() == applied { revision } else { 0 };
    drop(store);
    let (mount_point, reserve) = (task.own_report().mount_point, replica.disk().low_bytes());
    let target =
        targets::open(&config, mount_point.as_deref(), snapshots.space(), reserve, backup_bytes)?;
    let (member_id, recipients) = (identity.member_id, config.recipients);
    Shipment { target, timeline, wal, member_id, recipients, applied, revision }.run(known)
}

struct Follower {
    task: BackupTask,
    /// The timeline and the time of the newest backup, as they were when the target was examined.
    backups: (Option<Timeline>, Option<i64>),
    /// What the last round has left in the target, and the time at which all of that was read.
    listing: Option<Listing>,
    listed_at: Instant,
    /// True if the log of this timeline has followed in the target since `last_own_backup`.
    has_followed: bool,
    /// The last backup that was made for the sake of the log.
    last_own_backup: Option<Instant>,
}

impl Follower {
    async fn round(&mut self) -> anyhow::Result<()> {
        let (replica, began) = (self.task.replica.clone(), now());
        if records::timeline(&replica.store()).value.is_some() {
            self.task.check_target_once().await?;
        }
        // Without a quorum, the entries that this member has are copied all the same.
        let is_current = replica.status().leader != 0 && replica.read_barrier().await.is_ok();
        let (applied, reported) = (replica.store().applied(), self.task.own_report().files);
        let backups =
            (records::timeline(&replica.store()).value, records::newest_backup(&replica.store()));
        self.has_followed &= self.backups.0 == backups.0;
        let has_changed = std::mem::replace(&mut self.backups, backups) != backups;
        let mut known = self.listing.take();
        // A member reports a backup after it has removed old files, which the known listing still has.
        if has_changed || self.listed_at.elapsed() >= LISTING_LIFETIME {
            (known, self.listed_at) = (None, Instant::now());
        }
        let Some(timeline) = backups.0 else {
            return self.begin_again(Outcome::NoBackup, is_current).await;
        };
        let is_ahead =
            |it: &Listing| it.log(timeline).iter().any(|it| it.last.index > applied.index);
        // What was in the target before the read barrier must have been applied by now.
        if is_current && known.as_ref().is_some_and(is_ahead) {
            return self.begin_again(Outcome::Diverged, is_current).await;
        }
        let (outcome, listing) = self.ship(timeline, known).await?;
        let is_listed = |file: &&BackupFile| listing.backups.contains(file);
        let (held, lost): (Vec<&BackupFile>, Vec<_>) = reported.iter().partition(is_listed);
        let result = match outcome {
            Outcome::Shipped(last) => {
                self.has_followed = true;
                if is_current {
                    // If another member writes the pieces, the last one is up to an interval old.
                    let pending =
                        self.task.config.log_interval.filter(|_| last.index < applied.index);
                    let until = began - pending.map_or(0, |interval| interval.as_secs() as i64);
                    *lock(&self.task.state.stretch) = self.stretch(&listing, timeline, last, until);
                    self.forget(&lost).await;
                    if self.is_neglected(&listing) {
                        self.back_up().await;
                    }
                }
                Ok(())
            }
            // The next round shows whether the target or this member is right.
            Outcome::Broken if is_ahead(&listing) => Ok(()),
            Outcome::NoBackup if self.has_followed || held.is_empty() && !lost.is_empty() => {
                self.refill(is_current).await
            }
            _ => self.begin_again(outcome, is_current).await,
        };
        self.listing = Some(listing);
        result
    }

    /// Describes the range that has the entry `last`. The cluster has written nothing after that before
    /// `until`, which the target alone cannot show.
    fn stretch(
        &self,
        listing: &Listing,
        timeline: Timeline,
        last: LogId,
        until: i64,
    ) -> Option<Stretch> {
        let catalog = Catalog::new(listing, now());
        let mut ranges = catalog.of(timeline).enumerate();
        let (earlier, range) =
            ranges.find(|(_, it)| it.end.is_some_and(|(_, end)| end.index >= last.index))?;
        let from = range.first().latest?;
        let follows_gap = earlier > 0 && until - from < self.task.config.window.as_secs() as i64;
        Some(Stretch { from, until: until.max(from), follows_gap })
    }

    /// True if the scheduled backups have long gone to the targets of other members. The log here would
    /// otherwise grow without end, because retention follows a backup.
    fn is_neglected(&self, listing: &Listing) -> bool {
        let config = &self.task.config;
        let limit = config.window.max(2 * config.interval).as_secs() as i64;
        let anywhere = self.backups.1.unwrap_or(0).min(now());
        let cluster_id = self.task.identity.cluster_id;
        let here = listing.backups.iter().find(|file| file.cluster_id == cluster_id);
        here.is_some_and(|file| anywhere - file.time > limit)
            && self.has_waited()
            && self.task.own_report().error.is_none()
    }

    /// Takes backups that the target has lost out of this member's report. If the newest is among them, the
    /// next one becomes due.
    async fn forget(&self, lost: &[&BackupFile]) {
        // A backup that is in progress writes a new report anyway.
        if !lost.is_empty()
            && let Ok(_guard) = self.task.state.lock.try_lock()
        {
            let mut report = self.task.own_report();
            report.files.retain(|file| !lost.contains(&file));
            self.task.report(&report).await;
        }
    }

    async fn ship(
        &self,
        timeline: Timeline,
        known: Option<Listing>,
    ) -> anyhow::Result<(Outcome, Listing)> {
        let task = self.task.clone();
        let mut round = tokio::task::spawn_blocking(move || ship(&task, timeline, known));
        if let Ok(result) = timeout(ROUND_TIMEOUT, &mut round).await {
            return result?;
        }
        *lock(&self.task.state.stretch) = None;
        let time = text::humanize_duration(ROUND_TIMEOUT.as_secs());
        self.report(Some(format!(
            "a write has not ended within {time}; check the disk or its server"
        )))
        .await;
        // The thread cannot be ended, and a second one would hang, too.
        round.await?
    }

    /// Makes a backup in a target that was swapped or emptied.
    async fn refill(&mut self, is_current: bool) -> anyhow::Result<()> {
        if self.has_followed {
            self.last_own_backup = None;
        } else if self.task.own_report().error.is_some() {
            // The schedule repeats a backup that has failed.
            return Ok(());
        }
        self.begin_again(Outcome::Broken, is_current).await
    }

    /// Makes a backup from which the log can go on. That needs a quorum.
    async fn begin_again(&mut self, why: Outcome, is_current: bool) -> anyhow::Result<()> {
        *lock(&self.task.state.stretch) = None;
        if !is_current || matches!(why, Outcome::NoBackup) && !self.needs_first_backup() {
            return Ok(());
        }
        if matches!(why, Outcome::Diverged) {
            self.task.check_target().await?;
        }
        anyhow::ensure!(
            self.has_waited(),
            "it has no backup to follow; kvctl backups now makes one"
        );
        self.back_up().await;
        Ok(())
    }

    fn has_waited(&self) -> bool {
        self.last_own_backup.is_none_or(|last| last.elapsed() >= BACKUP_RETRY_PAUSE)
    }

    async fn back_up(&mut self) {
        (self.last_own_backup, self.has_followed) = (Some(Instant::now()), false);
        self.task.clone().back_up_now().await;
    }

    /// False while a scheduled backup is to come: the cluster's first, or the retry of one that has failed.
    fn needs_first_backup(&self) -> bool {
        let (_, newest) = self.backups;
        newest.is_some() && self.task.own_report().error.is_none()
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
