//! Scheduled backups: one of the members with `--backup-to` copies a snapshot file to its
//! [target](targets), and checks the copy.
//!
//! The members agree through [replicated records](records). A member that finds a backup due claims it,
//! makes it, and reports the result. The leader claims later than the others. A member whose attempt has
//! failed pauses, so that another one tries, and then tries again.
//!
//! Between two backups, the [log] follows. The [catalog] says what a target can restore, and
//! [retention] what stays there. A target may also show that the cluster has [lost writes](lost_writes).
//!
//! A client may also [request](BackupTask::back_up_now) a backup from a member. That needs no claim.
//!
//! # Invariants
//! - A backup is reported only after it was read back from the target and checked.
//! - A member makes one backup at a time.
//! - Older backups are removed only after that, and only those of this cluster.
//! - The store does not wait for the target, which may hang: the copy is made from a snapshot file.

pub mod catalog;
mod content;
pub mod files;
mod job;
pub mod listing;
pub mod log;
pub mod lost_writes;
pub mod records;
mod retention;
pub mod targets;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use base::text;
use store::wal::Wal;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{sleep, timeout};

use self::files::BackupFile;
use self::log::pieces::Timeline;
use self::records::{Claim, Report};
use self::retention::Retention;
use crate::config::{BackupConfig, Config};
use crate::consensus::Unavailable;
use crate::limits::BACKUP_TIMEOUT;
use crate::raft::Identity;
use crate::replica::Replica;
use crate::replica::records::now;
use crate::storage::snapshots::Snapshots;
use crate::telemetry::metrics::METRICS;

/// Interval at which a member checks if a backup is due, and its first pause after one has failed.
const BACKUP_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(15 * 60);
/// Number of the newest backups that stay in any case after a backup on request. The one before it may
/// be of the same hour, and the last from before a mistake.
const BACKUPS_SPARED_ON_REQUEST: usize = 10;

/// Checks by which the leader claims a backup later than the others.
const LEADER_DELAY_CHECKS: u32 = 3;

/// Pause between two attempts to store a report, which needs a leader.
const REPORT_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What the tasks of all client runtimes share.
#[derive(Default)]
pub struct BackupState {
    /// Held while the member makes a backup or changes its report.
    lock: Arc<Mutex<()>>,
    /// Held while the member copies its log, because each copy uses the same temporary file.
    shipping: std::sync::Mutex<()>,
    /// Unix time in seconds of the last backup that another member was seen to have put into this target.
    shared_backup_time: AtomicI64,
    /// Set once the target has been checked for [`lost_writes`].
    first_check: OnceCell<()>,
    /// True if `--force-new-cluster` has acted at this start, so any loss is deliberate.
    was_forced: bool,
    pub stretch: std::sync::Mutex<Option<log::Stretch>>,
}

impl BackupState {
    pub fn new(was_forced: bool) -> Self {
        Self { was_forced, ..Self::default() }
    }
}

#[derive(Clone)]
pub struct BackupTask {
    pub replica: Replica,
    pub identity: Identity,
    pub snapshots: Arc<Snapshots>,
    pub config: BackupConfig,
    /// All settings of the member.
    pub member: Arc<Config>,
    pub wal: Wal,
    pub state: Arc<BackupState>,
}

impl BackupTask {
    /// Makes backups for as long as the member runs.
    pub async fn run(self) {
        let check_interval = (self.config.interval / 10).min(BACKUP_CHECK_INTERVAL_MAX);
        self.publish_settings().await;
        tokio::spawn(self.clone().check_target_at_start());
        let first_pause = self.config.interval.min(BACKUP_RETRY_PAUSE);
        let (mut checks_while_due, mut pause) = (0, first_pause);
        loop {
            let is_due = self.is_due().await == Ok(true);
            checks_while_due = if is_due { checks_while_due + 1 } else { 0 };
            let may_claim =
                !self.should_defer_to_followers() || checks_while_due > LEADER_DELAY_CHECKS;
            if is_due
                && may_claim
                && let Some(report) = self.claim_and_back_up().await
            {
                if report.error.is_none() {
                    pause = first_pause;
                } else {
                    sleep(pause).await;
                    // Each attempt may write a snapshot file to the member's card.
                    pause = (2 * pause).min(self.config.interval);
                }
            }
            sleep(check_interval).await;
        }
    }

