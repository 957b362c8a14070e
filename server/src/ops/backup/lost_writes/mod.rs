//! Notices that the cluster has gone back in time: a target has writes that the cluster lacks, because a disk
//! has lost them or an old copy of the files was started.
//!
//! A member checks its target in the background after each start, and whenever the archived log does not
//! fit its own. A loss is a replicated record, which stays open until `kvctl backups forget`. A restored
//! cluster inherits no records, so a restore ends the alarm and raises none.
//!
//! # Invariants
//! - A member makes no backup before its first check. That backup would land in the middle of the lost
//!   timeline, and retention would follow it.
//! - The target is listed before a read barrier, so a member that merely lags finds nothing.
//! - A loss is recorded before its evidence, the timeline, is given up.

mod evidence;
mod remedy;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use base::text;
use client::health::LostWrites;
use serde::{Deserialize, Serialize};
use store::datadir::DataDir;
use store::mvcc::Store;
use tokio::time::{sleep, timeout};

use self::evidence::Evidence;
use super::catalog::{Catalog, Range};
use super::listing::Listing;
use super::log::ROUND_TIMEOUT;
use super::log::comparison::divergence;
use super::log::pieces::Timeline;
use super::{BackupTask, REPORT_RETRY_PAUSE, records, targets};
use crate::config::Location;
use crate::consensus::Unavailable;
use crate::replica::Replica;
use crate::replica::records::{Record, now};

const RECORD: &str = "backup/lost";
const LOSSES_MAX: usize = 16;
/// Time for which the backups stay after a loss was dismissed. It does not count from the discovery, because
/// a machine that starts from an old card also starts with an old clock.
const HOLD_SECONDS: i64 = 7 * 24 * 3600;
const CHECK_RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Deserialize, Serialize)]
struct Loss {
    writes: LostWrites,
    /// Unix time in seconds.
    dismissed: Option<i64>,
}

impl Loss {
    fn is_held(&self, now: i64) -> bool {
        self.dismissed.is_none_or(|time| now - time <= HOLD_SECONDS)
    }
}

/// Oldest first.
fn record(store: &Store) -> Record<Vec<Loss>> {
    Record::read(store, RECORD.to_owned())
}

fn losses(store: &Store) -> impl Iterator<Item = Loss> {
    record(store).value.into_iter().flatten()
}

/// Returns the losses that have not been dismissed.
pub fn open(store: &Store) -> Vec<LostWrites> {
    losses(store).filter(|loss| loss.dismissed.is_none()).map(|loss| loss.writes).collect()
}

/// Returns the time up to which retention must keep all backups.
pub(super) fn held_until(store: &Store) -> Option<i64> {
    losses(store).filter(|loss| loss.is_held(now())).map(|loss| loss.writes.until).max()
}

pub async fn dismiss(replica: &Replica) -> Result<(), Unavailable> {
    let stored = record(&replica.store());
    let Some(mut losses) = stored.value.clone() else { return Ok(()) };
    for loss in &mut losses {
        loss.dismissed.get_or_insert(now());
    }
    // The swap is lost to another dismissal, or to a new loss, which the user has yet to see.
    stored.swap(replica, Some(&losses)).await.map(drop)
}

impl BackupTask {
    /// Makes the first check as soon as the target can be read. Backups and the log report why it cannot.
    pub(super) async fn check_target_at_start(self) {
        let mut pause = REPORT_RETRY_PAUSE;
        while self.check_target_once().await.is_err() {
            sleep(pause).await;
            pause = (2 * pause).min(CHECK_RETRY_PAUSE_MAX);
        }
    }

    /// Checks the target, unless this process has done so. Waits for a quorum.
    pub(super) async fn check_target_once(&self) -> anyhow::Result<()> {
        let check = || async {
            let is_forced = self.state.was_forced;
            if is_forced {
                until_stored(|| self.end_timeline()).await?;
            }
            let listing = self.read_listing().await?;
            until_stored(|| self.compare_with(&listing, is_forced)).await
        };
        self.state.first_check.get_or_try_init(check).await.copied()
    }

    /// Checks the target again. Waits for a quorum.
    pub(super) async fn check_target(&self) -> anyhow::Result<()> {
        let listing = self.read_listing().await?;
        until_stored(|| self.compare_with(&listing, false)).await
    }

    async fn end_timeline(&self) -> Result<bool, Unavailable> {
        self.replica.read_barrier().await?;
        let timeline = records::timeline(&self.replica.store());
        Ok(timeline.value.is_none() || timeline.swap(&self.replica, None).await?)
    }

    async fn read_listing(&self) -> anyhow::Result<Listing> {
        let task = self.clone();
        let read = move || {
            let mount_point = task.own_report().mount_point;
            let target =
                targets::open(&task.config, mount_point.as_deref(), task.snapshots.space(), 0, 0)?;
            match (Listing::read(&*target, None), &task.config.location) {
                // The log of another cluster may belong to another user.
                (Err(_), Location::Directory(_)) => {
                    let own = records::timeline(&task.replica.store()).value;
                    Listing::read(&*target, Some(own.unwrap_or(Timeline(0))))
                        .context("cannot read the directory")
                }
                (listing, _) => listing,
            }
        };
        timeout(ROUND_TIMEOUT, tokio::task::spawn_blocking(read)).await.with_context(|| {
            let time = text::humanize_duration(ROUND_TIMEOUT.as_secs());
            format!("the target has not responded within {time}; check the disk or its server")
        })??
    }

