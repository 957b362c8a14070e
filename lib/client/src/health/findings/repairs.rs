//! Rules about damage that members have found in their own files.

use base::text::humanize_measured_duration;

use super::steps::card_change;
use super::{Finding, Severity, Topic};
use crate::health::{Member, REPAIR_MEMORY_DAYS, Repairs, Survey};

/// Time for which a single repair is reported.
const REPORTED_SECONDS: u64 = 24 * 3600;
/// Number of recent repairs from which a disk counts as failing.
const FAILING_REPAIRS: u32 = 3;

fn reports(survey: &Survey) -> impl Iterator<Item = (&Member, &Repairs)> {
    let answering = survey.answering();
    answering.filter_map(|(member, answer)| Some((member, &answer.metrics.as_ref().ok()?.repairs)))
}

pub(super) fn unhealed(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, repairs): (&Member, &Repairs)| {
        let what = format!("{} has a damaged file: {}", member.title(), repairs.unhealed.as_ref()?);
        let why = "the member still has all its data, but may not start again until a new snapshot has \
                   replaced that file";
        let fix = "do not restart it; the snapshot needs free disk space of twice the size of the data, \
                   and a quorum";
        Some(Finding::new(Severity::Urgent, what, why, fix).notify("damage", Some(member)))
    };
    reports(survey).filter_map(to_finding).collect()
}

pub(super) fn failing_disks(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, repairs): (&Member, &Repairs)| {
        let what = format!(
            "the disk of {} is failing: it has needed {} repairs in {REPAIR_MEMORY_DAYS} days",
            member.title(),
            repairs.count
        );
        let why = "a disk that keeps damaging files will soon damage more than kvd can repair";
        let fix =
            format!("check the power supply, and use a new card: {}", card_change(survey, member));
        Finding::new(Severity::Warning, what, why, fix).notify("failing-disk", Some(member))
    };
    reports(survey)
        .filter(|(_, repairs)| repairs.count >= FAILING_REPAIRS)
        .map(to_finding)
        .collect()
}

pub(super) fn recent(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, repairs): (&Member, &Repairs)| {
        let last = repairs.last.as_ref().filter(|last| last.age_seconds < REPORTED_SECONDS)?;
        let again = match repairs.count {
            ..=1 => String::new(),
            count => format!(" ({count} times in {REPAIR_MEMORY_DAYS} days)"),
        };
        let what = format!("{} has repaired itself{again}: {}", member.title(), last.damage);
        let why = format!("{} ago, {}", humanize_measured_duration(last.age_seconds), last.outcome);
        let fix = "if the machine has not lost power, look for disk errors in dmesg; this warning \
                   clears after a day";
        Some(Finding::new(Severity::Warning, what, why, fix).notify(Topic::REPAIR, Some(member)))
    };
    reports(survey).filter_map(to_finding).collect()
}
