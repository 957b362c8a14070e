//! The rule about members that have been switched from etcd to kvd, and wait for the others.

use super::{Finding, Severity};
use crate::health::{Diagnosis, Survey};

pub(super) fn waiting(survey: &Survey) -> Vec<Finding> {
    let members = survey.members.iter();
    let members = members.filter_map(|it| Some((it.title(), &it.answer.as_ref().err()?.cause)));
    let endpoints = survey.unmatched_endpoints.iter().map(|it| (it.endpoint.clone(), &it.cause));

    let to_finding = |(title, cause): (String, &Diagnosis)| {
        let why = "this member serves no clients until the takeover is complete, and etcd serves them \
                   only while it runs on a majority";
        Finding::new(Severity::Urgent, format!("{title}: {}", cause.reason), why, &cause.advice)
    };
    members.chain(endpoints).filter(|(_, cause)| cause.is_takeover).map(to_finding).collect()
}
