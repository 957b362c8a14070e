//! The replicated records about backups: a report of each member, the claim of the one that makes a
//! backup, the timeline of the log, and a mark that a member has stopped making them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::mvcc::{CUT_TIMELINE_PREFIX, Member, Store};

use super::files::BackupFile;
use super::log::pieces::{TIMELINE_RECORD, Timeline};
use crate::consensus::Unavailable;
use crate::replica::Replica;
use crate::replica::records::Record;

const CLAIM: &str = "backup/claim";
const ENDED: &str = "backup/ended";
pub const REPORT_PREFIX: &str = "backup/member/";

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct Claim {
    pub(super) member_id: u64,
    /// Unix time in seconds.
    pub(super) time: i64,
}

/// The state of a member's target after its last attempt.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Report {
    /// A path, or a URL of S3.
    pub directory: String,
    /// The member's options for backups, for one that replaces it.
    pub settings: BTreeMap<String, String>,
    pub interval: Option<Duration>,
    /// The mount point of the directory at the last backup.
    pub mount_point: Option<PathBuf>,
    /// Newest first.
    pub files: Vec<BackupFile>,
    /// Reason why the last attempt failed.
    pub error: Option<String>,
    /// Reason why the log does not follow the backups.
    pub log_error: Option<String>,
}

impl Report {
    pub fn failure(&self) -> Option<String> {
        let of_log =
            || self.log_error.as_ref().map(|why| format!("the log does not follow it: {why}"));
        self.error.clone().or_else(of_log)
    }
}

pub fn timeline(store: &Store) -> Record<Timeline> {
    Record::read(store, TIMELINE_RECORD.to_owned())
}

/// Returns the timelines that repairs have ended, each after the last revision that was kept.
pub(super) fn cut_timelines(store: &Store) -> Vec<(i64, Record<Timeline>)> {
    let read = |(revision, _): (String, _)| {
        let record = Record::read(store, format!("{CUT_TIMELINE_PREFIX}{revision}"));
        Some((revision.parse().ok()?, record))
    };
    store.records(CUT_TIMELINE_PREFIX).into_iter().filter_map(read).collect()
}

pub(super) fn claim(store: &Store) -> Record<Claim> {
    Record::read(store, CLAIM.to_owned())
}

pub fn report(store: &Store, member_id: u64) -> Record<Report> {
    Record::read(store, format!("{REPORT_PREFIX}{member_id:x}"))
}

/// Gives a new member the options and the mount point of the one that it replaces: the new machine may lack
/// the disk, and has no line for it in its fstab. Returns the options. It can be repeated, also after the
/// old member's report was removed.
pub async fn inherit(
    replica: &Replica,
    old_id: u64,
    new_id: u64,
) -> Result<BTreeMap<String, String>, Unavailable> {
    let (old, new) = (report(&replica.store(), old_id), report(&replica.store(), new_id));
    let Some(Report { directory, settings, mount_point, .. }) = old.value else {
        return Ok(new.value.unwrap_or_default().settings);
    };
    let inherited = Report { directory, settings, mount_point, ..Report::default() };
    new.swap(replica, Some(&inherited)).await?;
    Ok(inherited.settings)
}

/// Returns the reports of the present members.
pub fn reports(store: &Store) -> Vec<(Member, Report)> {
    let with_report =
        |member: Member| report(store, member.id).value.map(|report| (member, report));
    store.members().into_iter().filter_map(with_report).collect()
}

/// Returns the time of the newest backup in the directory of a present member.
pub fn newest_backup(store: &Store) -> Option<i64> {
    let newest = |(_, report): (_, Report)| report.files.first().map(|file| file.time);
    reports(store).into_iter().filter_map(newest).max()
}

/// True if no member has a backup of the last interval, or if this member has failed and has none. A
/// backup from the future was made with another clock, and counts only if it is less than an
/// interval ahead.
pub(super) fn is_due<'a>(
    reports: impl Iterator<Item = (u64, &'a Report)> + Clone,
    own_id: u64,
    interval: Duration,
    now: i64,
) -> bool {
    let is_recent = |report: &Report| {
        report.files.first().is_some_and(|file| now.abs_diff(file.time) < interval.as_secs())
    };
    let has_failed =
        |(id, report): (u64, &Report)| id == own_id && report.error.is_some() && !is_recent(report);
    reports.clone().any(has_failed) || !reports.into_iter().any(|(_, report)| is_recent(report))
}

/// Returns the shortest interval of the present members that make backups.
pub fn interval(store: &Store) -> Option<Duration> {
    reports(store).into_iter().filter_map(|(_, report)| report.interval).min()
}

fn ended(store: &Store) -> Record<bool> {
    Record::read(store, ENDED.to_owned())
}

/// True if a present or former member has had `--backup-to`. The report of a former member stays until
/// another member reports.
pub fn are_expected(store: &Store) -> bool {
    ended(store).value.is_some() || !store.records(REPORT_PREFIX).is_empty()
}

/// Replaces the report of a member that was started without `--backup-to` by the mark, so that its
/// backups do not count as overdue. After an error, the next start tries again.
pub async fn remove_own(replica: Replica, member_id: u64) {
    let own = report(&replica.store(), member_id);
    let mark = ended(&replica.store());
    // The swap of the mark is lost only to another member that sets it.
    if own.value.is_some() && mark.swap(&replica, Some(&true)).await.is_ok() {
        let _ = own.swap(&replica, None).await;
    }
}

/// Removes all but the reports of present members.
pub async fn forget(replica: &Replica) -> Result<(), Unavailable> {
    replica.read_barrier().await?;
    let mark = ended(&replica.store());
    mark.swap(replica, None).await?;
    // Also those of the cluster before a restore, which were never removed from this one.
    remove_reports(replica, |store, id| store.members().iter().all(|member| member.id != id)).await
}

pub(super) async fn remove_of_former_members(replica: &Replica) -> Result<(), Unavailable> {
    remove_reports(replica, Store::is_removed).await
}

async fn remove_reports(
    replica: &Replica,
    is_former: fn(&Store, u64) -> bool,
) -> Result<(), Unavailable> {
    let listed = replica.store().records(REPORT_PREFIX).into_iter();
    for id in listed.filter_map(|(id, _)| u64::from_str_radix(&id, 16).ok()) {
        if is_former(&replica.store(), id) {
            let former = report(&replica.store(), id);
            former.swap(replica, None).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each report is the time of a member's newest backup, and whether its last attempt failed.
    fn is_due_for_first(reports: &[(i64, bool)]) -> bool {
        let report = |(time, has_failed): &(i64, bool)| Report {
            files: vec![BackupFile {
                cluster_id: 1,
                time: *time,
                revision: 1,
                bytes: 1,
                is_encrypted: false,
            }],
            error: has_failed.then(String::new),
            ..Report::default()
        };
        let reports: Vec<Report> = reports.iter().map(report).collect();
        is_due((0..).zip(&reports), 0, Duration::from_secs(100), 1000)
    }

    #[test]
    fn a_backup_from_the_future_makes_none_due_beside_a_recent_one() {
        assert!(is_due_for_first(&[(900, false), (9000, false)]));
        assert!(!is_due_for_first(&[(990, false), (9000, false)]));
    }

    #[test]
    fn a_member_that_has_failed_tries_again_until_it_has_a_backup() {
        assert!(is_due_for_first(&[(0, true), (990, false)]));
        assert!(!is_due_for_first(&[(0, false), (990, false), (0, true)]));
        assert!(!is_due_for_first(&[(990, true)]), "only old backups could not be removed");
    }
}
