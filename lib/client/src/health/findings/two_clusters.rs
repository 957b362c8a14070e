//! The rule about a second cluster that runs beside this one, usually after a restore or a recovery.

use std::collections::{BTreeMap, BTreeSet};

use base::text::printable;

use super::members::{is_from_init, service_command};
use super::{Finding, Severity, Topic, join_names};
use crate::health::{Age, Sighting, Survey, without_scheme};

/// Returns one finding for each other cluster.
pub(super) fn other_clusters(survey: &Survey) -> Vec<Finding> {
    let mut by_cluster: BTreeMap<u64, Vec<&Sighting>> = BTreeMap::new();
    for sighting in sightings(survey) {
        by_cluster.entry(sighting.cluster_id).or_default().push(sighting);
    }
    by_cluster.values().map(|members| finding(survey, members)).collect()
}

/// Withholds the usual remedies for missing members from a cluster that may have been superseded. They
/// would give it a quorum, create a third cluster, or replace the machine that has the newer data.
pub(super) fn postpone_repairs(survey: &Survey, findings: &mut [Finding]) {
    if sightings(survey).all(|sighting| sighting.age == Age::Older) {
        return;
    }

    let is_about_members = |topic: &Topic| [Topic::AWAY, Topic::LEADER].contains(&&*topic.name);
    for finding in findings.iter_mut().filter(|it| it.topic.as_ref().is_some_and(is_about_members))
    {
        let fix = "two clusters are running; decide which one to keep before you start or change any member";
        let postponed = Finding::new(finding.severity, &finding.what, &finding.why, fix);
        *finding = Finding { topic: finding.topic.take(), ..postponed };
    }
}

fn sightings(survey: &Survey) -> impl Iterator<Item = &Sighting> {
    survey.answers().flat_map(|answer| &answer.metrics).flat_map(|metrics| &metrics.sightings)
}

/// `members` belong to one cluster, and there is at least one.
fn finding(survey: &Survey, members: &[&Sighting]) -> Finding {
    let Sighting { cluster_id, age, .. } = members[0];
    let describe =
        |it: &&Sighting| printable(format!("{} ({})", it.name, without_scheme(&it.peer_url)));
    let theirs: BTreeSet<String> = members.iter().map(describe).collect();
    let theirs = join_names(&Vec::from_iter(theirs));
    let ours: Vec<String> = survey.answering().map(|(member, _)| member.title()).collect();
    let ours = join_names(&ours);

    let comparison = match age {
        Age::Older => "is newer than",
        Age::Newer => "is older than",
        Age::Unknown => "may be older or newer than",
    };
    let what = format!(
        "two clusters are running: this one, on {ours}, {comparison} cluster {cluster_id:x} on {theirs}"
    );

    let why = if survey.leader().is_some() && members.iter().any(|member| member.has_leader) {
        "both accept writes, which are never merged, so clients see different data depending on the \
         machine they reach"
    } else {
        "a cluster without a leader still serves stale reads, and accepts writes of its own as soon as \
         a majority of its members is back"
    };

    let fix = remedy(survey, *age, &ours, &theirs);
    Finding::new(Severity::Urgent, what, why, fix).notify("two-clusters", None)
}

fn remedy(survey: &Survey, age: Age, ours: &str, theirs: &str) -> String {
    let save = "either may have writes that the other lacks, so first run \0=kvctl snapshot save <FILE>\0 \
                on a machine of each";
    let stop = service_command(survey, "stop");
    let rejoin = if is_from_init(survey) {
        "To rejoin a stopped machine, run \0=kvctl member token create\0 in the cluster that you keep, or \
         \0=kvctl member replace <NAME>\0 if that still lists it; the command that it prints sets the old data \
         aside"
    } else {
        "To rejoin a stopped machine, move its data directory aside, and add it as a new member of the \
         cluster that you keep"
    };

    let keep_newer = |older: &str, newer: &str| {
        format!(
            "To keep the newer cluster, run \0{stop}\0 on {older}; if it was only a rehearsal, stop \
             {newer} instead"
        )
    };
    let choose = match age {
        Age::Older => keep_newer(theirs, ours),
        Age::Newer => keep_newer(ours, theirs),
        Age::Unknown => {
            format!(
                "Compare their data, and run \0{stop}\0 on the machines of the one that you give up"
            )
        }
    };
    format!("{save}. {choose}. {rejoin}")
}
