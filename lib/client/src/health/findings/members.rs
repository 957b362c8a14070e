//! Rules about running members, leaders and replication lag.

use base::text::humanize_duration;

use super::remedy::{OR, on};
use super::steps::{at_voter, is_from_init};
use super::{Finding, Severity, Topic, join_names, network};
use crate::health::{Member, MemberAnswer, Survey, UnreachableEndpoint};

/// Number of new leaders that cause no warning, and the time in which a member of kvd counts them.
const ELECTIONS_MAX: f64 = 5.0;
const RECENT_ELECTIONS_SECONDS: f64 = 15.0 * 60.0;
/// etcd counts them only since its start, so it may have this many for each hour.
const ELECTIONS_PER_HOUR_MAX: f64 = 3.0;

/// Share of the election timeout that the 99.9th percentile of fsync times may take.
const FSYNC_SHARE_MAX: f64 = 0.4;

/// Finds members that run, and whose client URLs this machine cannot reach, as through a tunnel.
pub(super) fn out_of_reach(survey: &Survey) -> Vec<Finding> {
    let to_finding = |member: &Member| {
        let UnreachableEndpoint { endpoint, cause } = member.answer.as_ref().err()?;
        let (title, reason) = (member.title(), &cause.reason);
        let what =
            format!("{title} runs, but this machine cannot reach it at {endpoint}: {reason}");
        let why = "other members are connected to it, so it counts towards the quorum; its disk, data \
                   and certificate were not checked";
        let fix = match cause.server_time.is_some() || cause.is_tls_failure {
            true => &cause.advice,
            false => {
                "add an address that reaches it to --endpoints, or run this command on a \
                      member's machine; if that fails too, check its firewall and its --advertise-client-urls"
            }
        };
        Some(Finding::new(Severity::Warning, what, why, fix))
    };
    let members =
        survey.members.iter().filter(|it| !it.name.is_empty() && survey.successor(it).is_none());
    members.filter(|it| survey.out_of_reach.contains(&it.id)).filter_map(to_finding).collect()
}

