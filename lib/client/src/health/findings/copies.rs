//! Compares the members' copies of the data, so that a remedy never gives up the best one unseen.

use std::cmp::Reverse;

use super::remedy::{OR, on};
use super::steps::{rebuild, replacement, save_and_stop, service_command, titles};
use super::{Finding, Severity, Topic, join_names};
use crate::health::{Extent, Member, Stranger, Survey};

/// `None` if the member does not answer, or is of a release that does not report it.
pub(super) fn extent(member: &Member) -> Option<Extent> {
    let Ok(answer) = &member.answer else { return Some(member.damage()?.readable) };
    let (term, index) = answer.metrics.as_ref().ok()?.last_entry?;
    Some(Extent { revision: answer.header.revision, term, index })
}

/// Of equal copies, an intact one is preferred, and then that of a voter.
fn best(survey: &Survey) -> Option<&Member> {
    let copies = survey.members.iter().filter(|member| is_present(member));
    copies
        .min_by_key(|it| Reverse((extent(it).map(Extent::rank), it.answer.is_ok(), !it.is_learner)))
}

/// True if the member runs, be it only to wait for its replacement.
pub(super) fn is_present(member: &Member) -> bool {
    member.answer.is_ok() || member.damage().is_some()
}

/// Returns the steps that make a new cluster of the best copy, and says which copies were not compared.
pub(super) fn recover_best(survey: &Survey) -> String {
    let named = survey.members.iter().filter(|member| !member.name.is_empty());
    let (compared, unknown): (Vec<_>, Vec<_>) = named.partition(|member| extent(member).is_some());
    let present = survey.members.iter().filter(|member| is_present(member)).count();
    let can_choose = present == 1 || compared.len() >= present;
    let (Some(best), true) = (best(survey), can_choose) else {
        return "run kvd recover on the member with the newest data. These members cannot be compared from \
                here, so run kvd recover --check on each"
            .to_owned();
    };

    let command = best.damage().map_or("kvd recover", |damage| &damage.recover_command);
    let mut steps = format!("run {}", rebuild(survey, &best.title(), command));
    if compared.len() > 1 {
        steps += &format!(
            ". Of {}, none has newer data than {}",
            join_names(&titles(&compared)),
            best.title()
        );
    }
    let unknown: Vec<&Member> = unknown.into_iter().filter(|member| member.id != best.id).collect();
    if !unknown.is_empty() {
        steps += &format!(
            ". The data of {} could not be compared, and may be newer; kvd recover --check shows it on a \
             machine that still boots",
            join_names(&titles(&unknown))
        );
    }
    steps
}

/// Returns the revision of a member that cannot follow the others because they have lost writes; -1 if it is unknown.
pub(super) fn diverged_revision(survey: &Survey, member: &Member) -> Option<i64> {
    if member.answer.is_ok() {
        return None;
    }
    // Without a leader, the member list may simply be outdated.
    if let (Some(Stranger::Unlisted { revision }), Some(_)) = (member.stranger(), survey.leader()) {
        return Some(revision);
    }
    let metrics = survey.answers().flat_map(|answer| &answer.metrics);
    let mut reports = metrics.flat_map(|it| &it.diverged_peers);
    reports.find(|(id, _)| *id == member.id).map(|(_, revision)| *revision)
}

/// Finds members with writes that the running cluster lacks. Only a person can choose between the two.
pub(super) fn diverged(survey: &Survey) -> Vec<Finding> {
    let mut stopped: Vec<(&Member, i64)> =
        survey.members.iter().filter_map(|it| Some((it, diverged_revision(survey, it)?))).collect();
    stopped.sort_by_key(|(_, revision)| Reverse(*revision));
    stopped.into_iter().map(|(member, revision)| choice(survey, member, revision)).collect()
}

fn choice(survey: &Survey, member: &Member, revision: i64) -> Finding {
    let title = member.title();
    let ours = survey.answers().map(|answer| answer.header.revision).max().unwrap_or(0);
    let still_runs = member.stranger().is_some();
    let what = match still_runs {
        true => format!("{title} runs under a member ID of which the cluster has no record"),
        false => format!(
            "{title} has stopped, because it has committed entries that the running members lack"
        ),
    };
    let comparison = match revision {
        ..0 => format!("kvd recover --check on {title} shows its revision"),
        _ => format!("{title} at revision {revision}"),
    };
    let why = format!(
        "disks have lost writes, so the data has split into two versions, which cannot be merged. The \
         cluster is at revision {ours}, and {comparison}. {title} may have the only copy of its writes"
    );

    let keep_its = format!(
        "To keep the data of {title}, {}, and run {}",
        save_and_stop(survey),
        rebuild(survey, &title, "kvd recover")
    );
    let steps = match survey.spare_voters() {
        Some(_) if still_runs => {
            let stop = on(&title, &service_command(survey, "stop"));
            format!("run {stop}, then {}", replacement(survey, member))
        }
        Some(_) => format!("run {}", replacement(survey, member)),
        None => recover_best(survey),
    };
    let keep_ours = format!("To keep the cluster's data, and set that of {title} aside, {steps}");

    // Both have counted on from the same revision, so the higher one has more writes to lose.
    let fix = match (0..=ours).contains(&revision) {
        true => format!("{keep_ours}. {OR}{keep_its}"),
        false => format!("{keep_its}. {OR}{keep_ours}"),
    };
    Finding::new(Severity::Urgent, what, why, fix).notify(Topic::AWAY, Some(member))
}
