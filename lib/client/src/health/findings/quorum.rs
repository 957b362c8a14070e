//! Rules about a cluster that has no quorum, or seems to have none from here.

use super::copies::{diverged_revision, extent, is_present, recover_best};
use super::remedy::{OR, on, on_each};
use super::steps::{is_from_init, service_command, titles};
use super::{Finding, Severity, Topic, join_names, network};
use crate::health::damage::rebuilds;
use crate::health::{Member, MemberAnswer, Stranger, Survey};

pub(super) fn no_leader(survey: &Survey) -> Vec<Finding> {
    let has_leader = survey.answers().any(|answer| answer.status.leader != 0);
    if survey.members.is_empty() || has_leader || survey.is_serving || is_quorum_unknown(survey) {
        return Vec::new();
    }

    let diverged = survey.members.iter().find(|it| diverged_revision(survey, it).is_some());
    let fix = if survey.spare_voters().is_some() {
        format!(
            "check the network between the members: each must reach the peer URLs of all others, which \
             '\0kvctl member list\0' shows{}",
            network::failed_connections(survey)
        )
    } else if let Some(rebuilt) = rebuilt_machine(survey) {
        format!(
            "do not recover again, because a newer cluster is running; {} says how to join it",
            on(&rebuilt.title(), "kvctl doctor")
        )
    } else if let Some(member) = diverged {
        format!("first decide whether to keep the data of {}", member.title())
    } else {
        regain_quorum(survey)
    };
    let why =
        "without a leader, writes and linearizable reads fail, and serializable reads may be stale";
    vec![
        Finding::new(Severity::Urgent, "the cluster has no leader", why, fix)
            .notify(Topic::LEADER, None),
    ]
}

/// Returns a member at whose address a cluster answers that was restored or recovered later than this one.
fn rebuilt_machine(survey: &Survey) -> Option<&Member> {
    let revisions = survey.members.iter().filter_map(extent).map(|extent| extent.revision);
    let own = revisions.chain(survey.answers().map(|answer| answer.header.revision)).max()?;
    survey.members.iter().find(|member| match member.stranger() {
        Some(Stranger::OfOtherCluster { revision }) => rebuilds(revision) > rebuilds(own),
        _ => false,
    })
}

/// A recovery comes last: a member that starts may complete the quorum, or have the best data.
fn regain_quorum(survey: &Survey) -> String {
    let is_silent = |it: &&Member| !it.name.is_empty() && !survey.is_running(it) && !is_present(it);
    let silent = titles(&Vec::from_iter(survey.members.iter().filter(is_silent)));
    if silent.is_empty() {
        return format!(
            "too few members can vote, so create a new cluster: {}",
            recover_best(survey)
        );
    }

    let moved = match is_from_init(survey) {
        true => format!("{OR}if the addresses have changed: \0kvd init --help\0; "),
        false => String::new(),
    };
    format!(
        "run {}; {moved}{OR}if that does not help, run {}, because this machine may be cut off from a \
         majority that works; {OR}only if a majority is lost permanently or damaged, {}. {OR}Or start from a \
         backup: \0kvd restore --help\0",
        on_each(&silent, &service_command(survey, "start")),
        on_each(&silent, "kvctl doctor"),
        recover_best(survey)
    )
}

/// Returns the voters that run, and with which TLS fails, each with the reason.
fn tls_failures(survey: &Survey) -> Vec<(&Member, &str)> {
    let failed = survey.voters().into_iter().filter_map(|voter| {
        let cause = &voter.answer.as_ref().err()?.cause;
        (cause.is_tls_failure || cause.server_time.is_some()).then_some((voter, &*cause.reason))
    });
    failed.collect()
}

/// True if too few members answer for a quorum, but those with which TLS fails may have one. A machine
/// with a wrong clock sees its cluster like this: the certificates of all others seem to have expired.
pub(super) fn is_quorum_unknown(survey: &Survey) -> bool {
    let voters = survey.voters();
    let quorum = voters.len() / 2 + 1;
    let running = voters.iter().filter(|member| survey.is_running(member)).count();
    let failing = tls_failures(survey).len();
    // Connections from before the failure stay open, so the leader may count both.
    let connected = if survey.leader().is_some() { running } else { 0 };
    running < quorum && connected + failing >= quorum
}

/// Finds members that are separated from the majority by failures of TLS.
pub(super) fn separated_by_tls(survey: &Survey) -> Vec<Finding> {
    let failures = tls_failures(survey);
    let Some((_, reason)) = failures.first().filter(|_| is_quorum_unknown(survey)) else {
        return Vec::new();
    };
    let others: Vec<String> = failures.iter().map(|(member, _)| member.title()).collect();
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let (title, others) = (member.title(), join_names(&others));
        let what = match answer.status.leader {
            0 => format!("{title} has no leader, and TLS with {others} fails: {reason}"),
            _ => format!("{title} has a leader, but TLS with {others} fails: {reason}"),
        };
        let why = "writes through a member fail while it cannot connect to the leader; the other \
                   members are running, and may have a leader";
        let fix = format!(
            "check the clock of {title} (timedatectl), then the certificates; kvctl status on another \
             machine shows the other members"
        );
        Finding::new(Severity::Urgent, what, why, fix).notify(Topic::AWAY, Some(member))
    };
    survey.answering().map(to_finding).collect()
}