    /// Records what the cluster has lost, and ends a timeline that cannot go on. Returns false if another
    /// member has changed a record meanwhile.
    async fn compare_with(
        &self,
        listing: &Listing,
        is_deliberate: bool,
    ) -> Result<bool, Unavailable> {
        self.replica.read_barrier().await?;
        let timeline = records::timeline(&self.replica.store());
        let cuts = records::cut_timelines(&self.replica.store());

        let task = self.clone();
        let listing = listing.clone();
        let examine = move || task.examine(&listing, timeline.value);
        let (has_diverged, lost) =
            tokio::task::spawn_blocking(examine).await.map_err(|_| Unavailable::Stopped)?;

        for writes in lost {
            if !self.record_loss(Loss { writes, dismissed: is_deliberate.then(now) }).await? {
                return Ok(false);
            }
        }
        for (_, cut) in cuts {
            cut.swap(&self.replica, None).await?;
        }
        if has_diverged {
            tracing::warn!(
                "the backups have log entries that the cluster has lost; beginning a new timeline"
            );
            return timeline.swap(&self.replica, None).await;
        }
        Ok(true)
    }

    /// Returns whether the cluster has left `timeline`, and the writes that it lacks. Reads files.
    fn examine(&self, listing: &Listing, timeline: Option<Timeline>) -> (bool, Vec<LostWrites>) {
        let store = self.replica.store();
        let fork = timeline.and_then(|timeline| {
            let log = listing.log(timeline);
            let index = divergence(log, &self.wal, store.applied())?;
            Some((timeline, evidence::revision_before(log, index)))
        });
        let cuts = records::cut_timelines(&store).into_iter();
        let cuts = cuts.filter_map(|(revision, cut)| Some((cut.value?, revision)));

        let last_backup = records::newest_backup(&store).or_else(|| self.creation_time());
        let reported = losses(&store).map(|loss| loss.writes.until);
        let evidence = Evidence {
            forks: cuts.chain(fork).collect(),
            known_until: reported.fold(last_backup.unwrap_or_else(now), i64::max),
            revision: store.revision(),
            intact_timeline: if fork.is_some() { None } else { timeline },
        };

        let mut catalog = Catalog::new(listing, i64::MAX);
        catalog.ranges.retain(|range| range.cluster_id() == self.identity.cluster_id);
        let mut lost = evidence.lost_ranges(listing, &catalog);

        // Another cluster in the target proves nothing by itself, but it may continue what was lost.
        let all = Catalog::new(listing, i64::MAX);
        let successor = lost.iter().find_map(|(_, range)| evidence::successor(range, &all));
        lost.extend(successor.map(|range| (range.first().file.time, range)));

        let describe = |(since, range): (i64, &Range)| LostWrites {
            since,
            until: range.until,
            revision: range.revision,
            member: self.member.name.clone(),
            command: remedy::restore_command(&self.member, &self.config, listing, range),
        };
        (fork.is_some(), lost.into_iter().map(describe).collect())
    }

    /// Returns the Unix time in seconds at which the member's data was created or restored.
    fn creation_time(&self) -> Option<i64> {
        let file = DataDir::version_file(&self.member.data_dir).metadata().ok()?;
        Some(std::os::unix::fs::MetadataExt::mtime(&file))
    }

    async fn record_loss(&self, loss: Loss) -> Result<bool, Unavailable> {
        let stored = record(&self.replica.store());
        let mut losses = stored.value.clone().unwrap_or_default();
        let end = |loss: &Loss| (loss.writes.until, loss.writes.revision);
        if losses.iter().any(|known| end(known) == end(&loss)) {
            return Ok(true);
        }

        if loss.dismissed.is_none() {
            let writes = &loss.writes;
            tracing::error!(
                "{writes}; see kvctl doctor before you restore them with: {}",
                writes.command
            );
        }
        losses.push(loss);
        losses.drain(..losses.len().saturating_sub(LOSSES_MAX));
        stored.swap(&self.replica, Some(&losses)).await
    }
}

/// Repeats a change of records until it returns true.
async fn until_stored<F>(change: impl Fn() -> F) -> anyhow::Result<()>
where
    F: Future<Output = Result<bool, Unavailable>>,
{
    loop {
        let result = change().await;
        ensure!(result != Err(Unavailable::Stopped), "the member stops");
        if result == Ok(true) {
            return Ok(());
        }
        sleep(REPORT_RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_held_until_a_week_after_the_dismissal() {
        const DAY: i64 = 24 * 3600;
        let loss = |dismissed| Loss { writes: LostWrites::default(), dismissed };
        assert!(loss(None).is_held(400 * DAY));
        assert!(loss(Some(30 * DAY)).is_held(37 * DAY));
        assert!(!loss(Some(30 * DAY)).is_held(38 * DAY));
    }
}