    /// Makes a backup after the one that is in progress, and returns the report. Once it has begun, it
    /// goes on if the future is dropped.
    pub async fn back_up_now(self) -> Report {
        let guard = self.state.lock.clone().lock_owned().await;
        let task = tokio::spawn(async move {
            // Two backups of one second may have the same name, and a failure would remove both.
            if records::newest_backup(&self.replica.store()) == Some(now()) {
                sleep(Duration::from_secs(1)).await;
            }
            let report = self.back_up(BACKUPS_SPARED_ON_REQUEST).await;
            drop(guard);
            report
        });
        let stopped = |_| Report { error: Some("the member stops".into()), ..Report::default() };
        task.await.unwrap_or_else(stopped)
    }

    /// Returns `None` if the backup that was due is not this member's to make.
    async fn claim_and_back_up(&self) -> Option<Report> {
        let _guard = self.state.lock.lock().await;
        match self.claim().await {
            Ok(true) => Some(self.back_up(0).await),
            _ => None,
        }
    }

    /// True if this member is the leader, and there are others that may make the backup.
    fn should_defer_to_followers(&self) -> bool {
        self.replica.status().leader == self.identity.member_id
            && self.replica.store().members().len() > 1
    }

    /// Stores this member's options before its first backup, for a member that replaces it.
    async fn publish_settings(&self) {
        while self.replica.read_barrier().await.is_err_and(|why| why != Unavailable::Stopped) {
            sleep(REPORT_RETRY_PAUSE).await;
        }
        let _guard = self.state.lock.lock().await;
        self.report(&self.own_report()).await;
    }

    /// Returns the stored report with the present options.
    fn own_report(&self) -> Report {
        let directory = self.config.location.to_string();
        let stored = records::report(&self.replica.store(), self.identity.member_id).value;
        let before = stored.filter(|it| it.directory == directory).unwrap_or_default();
        let (settings, interval) = (self.config.given.clone(), Some(self.config.interval));
        let log_error = before.log_error.filter(|_| self.config.log_interval.is_some());
        Report { directory, settings, interval, log_error, ..before }
    }

    async fn is_due(&self) -> Result<bool, Unavailable> {
        let is_due = || {
            let reports = records::reports(&self.replica.store());
            let reports = reports.iter().map(|(member, report)| (member.id, report));
            records::is_due(reports, self.identity.member_id, self.config.interval, now())
        };
        if !is_due() {
            // A target with archived WAL stays current, and `log` gives it the backups that it needs.
            return Ok(self.config.log_interval.is_none() && self.is_target_behind().await);
        }
        self.replica.read_barrier().await?;
        Ok(is_due())
    }

    /// True if this member's target is an interval or more behind that of another member. Only its content
    /// shows whether a target is shared, because the same path may be another disk on each machine.
    async fn is_target_behind(&self) -> bool {
        let Some(newest) = records::newest_backup(&self.replica.store()) else { return false };
        let interval = self.config.interval.as_secs() as i64;
        let is_current = |time: i64| newest.min(now()) - time < interval && time - now() < interval;

        let has_own = self.own_report().files.iter().any(|file| is_current(file.time));
        if has_own || is_current(self.state.shared_backup_time.load(Ordering::Relaxed)) {
            return false;
        }

        // A target that cannot be listed counts as empty, so that the attempt at a backup reports why.
        let files = self.list_target().await.unwrap_or_default();
        let mut of_cluster = files.iter().filter(|it| it.cluster_id == self.identity.cluster_id);
        let Some(shared) = of_cluster.find(|file| is_current(file.time)) else { return true };
        self.state.shared_backup_time.store(shared.time, Ordering::Relaxed);
        false
    }

    async fn list_target(&self) -> anyhow::Result<Vec<BackupFile>> {
        let task = self.clone();
        let list = move || targets::open(&task.config, None, task.snapshots.space(), 0, 0)?.list();
        timeout(BACKUP_TIMEOUT, tokio::task::spawn_blocking(list)).await??
    }

