//! Rules about members, leaders and replication lag.

use base::text::{self, humanize_duration};

use super::remedy::{OR, on, on_each};
use super::{Finding, Severity, Topic, join_names, network};
use crate::health::{Member, MemberAnswer, Survey, UnreachableEndpoint};

/// Number of new leaders that cause no warning, and the time in which a member of kvd counts them.
const ELECTIONS_MAX: f64 = 5.0;
const RECENT_ELECTIONS_SECONDS: f64 = 15.0 * 60.0;
/// etcd counts them only since its start, so it may have this many for each hour.
const ELECTIONS_PER_HOUR_MAX: f64 = 3.0;

/// Share of the election timeout that the 99.9th percentile of fsync times may take.
const FSYNC_SHARE_MAX: f64 = 0.4;

const WITHOUT_A_LEADER: &str =
    "without a leader, writes and linearizable reads fail, and serializable reads may be stale";

const QUORUM_LOST: &str =
    "the quorum is lost: all writes fail, unless it is this machine that is cut off";
const MAY_RUN: &str = "the cluster has a quorum and serves requests, so this member may only be unreachable from here";
const LOOK_ELSEWHERE: &str = "run \0=kvctl status\0 on another machine, because this one may be cut off \
    from a majority that works";

pub(super) fn no_answer(survey: &Survey) -> Vec<Finding> {
    let Some(first) = survey.unmatched_endpoints.first().filter(|_| survey.members.is_empty())
    else {
        return Vec::new();
    };
    let each = survey
        .unmatched_endpoints
        .iter()
        .map(|of| format!("{} ({})", of.endpoint, of.cause.reason));
    let what = format!("no endpoint answers: {}", each.collect::<Vec<_>>().join(", "));
    let why = "this machine cannot use the cluster, and the state of the members is unknown";
    vec![Finding::new(Severity::Urgent, what, why, &first.cause.advice)]
}

pub(super) fn no_leader(survey: &Survey) -> Vec<Finding> {
    let has_leader = survey.answers().any(|answer| answer.status.leader != 0);
    if survey.members.is_empty() || has_leader || survey.is_serving || is_quorum_unknown(survey) {
        return Vec::new();
    }
    let voters = voters(survey);
    let mut stopped: Vec<String> = voters
        .iter()
        .filter(|member| !survey.is_running(member))
        .map(|member| member.title())
        .collect();
    stopped.sort();
    let fix = if stopped.len() * 2 >= voters.len() {
        let moved = match is_from_init(survey) {
            true => "; if their addresses have changed: \0kvd init --help\0",
            false => "",
        };
        format!(
            "run {}{moved}; {LOOK_ELSEWHERE}; {OR}only if a \
             majority is lost permanently, create a new cluster from the data of a remaining member \
             ({}), or from a backup (\0kvd restore --help\0)",
            on_each(&stopped, &service_command(survey, "start")),
            new_cluster(survey)
        )
    } else {
        format!(
            "check the network between the members: each must reach the peer URLs of all others, which \
             '\0kvctl member list\0' shows{}",
            network::failed_connections(survey)
        )
    };
    vec![
        Finding::new(Severity::Urgent, "the cluster has no leader", WITHOUT_A_LEADER, fix)
            .notify(Topic::LEADER, None),
    ]
}

/// Returns the voters that run, and with which TLS fails, each with the reason.
fn tls_failures(survey: &Survey) -> Vec<(&Member, &str)> {
    let failed = voters(survey).into_iter().filter_map(|voter| {
        let cause = &voter.answer.as_ref().err()?.cause;
        (cause.is_tls_failure || cause.server_time.is_some()).then_some((voter, &*cause.reason))
    });
    failed.collect()
}

/// True if too few members answer for a quorum, but those with which TLS fails may have one. A machine
/// with a wrong clock sees its cluster like this: the certificates of all others seem to have expired.
pub(super) fn is_quorum_unknown(survey: &Survey) -> bool {
    let voters = voters(survey);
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
            "check the clock of {title} (timedatectl), then the certificates; \0=kvctl status\0 on another \
             machine shows the other members"
        );
        Finding::new(Severity::Urgent, what, why, fix).notify(Topic::AWAY, Some(member))
    };
    survey.answering().map(to_finding).collect()
}

