//! The rule about certificate revocation lists.

use super::{Finding, Severity};
use crate::health::{Member, MemberAnswer, Survey};

pub(super) fn unreadable(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let reason = answer.metrics.as_ref().ok()?.revocation_list_error.as_ref()?;
        let what = format!("{} cannot read its revocation list: {reason}", member.title());
        let why = "it uses the list that it read last, so it accepts certificates that were revoked \
                   since then, and it will not start again";
        let fix = "put a complete list in DER or PEM there; the member reloads it by itself";
        Some(Finding::new(Severity::Urgent, what, why, fix).notify("revocation-list", Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}