/// Finds members that answer and report no leader, while others report one.
pub(super) fn cut_off(survey: &Survey) -> Vec<Finding> {
    let Some(leader) = survey.leader() else { return Vec::new() };
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let title = member.title();
        let what = format!("{title} has no leader, while other members have one");
        let why = "writes through this member fail, and it does not count towards the quorum";
        let fix = format!(
            "check that it reaches {} and the other members at their peer URLs, which '\0kvctl \
             member list\0' shows, and that no firewall keeps them from reaching it; see the members' logs \
             for the errors. {OR}If the network works, run {}",
            leader.title(),
            on(&leader.title(), "kvctl doctor")
        );
        let finding = Finding::new(Severity::Urgent, what, why, fix);
        let is_unexplained = answer.status.leader == 0 && network::lost_address(answer).is_none();
        is_unexplained.then(|| finding.notify(Topic::AWAY, Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

pub(super) fn unmatched_endpoints(survey: &Survey) -> Vec<Finding> {
    let endpoints = survey.unmatched_endpoints.iter().filter(|_| !survey.members.is_empty());
    let to_finding = |unmatched: &UnreachableEndpoint| {
        let what = format!(
            "no member answers at the endpoint {}: {}",
            unmatched.endpoint, unmatched.cause.reason
        );
        let why = "it slows commands down, and leaves one endpoint fewer to fail over to";
        Finding::new(Severity::Warning, what, why, &unmatched.cause.advice)
    };
    endpoints.map(to_finding).collect()
}

pub(super) fn lagging(survey: &Survey) -> Vec<Finding> {
    let newest = survey.applied();
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let behind = newest - answer.status.raft_applied_index;
        let what = format!(
            "{} has been {behind} log entries behind for more than a second",
            member.title()
        );
        let why = "its serializable reads are stale, and it cannot become the leader";
        let fix = "wait if it has just started; if LAG in '\0kvctl status\0' keeps growing, its disk, \
                   processor or network is too slow";
        Finding::new(Severity::Warning, what, why, fix)
    };
    survey.answering().filter(|(_, answer)| answer.is_lagging).map(to_finding).collect()
}

/// Finds frequent changes of the leader.
pub(super) fn elections(survey: &Survey) -> Vec<Finding> {
    let above_limit = survey.answering().filter_map(|(member, answer)| {
        let metrics = answer.metrics.as_ref().ok()?;
        let (count, seconds, allowed) = match metrics.recent_elections {
            Some(count) => (count, metrics.uptime.min(RECENT_ELECTIONS_SECONDS), ELECTIONS_MAX),
            None => {
                let allowed = metrics.uptime / 3600.0 * ELECTIONS_PER_HOUR_MAX;
                (metrics.elections, metrics.uptime, allowed.max(ELECTIONS_MAX))
            }
        };
        (count > allowed).then_some((member, count, seconds))
    });
    let Some((member, count, seconds)) = above_limit.max_by(|a, b| a.1.total_cmp(&b.1)) else {
        return Vec::new();
    };
    let since = humanize_duration(seconds as u64);
    let what = format!("{} has seen {count} new leaders in {since}", member.title());
    let why = "during an election writes wait, and clients may get errors";
    let fix = "look for slow disks and lost packets between the members; if these cannot be \
               improved, raise --heartbeat-interval and --election-timeout on all of them";
    vec![Finding::new(Severity::Warning, what, why, fix)]
}

/// Finds election timeouts that are too short for the disks: a vote is sent only after it is
/// synced.
pub(super) fn election_timeouts(survey: &Survey) -> Vec<Finding> {
    let slow = survey.answering().filter_map(|(member, answer)| {
        let metrics = answer.metrics.as_ref().ok()?;
        let (fsync, timeout) = (metrics.fsync_p999?, metrics.election_timeout?);
        (fsync > timeout * FSYNC_SHARE_MAX).then_some((member, fsync, timeout))
    });
    let Some((member, fsync, timeout)) = slow.max_by(|(_, a, _), (_, b, _)| a.total_cmp(b)) else {
        return Vec::new();
    };
    let what = format!(
        "the slowest fsyncs of {} take {:.0} ms, and its election timeout is {:.0} ms",
        member.title(),
        fsync * 1000.0,
        timeout * 1000.0
    );
    let why = "elections wait for these fsyncs, so the cluster has no leader for longer";
    let fix = format!(
        "set --election-timeout={:.0} on all members, one after the other, or use a faster disk",
        (fsync / FSYNC_SHARE_MAX * 10.0).ceil() * 100.0
    );
    vec![Finding::new(Severity::Warning, what, why, fix)]
}

pub(super) fn never_started(survey: &Survey) -> Vec<Finding> {
    let new = survey.members.iter().filter(|member| member.name.is_empty());
    let to_finding = |member: &Member| {
        let (id, urls) = (member.id, member.peer_urls.join(", "));
        let what = format!("the member {id:x} at {urls} was added and has never started");
        let (severity, why) = match member.is_learner || awaits_second_member(survey) {
            true => (Severity::Advice, "it has no vote yet, so the quorum does not depend on it"),
            false => (Severity::Warning, "it counts as a failed voting member"),
        };
        let fix = format!(
            "start it with the variables that kvctl member add printed, or repeat its kvd join; {OR}or: {}",
            at_voter(survey, &format!("member remove {id:x}"))
        );
        Finding::new(severity, what, why, fix)
    };
    new.map(to_finding).collect()
}

/// Finds learners that have all data and are not promoted.
pub(super) fn learners(survey: &Survey) -> Vec<Finding> {
    let is_ready = |answer: &MemberAnswer| {
        !answer.is_lagging
            && answer.status.raft_applied_index * 100
                >= survey.applied() * proto::LEARNER_READY_PERCENT
    };
    let ready = survey.answering().filter(|(member, answer)| member.is_learner && is_ready(answer));
    let ready = ready.filter(|(member, _)| !survey.is_standby(member));
    let to_finding = |(member, _): (&Member, &MemberAnswer)| {
        let what =
            format!("{} has caught up with the leader and is still a learner", member.title());
        let why = "it has no vote, so it does not help when other members fail";
        let fix = at_voter(survey, &format!("member promote {:x}", member.id));
        Finding::new(Severity::Warning, what, why, fix)
    };
    ready.map(to_finding).collect()
}

/// Compares the versions of etcd's API, and those of kvd if they are equal.
pub(super) fn versions(survey: &Survey) -> Vec<Finding> {
    let of_api = older_members(survey, |answer| Some(answer.status.version.clone()));
    of_api.or_else(|| older_members(survey, MemberAnswer::kvd_version)).into_iter().collect()
}

fn older_members(survey: &Survey, version: fn(&MemberAnswer) -> Option<String>) -> Option<Finding> {
    let numbers = |version: &String| -> Vec<u64> {
        version.split(['.', '-']).map_while(|number| number.parse().ok()).collect()
    };
    let all = || survey.answering().filter_map(|(member, answer)| Some((member, version(answer)?)));
    let newest = all().map(|(_, version)| version).max_by_key(numbers)?;
    let old: Vec<String> = all()
        .filter(|(_, version)| *version != newest)
        .map(|(member, version)| format!("{} ({version})", member.title()))
        .collect();
    let what = format!("not all members run {newest}: {}", join_names(&old));
    let why = "different versions are supported only during an upgrade";
    let fix = format!("upgrade {}, one after the other", join_names(&old));
    (!old.is_empty()).then(|| Finding::new(Severity::Warning, what, why, fix))
}

pub(super) fn failed_notifications(survey: &Survey) -> Vec<Finding> {
    let to_finding = |(member, answer): (&Member, &MemberAnswer)| {
        let reason = answer.metrics.as_ref().ok()?.notify_error.as_ref()?;
        let what = format!("{} cannot send a notification: {reason}", member.title());
        let why = "problems in the cluster may go unnoticed";
        let fix = "check its --notify URL and the server behind it; the member keeps retrying";
        Some(Finding::new(Severity::Warning, what, why, fix).notify("notify", Some(member)))
    };
    survey.answering().filter_map(to_finding).collect()
}

pub(super) fn forced_new_clusters(survey: &Survey) -> Vec<Finding> {
    let has_option = |(_, answer): &(&Member, &MemberAnswer)| {
        answer.metrics.as_ref().is_ok_and(|metrics| metrics.has_force_new_cluster)
    };
    let to_finding = |(member, _): (&Member, &MemberAnswer)| {
        let what = format!("{} runs with --force-new-cluster", member.title());
        let why = "the option is meant for a single start: if it stays in the settings, it will have no effect in the \
                   next emergency, and will remove the other members after a restore";
        let fix = "remove it from the flags, the variables and the config file of that member, and \
                   restart the member";
        Finding::new(Severity::Warning, what, why, fix)
    };
    survey.answering().filter(has_option).map(to_finding).collect()
}

pub(super) fn even_number(survey: &Survey) -> Vec<Finding> {
    let count = survey.voters().len();
    if count == 0 || count % 2 == 1 || survey.is_behind_proxy || awaits_second_member(survey) {
        return Vec::new();
    }
    // Other rules name the voter that is missing.
    let mut metrics = survey.answers().flat_map(|answer| &answer.metrics);
    if metrics.any(|it| !it.successors.is_empty() || !it.awaited.is_empty()) {
        return Vec::new();
    }
    let what = format!("an even number of voting members: {count}");
    let why = match count {
        2 => "if either fails, all writes fail, so two are less available than one".to_owned(),
        _ => format!(
            "{count} members tolerate no more failures than {}, and one more machine can fail",
            count - 1
        ),
    };
    let add = match is_from_init(survey) {
        true => "member token create",
        false => "member add <NAME> --peer-urls <URL>",
    };
    let fix = format!(
        "add one: {}; {OR}or remove one: {}",
        at_voter(survey, add),
        at_voter(survey, "member remove <ID>")
    );
    vec![Finding::new(Severity::Advice, what, why, fix)]
}

/// True if one member leads alone, and another one was added to it and has never started. The new
/// one has no vote yet, or there would be no leader.
fn awaits_second_member(survey: &Survey) -> bool {
    let voters = survey.voters();
    let is_new = |member: &&Member| member.name.is_empty();
    voters.len() == 2 && voters.iter().any(is_new) && survey.leader().is_some()
}
