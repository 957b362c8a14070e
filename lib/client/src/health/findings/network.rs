//! Rules about members that run and respond, while the network keeps them from serving.

use super::remedy::{OR, on, on_each};
use super::{Finding, Severity, Topic};
use crate::health::{Member, MemberAnswer, Survey};

/// Returns an advertised address that the member's machine no longer has.
pub(super) fn lost_address(answer: &MemberAnswer) -> Option<&str> {
    answer.metrics.as_ref().ok()?.lost_address.as_deref()
}

pub(super) fn changed_addresses(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let title = member.title();
        let what = format!("{title} no longer has its address {}", lost_address(answer)?);
        let why = "members and clients on other machines look for it there, and cannot reach it";

        let mut fix = format!(
            "if its network is down, reconnect it; if its address has changed, run {}, which keeps the data",
            on(&title, "sudo kvd init")
        );
        // Only a quorum can put the new address into the member list.
        let others = || survey.members.iter().filter(|it| it.id != member.id && !it.is_learner);
        if others().any(|other| !survey.is_running(other)) {
            let all: Vec<String> = survey.members.iter().map(Member::title).collect();
            fix += &format!(
                "; {OR}if the other machines have new addresses too, run {} instead, listing all the new \
                 addresses",
                on_each(&all, "sudo kvd init --peers <ADDRESS,ADDRESS,ADDRESS>")
            );
        }
        Some(Finding::new(Severity::Urgent, what, why, fix).notify(Topic::AWAY, Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

/// Finds voters that fail linearizable reads. Their status may show nothing wrong.
pub(super) fn failed_reads(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let reason = answer.read.as_ref()?.as_ref().err()?;
        // Other rules report a missing leader, unless only a read has shown that the cluster has one.
        let is_reported_as_leaderless =
            answer.status.leader == 0 && (survey.leader().is_some() || !survey.is_serving);
        if is_reported_as_leaderless || lost_address(answer).is_some() {
            return None;
        }

        let title = member.title();
        let what = format!("{title} fails linearizable reads: {reason}");
        let why = "it responds to status requests, but its clients get errors or wait";
        let fix = match failed_connections(survey).as_str() {
            "" => format!(
                "see the log of {title}, and check its disk and its connection to the leader"
            ),
            failures => format!(
                "check the firewalls: each member must be able to connect to the peer URLs of all \
                 others, which '\0kvctl member list\0' shows{failures}"
            ),
        };
        Some(Finding::new(Severity::Urgent, what, why, fix).notify(Topic::AWAY, Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

/// Returns a sentence for each member that another cannot reach, to be appended to a remedy.
pub(super) fn failed_connections(survey: &Survey) -> String {
    let failures = survey.answering().flat_map(|(member, answer)| {
        let peers = answer.metrics.iter().flat_map(|metrics| &metrics.unreachable_peers);
        peers.map(|peer| format!(". {} cannot reach {peer}", member.title()))
    });
    failures.collect()
}

pub(super) fn hidden_members(survey: &Survey) -> Vec<Finding> {
    if !survey.is_behind_proxy {
        return Vec::new();
    }
    let what = "the endpoint is a proxy that hides the members of the cluster";
    let why = "only the member that has answered through it was checked";
    let fix = "pass the address of a member in --endpoints, or run this command on its machine";
    vec![Finding::new(Severity::Warning, what, why, fix)]
}
