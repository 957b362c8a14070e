//! Rules about scheduled backups.

use std::collections::BTreeSet;

use base::text;

use super::remedy::OR;
use super::steps::{at_voter, rebuild, save_and_stop};
use super::{Finding, Severity, Topic};
use crate::health::{Backups, LostWrites, Survey};

const WHY: &str = "if most members are lost, everything written since the last backup may be gone";

/// Seconds by which a backup may be later than two intervals, for the time that it takes.
const BACKUP_DELAY_SECONDS: f64 = 3600.0;

pub(super) fn failed_or_overdue(survey: &Survey) -> Vec<Finding> {
    let states = || {
        survey
            .answering()
            .filter_map(|(member, answer)| Some((member, &answer.metrics.as_ref().ok()?.backups)))
    };
    let failed = states().filter_map(|(member, backups)| {
        let what = format!(
            "the last backup of {} has failed: {}",
            member.title(),
            backups.error.as_ref()?
        );
        let fix =
            "fix its --backup-to target; the member retries automatically, and when it restarts";
        Some(Finding::new(Severity::Warning, what, WHY, fix).notify("backup", Some(member)))
    });
    let overdue = states().find_map(|(_, backups)| {
        let limit = 2.0 * backups.interval? + BACKUP_DELAY_SECONDS;
        let age = text::humanize_duration(backups.age.filter(|age| *age > limit)? as u64);
        let fix = "'\0kvctl backups\0' shows the directories, and why backups have failed";
        let what = format!("the newest backup is {age} old");
        Some(Finding::new(Severity::Warning, what, WHY, fix).notify(Topic::BACKUP_OVERDUE, None))
    });
    failed.chain(overdue).collect()
}

pub(super) fn lost_writes(survey: &Survey) -> Vec<Finding> {
    let metrics = survey.answers().flat_map(|answer| &answer.metrics);
    let losses: BTreeSet<&LostWrites> = metrics.flat_map(|it| &it.backups.lost_writes).collect();
    let to_finding = |lost: &LostWrites| {
        let why = "clients are working with outdated data; a disk has dropped writes, or kvd was started \
                   on an old card or an old copy of its files. Certificates that were revoked meanwhile \
                   may be valid again, so check kvctl cert list";
        let fix = format!(
            "if the disk with the newer data still works, stop kvd and put that back. {OR}To keep the present \
             data, run {} and the alarm ends. {OR}To get the lost writes back instead, which discards \
             everything written since, {}, and run {}",
            at_voter(survey, "backups forget"),
            save_and_stop(survey),
            rebuild(survey, &text::printable(&lost.member), &lost.command)
        );
        Finding::new(Severity::Urgent, lost.to_string(), why, fix).notify("lost-writes", None)
    };
    let mut newest_first = Vec::from_iter(losses);
    newest_first.sort_by_key(|lost| std::cmp::Reverse((lost.until, lost.revision)));
    newest_first.into_iter().map(to_finding).collect()
}

pub(super) fn gaps(survey: &Survey) -> Vec<Finding> {
    let gaps = survey.answering().filter_map(|(member, answer)| {
        let backups = &answer.metrics.as_ref().ok()?.backups;
        let age = text::humanize_duration(backups.restorable.filter(|_| backups.has_gap)? as u64);
        let what = format!("the backups of {} have a gap that ended {age} ago", member.title());
        let why = "a restore to a time in the gap gives older data";
        let fix =
            "nothing can fill it; '\0kvd restore --list <BACKUPS>\0' shows what can be restored";
        Some(Finding::new(Severity::Advice, what, why, fix))
    });
    gaps.collect()
}

/// Returns what the running members report, if each of them is known to make no backups.
fn reports_without_backups(survey: &Survey) -> Option<Vec<&Backups>> {
    let running = survey.members.iter().filter(|member| survey.is_running(member));
    let reports = running.map(|member| {
        let backups = &member.answer.as_ref().ok()?.metrics.as_ref().ok()?.backups;
        (backups.is_enabled == Some(false)).then_some(backups)
    });
    reports.collect::<Option<Vec<_>>>().filter(|reports| !reports.is_empty())
}

/// Finds a cluster in which no running member makes backups.
pub(super) fn missing(survey: &Survey) -> Vec<Finding> {
    let Some(reports) = reports_without_backups(survey) else { return Vec::new() };
    let finding = if reports.iter().any(|backups| backups.interval.is_some()) {
        // The member that is away causes a notification, and later the backup that is overdue.
        let fix = "start a member that has --backup-to, which '\0kvctl backups\0' names, or give that \
                   option to a running one";
        Finding::new(Severity::Warning, "no running member makes backups", WHY, fix)
    } else if reports.iter().any(|backups| backups.is_expected) {
        let what = "backups have ended: the members that made them were removed, or run without \
                    --backup-to";
        let fix =
            "give a member --backup-to; if you stopped them on purpose: \0kvctl backups forget\0";
        Finding::new(Severity::Warning, what, WHY, fix).notify(Topic::BACKUPS_ENDED, None)
    } else {
        let why = "kvctl undo takes back recent mistakes, but you need a backup if most members are \
                   lost, or if a mistake is older than the history";
        let fix = "give a member --backup-to with a directory on another disk, or an S3 bucket \
                   (docs/operate/backups.md)";
        Finding::new(Severity::Advice, "no member makes backups", why, fix)
    };
    vec![finding]
}
