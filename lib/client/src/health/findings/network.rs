//! Rules about members that run and respond, while the network keeps them from serving.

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
            "if its network is down, reconnect it; if its address has changed, run \0sudo kvd init\0 on \
             {title}, which keeps the data"
        );
        // Only a quorum can put the new address into the member list.
        let others = || survey.members.iter().filter(|it| it.id != member.id && !it.is_learner);
        if others().any(|other| !survey.is_running(other)) {
            fix += "; if the other machines have new addresses too, run \0sudo kvd init --peers \
                    ADDRESS,ADDRESS,ADDRESS\0 on each instead, with the new addresses of all";
        }
        Some(Finding::new(Severity::Urgent, what, why, fix).notify(Topic::AWAY, Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}
