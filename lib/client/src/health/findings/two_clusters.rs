//! The rule about a second cluster that runs beside this one, usually after a restore or a recovery.

use std::collections::{BTreeMap, BTreeSet};

use base::text::printable;

use super::remedy::{OR, on, on_each};
use super::steps::{at_voter, is_from_init, replacement, service_command, then_join};
use super::{Finding, Severity, Topic, join_names};
use crate::health::{Age, Sighting, Survey, without_scheme};

const SAVE: &str = "kvctl snapshot save <FILE>";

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

    let fix = remedy(survey, members);
    Finding::new(Severity::Urgent, what, why, fix).notify("two-clusters", None)
}

fn remedy(survey: &Survey, members: &[&Sighting]) -> String {
    let ours: Vec<String> = survey.answering().map(|(member, _)| member.title()).collect();
    let theirs = Vec::from_iter(BTreeSet::from_iter(members.iter().map(|it| printable(&it.name))));
    let stop = service_command(survey, "stop");
    let (older, newer) = match members[0].age {
        Age::Older => (&theirs, &ours),
        Age::Newer => (&ours, &theirs),
        Age::Unknown => {
            return format!(
                "either may have writes that the other lacks, so first run {}. Compare their data, and stop \
                 the members of the one that you give up ({stop}). kvctl doctor in the other then says how \
                 they rejoin",
                on_each(&[ours[0].clone(), theirs[0].clone()], SAVE)
            );
        }
    };

    let rejoin = match members[0].age {
        _ if !is_from_init(survey) => {
            "; to rejoin a stopped machine, move its data directory aside, and add it as a new member".to_owned()
        }
        Age::Older => older.iter().map(|name| format!("; then run {}", rejoin(survey, name))).collect(),
        _ => format!("; {} then says how to join it", on(&newer[0], "kvctl doctor")),
    };
    format!(
        "either may have writes that the other lacks. {OR}To keep the newer cluster, run {}, and {}{rejoin}. \
         {OR}If it was only a rehearsal, stop {} instead",
        on(&older[0], SAVE),
        on_each(older, &stop),
        join_names(newer)
    )
}

/// Returns the commands with which a stopped machine joins the surveyed cluster. They set its data aside.
fn rejoin(survey: &Survey, name: &str) -> String {
    if let Some(listed) = survey.members.iter().find(|member| member.title() == name) {
        return replacement(survey, listed);
    }
    let mut awaited =
        survey.answers().flat_map(|answer| &answer.metrics).flat_map(|it| &it.awaited);
    let machine = [name.to_owned()];
    let join = match awaited.any(|it| it.name == name && it.is_standby) {
        true => then_join(&[], &machine),
        false => then_join(&machine, &[]),
    };
    at_voter(survey, "member token create") + &join
}