/// Finds members that have started once and do not answer.
pub(super) fn unresponsive(survey: &Survey) -> Vec<Finding> {
    if is_quorum_unknown(survey) {
        return Vec::new();
    }
    let voters = voters(survey);
    let running = voters.iter().filter(|member| survey.is_running(member)).count();
    let spare = running.checked_sub(voters.len() / 2 + 1);
    let mut findings = Vec::new();
    let is_down = |member: &&Member| !member.name.is_empty() && !survey.is_running(member);
    for member in survey.members.iter().filter(is_down) {
        let Err(unreachable) = &member.answer else { continue };
        let (severity, why) = match spare {
            _ if survey.is_standby(member) => (
                Severity::Warning,
                "a standby does not count towards the quorum, but its copy of the data is falling behind"
                    .to_owned(),
            ),
            _ if member.is_learner => (
                Severity::Warning,
                "a learner does not count towards the quorum, but this one receives no data"
                    .to_owned(),
            ),
            None if survey.is_serving => (Severity::Warning, MAY_RUN.to_owned()),
            None => (Severity::Urgent, QUORUM_LOST.to_owned()),
            Some(0) => (
                Severity::Urgent,
                "if one more member fails, the quorum is lost, and all writes fail".to_owned(),
            ),
            Some(spare) => (
                Severity::Warning,
                format!("{spare} more members may fail before the quorum is lost"),
            ),
        };
        let title = member.title();
        if let Some(finding) = lost_data(survey, member, severity, &why) {
            findings.push(finding);
            continue;
        }
        let (at, reason) = (&unreachable.endpoint, &unreachable.cause.reason);
        let what = match at.is_empty() {
            true => format!("{title} cannot be checked: {reason}"),
            false => format!("{title} does not answer at {at}: {reason}"),
        };
        let first = match reason.as_str() {
            "connection refused" => {
                format!("run {}", on(&title, &service_command(survey, "start")))
            }
            _ => unreachable.cause.advice.clone(),
        };
        let fix = match spare {
            // That machine may have the newer data, so it must not simply be replaced.
            _ if unreachable.cause.revision_of_other_cluster.is_some() => first,
            None if survey.is_serving => "run \0=kvctl status\0 on a member's machine".to_owned(),
            // Without a quorum, the members cannot be changed.
            None if !member.is_learner => {
                format!(
                    "{first}; {LOOK_ELSEWHERE}; {OR}if a majority is lost permanently: {}, or \0kvd restore --help\0",
                    new_cluster(survey)
                )
            }
            _ if is_from_init(survey) && reason != "connection refused" => format!(
                "{first}; if its address has changed, run \0sudo kvd init\0 on {title}; {OR}if it is lost \
                 permanently: {}",
                replacement(survey, member)
            ),
            _ => format!("{first}; {OR}if it is lost permanently: {}", replacement(survey, member)),
        };
        findings.push(Finding::new(severity, what, why, fix).notify(Topic::AWAY, Some(member)));
    }
    findings
}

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
    let members = survey.members.iter().filter(|member| !member.name.is_empty());
    members.filter(|it| survey.out_of_reach.contains(&it.id)).filter_map(to_finding).collect()
}

/// True if `kvd init` has made the cluster. Only such members renew their certificates.
pub(super) fn is_from_init(survey: &Survey) -> bool {
    let mut metrics = survey.answers().filter_map(|answer| answer.metrics.as_ref().ok());
    metrics.any(|it| it.certificate_lifetime.is_some())
}

/// Returns the command that starts or stops a member. On a node of kubeadm, the kubelet runs it for as long as
/// its manifest is in place.
pub(super) fn service_command(survey: &Survey, verb: &str) -> String {
    const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
    match (crate::health::is_kubeadm_node() && !is_from_init(survey), verb) {
        (false, _) => format!("systemctl {verb} {}", survey.service_name()),
        (true, "start") => format!("ls {MANIFEST} && systemctl restart kubelet"),
        (true, _) => format!("mv {MANIFEST} ~/etcd.yaml"),
    }
}

/// Names the command that makes a new cluster of one member's data, and where to run it.
fn new_cluster(survey: &Survey) -> String {
    let remaining: Vec<String> = survey.answering().map(|(member, _)| member.title()).collect();
    match remaining.as_slice() {
        [only] => on(only, "kvd recover"),
        _ => "\0kvd recover\0 on the member with the newest data".to_owned(),
    }
}