    /// Claims the backup that is due. Returns false if another member makes it, or has made it.
    async fn claim(&self) -> Result<bool, Unavailable> {
        let (own, claim) = (self.identity.member_id, records::claim(&self.replica.store()));
        let is_taken = claim.value.is_some_and(|Claim { member_id, time }| {
            member_id != own && now().abs_diff(time) < self.claim_lifetime().as_secs()
        });
        // A member reports its backup before it releases its claim.
        if is_taken || !self.is_due().await? {
            return Ok(false);
        }
        claim.swap(&self.replica, Some(&Claim { member_id: own, time: now() })).await
    }

    /// Time after which the claim of a member that has stopped is ignored.
    fn claim_lifetime(&self) -> Duration {
        (2 * self.config.interval).min(BACKUP_TIMEOUT)
    }

    /// Makes a backup and reports it. The newest `spared` backups stay in any case.
    async fn back_up(&self, spared: usize) -> Report {
        if let Err(error) = self.check_target_once().await {
            let report = self.failed(self.own_report(), format!("{error:#}"));
            self.report(&report).await;
            return report;
        }
        if self.config.log_interval.is_some() {
            self.begin_timeline().await;
        }
        let before = self.own_report();
        let held_until = lost_writes::held_until(&self.replica.store());
        let job = job::Job {
            store_handle: self.replica.store_handle(),
            snapshots: self.snapshots.clone(),
            config: self.config.clone(),
            identity: self.identity,
            mount_point: before.mount_point.clone(),
            reserve: self.replica.disk().low_bytes(),
            retention: Retention {
                keep: self.config.keep,
                window: self.config.window,
                spared,
                held_until,
            },
        };
        let mut task = tokio::task::spawn_blocking(move || job.run());
        let result = match timeout(BACKUP_TIMEOUT, &mut task).await {
            Ok(result) => result,
            Err(_) => {
                let time = text::humanize_duration(BACKUP_TIMEOUT.as_secs());
                let why = format!("it has not ended within {time}; check the disk or its server");
                self.report(&self.failed(before.clone(), why)).await;
                // The thread cannot be ended, and a second one would hang, too.
                task.await
            }
        };
        let report = match result.map_err(anyhow::Error::from).flatten() {
            Ok(job::JobResult { mount_point, files, removal_error }) => {
                let report = Report { mount_point, files, error: None, ..before };
                match removal_error {
                    Some(error) => self.failed(
                        report,
                        format!("it was made, but old ones cannot be removed: {error:#}"),
                    ),
                    None => report,
                }
            }
            Err(error) => self.failed(before, format!("{error:#}")),
        };
        self.report(&report).await;
        report
    }

    /// Gives the cluster a timeline if it has none. If that fails, no log follows the backup.
    async fn begin_timeline(&self) {
        let timeline = records::timeline(&self.replica.store());
        if timeline.value.is_none() {
            let _ = timeline.swap(&self.replica, Some(&Timeline(rand::random()))).await;
        }
    }

    fn failed(&self, before: Report, why: String) -> Report {
        METRICS.disk.failed_backups.add(1);
        tracing::warn!(directory = before.directory, "the backup has failed: {why}");
        Report { error: Some(why), ..before }
    }

    /// Stores the report, and releases the claim.
    async fn report(&self, report: &Report) {
        let own = self.identity.member_id;
        let store = async || {
            self.replica.read_barrier().await?;
            let old = records::report(&self.replica.store(), own);
            let is_stored = old.value.as_ref() == Some(report);
            if !is_stored && !old.swap(&self.replica, Some(report)).await? {
                return Err(Unavailable::Timeout);
            }
            let claim = records::claim(&self.replica.store());
            if claim.value.is_some_and(|claim| claim.member_id == own) {
                claim.swap(&self.replica, None).await?;
            }
            records::remove_of_former_members(&self.replica).await
        };
        while store().await.is_err_and(|why| why != Unavailable::Stopped) {
            sleep(REPORT_RETRY_PAUSE).await;
        }
    }
}
