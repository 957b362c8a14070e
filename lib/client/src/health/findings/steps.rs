//! The steps that several remedies share. None of them deletes a member's data.

use base::suggest::kvctl_at;
use base::text;

use super::remedy::{on, on_each};
use crate::health::{Member, Survey};

/// True if `kvd init` has made the cluster. Only such members renew their certificates.
pub(super) fn is_from_init(survey: &Survey) -> bool {
    let mut metrics = survey.answers().filter_map(|answer| answer.metrics.as_ref().ok());
    metrics.any(|it| it.certificate_lifetime.is_some())
        || survey.members.iter().filter_map(Member::damage).any(|it| it.is_from_init)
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

pub(super) fn titles(members: &[&Member]) -> Vec<String> {
    members.iter().map(|member| member.title()).collect()
}

/// Returns a command of kvctl that needs a working voter.
pub(super) fn at_voter(survey: &Survey, arguments: &str) -> String {
    let mut voters = survey.answering().filter(|(member, _)| !member.is_learner);
    match voters.find(|(_, answer)| answer.status.leader != 0) {
        Some((voter, _)) if survey.reaches_no_voter => {
            on(&voter.title(), &format!("kvctl {arguments}"))
        }
        _ => format!("\0kvctl {arguments}\0"),
    }
}

/// Follows a command that prints a `kvd join` line.
pub(super) fn then_join(machines: &[String], standbys: &[String]) -> String {
    let mut joins = Vec::new();
    if !machines.is_empty() {
        joins.push(on_each(machines, "kvd join <ADDRESS> --token <TOKEN>"));
    }
    if !standbys.is_empty() {
        let join = on_each(standbys, "kvd join <ADDRESS> --standby --token <TOKEN>");
        joins.push(format!("{join}, where you have to add --standby"));
    }
    if joins.is_empty() {
        return String::new();
    }
    format!(", then the line that it prints: {}", joins.join(", and "))
}

/// Returns the commands that make a new cluster with `command` on the machine `founder`, and join the others.
pub(super) fn rebuild(survey: &Survey, founder: &str, command: &str) -> String {
    let first = on(founder, command);
    if !is_from_init(survey) {
        return format!("{first}, which prints the next steps");
    }

    // Two voters are worse than one, so a sole voter becomes the standby.
    let has_one_voter =
        survey.members.iter().filter(|member| survey.should_vote(member)).count() == 1;
    let others = survey.members.iter().filter(|it| !it.name.is_empty() && it.title() != founder);
    let (voters, standbys): (Vec<_>, Vec<_>) =
        others.partition(|it| survey.should_vote(it) && !has_one_voter);
    first + &then_join(&titles(&voters), &titles(&standbys))
}

/// Returns the commands that save a cluster's data and stop it, before a [`rebuild`] gives it up.
pub(super) fn save_and_stop(survey: &Survey) -> String {
    let running: Vec<&Member> = survey.members.iter().filter(|it| survey.is_running(it)).collect();
    let save = "snapshot save <FILE>";
    let voters = survey.answering().filter(|(member, _)| !member.is_learner);
    let save = match voters.max_by_key(|(member, answer)| answer.status.leader == member.id) {
        Some((voter, _)) if is_from_init(survey) => on(&voter.title(), &format!("kvctl {save}")),
        Some((_, answer)) => format!("\0={}\0", text::printable(kvctl_at(&answer.endpoint, save))),
        None => at_voter(survey, save),
    };
    format!(
        "save the cluster's present data with {save}, run {}",
        on_each(&titles(&running), &service_command(survey, "stop"))
    )
}

/// Returns the commands that replace a member. They need a quorum.
pub(super) fn replacement(survey: &Survey, member: &Member) -> String {
    let name = member.shell_word();
    let id = format!("{:x}", member.id);
    if is_from_init(survey) {
        let listed_as = if survey.successor(member).is_some() { id } else { name };
        return at_voter(survey, &format!("member replace {listed_as}"))
            + &then_join(&[member.title()], &[]);
    }

    let role = if survey.is_standby(member) { " --learner" } else { "" };
    let urls = text::shell_word(member.peer_urls.join(","));
    format!(
        "{}, then {}, and start it with its old data directory moved aside",
        at_voter(survey, &format!("member remove {id}")),
        at_voter(survey, &format!("member add {name}{role} --peer-urls {urls}"))
    )
}

/// Returns the steps that give a running member a new card. With one or two voters, the others have
/// no quorum while it is stopped, so it keeps its ID and its data.
pub(super) fn card_change(survey: &Survey, member: &Member) -> String {
    if member.is_learner || survey.voters().len() > 2 {
        return replacement(survey, member);
    }
    format!(
        "\0kvctl snapshot save <FILE>\0 as a backup, {}, copy its settings, data directory \
         and --wal-dir to the new card (cp -a) without member/wear.json and repairs.json, and start it there; writes \
         fail meanwhile, and the old card must not start again",
        on(&member.title(), &service_command(survey, "stop"))
    )
}
