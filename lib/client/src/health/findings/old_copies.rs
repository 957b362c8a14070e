//! Rules about the files that takeovers, restores, repairs and joins have set aside.

use base::text::{humanize_bytes, printable};

use super::remedy::on;
use super::{Finding, Severity, join_names};
use crate::health::{Member, MemberAnswer, OldCopy, Survey};

pub(super) fn unused(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let copies = copies_of(answer)?;
        let title = member.title();
        let what = format!("{title} has old copies of its files: {}", list(copies));
        let why = "kvd does not use them, but they take up space and contain secrets";
        let fix = if is_settled(survey) {
            format!(
                "once you are sure that no data is missing, run {}",
                on(&title, &command(copies))
            )
        } else {
            "keep them until all members are healthy and have caught up, because they may have the best data"
                .to_owned()
        };
        Some(Finding::new(Severity::Advice, what, why, fix))
    };
    survey.answering().filter_map(to_finding).collect()
}

/// Returns the first remedy for a member that is short of space, if it has old copies.
pub(super) fn make_room(survey: &Survey, member: &Member, answer: &MemberAnswer) -> Option<String> {
    let copies = copies_of(answer)?;
    let condition = if is_settled(survey) {
        "if no data is missing,"
    } else {
        "they may have the best data, so save them to another disk, and then"
    };
    Some(format!(
        "old copies take up space: {}; {condition} run {}",
        list(copies),
        on(&member.title(), &command(copies))
    ))
}

fn copies_of(answer: &MemberAnswer) -> Option<&[OldCopy]> {
    let copies = &answer.metrics.as_ref().ok()?.old_copies;
    (!copies.is_empty()).then_some(copies)
}

fn list(copies: &[OldCopy]) -> String {
    let describe =
        |copy: &OldCopy| format!("{} ({})", printable(&copy.path), humanize_bytes(copy.bytes));
    join_names(&copies.iter().map(describe).collect::<Vec<_>>())
}

fn command(copies: &[OldCopy]) -> String {
    let commands: Vec<String> = copies.iter().map(|copy| printable(&copy.command)).collect();
    commands.join(" && ")
}

/// True if all members have the cluster's data, and nothing suggests that other data is better.
fn is_settled(survey: &Survey) -> bool {
    let takes_part = |member: &Member| {
        survey.is_running(member) && (!member.is_learner || survey.is_standby(member))
    };
    let is_current = |answer: &MemberAnswer| {
        answer.status.leader != 0 && !answer.is_lagging && !matches!(answer.read, Some(Err(_)))
    };
    let mut metrics = survey.answers().flat_map(|answer| &answer.metrics);

    survey.members.iter().all(takes_part)
        && survey.answers().all(is_current)
        && !survey.alarms().iter().any(|alarm| alarm.contains("CORRUPT"))
        && metrics.all(|it| {
            it.backups.lost_writes.is_empty() && it.sightings.is_empty() && it.awaited.is_empty()
        })
}
