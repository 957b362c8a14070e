//! Rules about machines that should take part in the cluster, and do not.

use base::text::printable;

use super::copies::diverged_revision;
use super::quorum::is_quorum_unknown;
use super::remedy::{OR, on};
use super::steps::{at_voter, is_from_init, replacement, service_command, then_join};
use super::{Finding, Severity, Topic, join_names};
use crate::health::{AwaitedMachine, Diagnosis, Member, Survey, UnreachableEndpoint};

/// Finds members that have a name and do not answer.
pub(super) fn unresponsive(survey: &Survey) -> Vec<Finding> {
    if is_quorum_unknown(survey) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for member in survey.members.iter().filter(|member| !member.name.is_empty()) {
        let Err(unreachable) = &member.answer else { continue };
        let successor = survey.successor(member);
        let is_only_out_of_reach = survey.is_running(member) && successor.is_none();
        if is_only_out_of_reach || diverged_revision(survey, member).is_some() {
            continue;
        }

        let (severity, why) = consequence(survey, member);
        let what = describe(survey, member, unreachable);
        let finding = Finding::new(severity, what, why, remedy(survey, member, &unreachable.cause));
        // The machine has been away all along, whatever ID its member has by now.
        let id = successor.map_or(member.id, |it| it.old_id);
        let topic = Topic { name: Topic::AWAY.to_owned(), member: Some(id) };
        findings.push(Finding { topic: Some(topic), ..finding });
    }
    findings
}

fn describe(survey: &Survey, member: &Member, unreachable: &UnreachableEndpoint) -> String {
    let title = member.title();
    let reason = &unreachable.cause.reason;
    match unreachable.endpoint.as_str() {
        _ if survey.successor(member).is_some() => {
            format!(
                "{title} does not answer: its old member was removed, and the replacement has not finished"
            )
        }
        _ if has_lost_writes(survey, member) => {
            format!("{title} has stopped: its disk has lost acknowledged writes")
        }
        "" => format!("{title} cannot be checked: {reason}"),
        endpoint => format!("{title} does not answer at {endpoint}: {reason}"),
    }
}

/// The member has told the leader so before it stopped. The leader has those writes, unless it runs
/// kvd 1.2, which also sets this metric for writes that it has lost itself.
fn has_lost_writes(survey: &Survey, member: &Member) -> bool {
    let mut metrics = survey.answers().flat_map(|answer| &answer.metrics);
    member.damage().is_none()
        && metrics.any(|it| it.lost_data == Some(member.id) && it.last_entry.is_some())
}

fn consequence(survey: &Survey, member: &Member) -> (Severity, String) {
    let (severity, why) = match survey.spare_voters() {
        _ if survey.is_standby(member) => (
            Severity::Warning,
            "a standby does not count towards the quorum, but its copy of the data is falling behind",
        ),
        _ if !survey.should_vote(member) => (
            Severity::Warning,
            "a learner does not count towards the quorum, but this one receives no data",
        ),
        None if survey.is_serving => (
            Severity::Warning,
            "the cluster has a quorum and serves requests, so this member may only be unreachable from here",
        ),
        None => (
            Severity::Urgent,
            "the quorum is lost: all writes fail, unless it is this machine that is cut off",
        ),
        Some(0) => {
            (Severity::Urgent, "if one more member fails, the quorum is lost, and all writes fail")
        }
        Some(spare) => {
            return (
                Severity::Warning,
                format!("{spare} more members may fail before the quorum is lost"),
            );
        }
    };
    (severity, why.to_owned())
}

fn remedy(survey: &Survey, member: &Member, cause: &Diagnosis) -> String {
    let title = member.title();
    let should_start = cause.reason == "connection refused" || survey.successor(member).is_some();
    let first = match should_start {
        true => format!("run {}", on(&title, &service_command(survey, "start"))),
        false => printable(&cause.advice),
    };
    let moved = match should_start {
        true => String::new(),
        false => format!("{OR}if its address has changed, run {}; ", on(&title, "sudo kvd init")),
    };
    let replace = replacement(survey, member);

    match survey.spare_voters() {
        // That machine may have the newer data, so it must not simply be replaced.
        _ if cause.stranger.is_some() => first,
        None if survey.is_serving => "run kvctl status on a member's machine".to_owned(),
        // The members cannot be changed, and the finding about the leader has the way out.
        None if cause.damage.is_some() => {
            "leave it running, so that its data can be compared".to_owned()
        }
        None => first,
        _ if survey.is_running(member) => "wait while it gets the data from the others".to_owned(),
        _ if has_lost_writes(survey, member) => {
            format!("replace it, with a new SD card: {replace}")
        }
        _ if cause.damage.is_some() => format!(
            "remove the reason for the wait, and it repairs itself; {OR}otherwise run {}, and {replace}",
            on(&title, &service_command(survey, "stop"))
        ),
        _ if is_from_init(survey) => format!(
            "{first}; {OR}if the machine is up, {} finds lost settings or a full disk; \
             if the member stops again, read its log and run doctor once more, because it may have the best \
             data; {moved}{OR}if it is lost permanently, or its files are unusable: {replace}",
            on(&title, "kvctl doctor")
        ),
        _ => format!(
            "{first}; if it stops by itself, read its log first, because it may have the best data; \
             {OR}if it is lost permanently: {replace}"
        ),
    }
}

/// Finds the machines that have not joined since the cluster was restored or recovered.
pub(super) fn awaited(survey: &Survey) -> Vec<Finding> {
    let leader =
        survey.leader().and_then(|leader| leader.answer.as_ref().ok()?.metrics.as_ref().ok());
    let Some(leader) = leader else { return Vec::new() };
    // One that runs the old cluster may have writes of its own, which the rule about two clusters considers.
    let is_idle =
        |machine: &&AwaitedMachine| leader.sightings.iter().all(|it| it.name != machine.name);
    let machines: Vec<&AwaitedMachine> = leader.awaited.iter().filter(is_idle).collect();
    if machines.is_empty() {
        return Vec::new();
    }

    let names = |is_meant: fn(&AwaitedMachine) -> bool| -> Vec<String> {
        machines.iter().filter(|it| is_meant(it)).map(|it| printable(&it.name)).collect()
    };
    let what = format!(
        "the cluster was restored or recovered, and still lacks {}",
        join_names(&names(|_| true))
    );
    let why = if machines.iter().any(|machine| machine.is_waiting) {
        "there are fewer copies of the data than before, and a damaged member of the old cluster cannot \
         join by itself"
    } else {
        "there are fewer copies of the data than before; if that is intended, this clears after a week"
    };
    let fix = if is_from_init(survey) {
        let token = at_voter(survey, &format!("member token create --uses {}", machines.len()));
        format!("run {token}{}", then_join(&names(|it| !it.is_standby), &names(|it| it.is_standby)))
    } else {
        format!(
            "to let a machine join, stop its old member, move its data directory aside, and run {}",
            at_voter(survey, "member add <NAME> --peer-urls <URL>")
        )
    };
    vec![Finding::new(Severity::Warning, what, why, fix)]
}