/// Returns the commands that replace a member.
pub(super) fn replacement(survey: &Survey, member: &Member) -> String {
    let (title, id, urls) =
        (member.shell_word(), member.id, text::shell_word(member.peer_urls.join(",")));
    match is_from_init(survey) {
        true if survey.is_standby(member) => format!(
            "\0kvctl member remove {id:x}\0, then \0kvctl member token create\0, and add --standby to \
             the command that it prints"
        ),
        false if survey.is_standby(member) => format!(
            "\0kvctl member remove {id:x}\0, then \0kvctl member add {title} --learner --peer-urls {urls}\0"
        ),
        true => format!(
            "\0kvctl member replace {title}\0, then {}",
            on(&member.title(), "kvd join <ADDRESS> --token <TOKEN>")
        ),
        false => {
            format!(
                "\0kvctl member remove {id:x}\0, then \0kvctl member add {title} --peer-urls {urls}\0"
            )
        }
    }
}

/// Returns the steps that give a running member a new card. With one or two voters, the others have
/// no quorum while it is stopped, so it keeps its ID and its data.
pub(super) fn card_change(survey: &Survey, member: &Member) -> String {
    if member.is_learner || voters(survey).len() > 2 {
        return replacement(survey, member);
    }
    format!(
        "\0kvctl snapshot save <FILE>\0 as a backup, \0{}\0, copy its settings, data directory \
         and --wal-dir to the new card (cp -a) without member/wear.json, and start it there; writes \
         fail meanwhile, and the old card must not start again",
        service_command(survey, "stop")
    )
}

/// Returns the steps that replace a stopped member. Its removal needs a quorum of running voters.
fn replacement_of_stopped(survey: &Survey, member: &Member) -> String {
    let voters = voters(survey);
    let running = voters.iter().filter(|voter| survey.is_running(voter)).count();
    if running > voters.len() / 2 || survey.is_serving {
        return replacement(survey, member);
    }
    if member.is_learner || voters.len() != 2 {
        return format!("start the other members, then {}", replacement(survey, member));
    }
    let add = match is_from_init(survey) {
        true => "\0kvctl member token create\0".to_owned(),
        false => {
            format!(
                "\0kvctl member add {} --peer-urls {}\0",
                member.shell_word(),
                text::shell_word(member.peer_urls.join(","))
            )
        }
    };
    format!("restart the other voting member once with --force-new-cluster, then {add}")
}

/// Returns the finding for a member that has stopped because its disk lost acknowledged writes.
/// Another member's metrics report this.
fn lost_data(survey: &Survey, member: &Member, severity: Severity, why: &str) -> Option<Finding> {
    let mut lost =
        survey.answering().filter_map(|(_, answer)| answer.metrics.as_ref().ok()?.lost_data);
    lost.find(|id| *id == member.id)?;
    let what = format!("{} has stopped: its disk has lost acknowledged writes", member.title());
    let fix = format!(
        "replace it, with a new SD card and an empty data directory: {}",
        replacement_of_stopped(survey, member)
    );
    Some(Finding::new(severity, what, why, fix).notify(Topic::AWAY, Some(member)))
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
             for the errors",
            leader.title()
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
            "start it with the variables that '\0kvctl member add\0' printed, or repeat its kvd join, or: \0kvctl member remove {id:x}\0"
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
        let fix = format!("\0kvctl member promote {:x}\0", member.id);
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
    let count = voters(survey).len();
    if count == 0 || count % 2 == 1 || survey.is_behind_proxy || awaits_second_member(survey) {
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
    let fix = "add one: \0kvctl member add <NAME> --peer-urls <URL>\0, or after kvd init: \0kvctl member token create\0; or remove one: \0kvctl member remove <ID>\0";
    vec![Finding::new(Severity::Advice, what, why, fix)]
}

/// True if one member leads alone, and another one was added to it and has never started. The new
/// one has no vote yet, or there would be no leader.
fn awaits_second_member(survey: &Survey) -> bool {
    let voters = voters(survey);
    let is_new = |member: &&Member| member.name.is_empty();
    voters.len() == 2 && voters.iter().any(is_new) && survey.leader().is_some()
}

fn voters(survey: &Survey) -> Vec<&Member> {
    survey.members.iter().filter(|member| !member.is_learner).collect()
}
