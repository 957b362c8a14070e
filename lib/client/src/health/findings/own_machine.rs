//! Rules about the machine on which kvctl runs, for when its member does not answer.

use base::text::printable;

use super::data::SHRINK_JOURNAL;
use super::remedy::{OR, on_each};
use super::{Finding, Severity};
use crate::health::{OwnMachine, Survey};

pub(super) fn cannot_start(survey: &Survey) -> Vec<Finding> {
    let all_answer = survey.members.iter().all(|member| member.answer.is_ok());
    let (what, fix) = match survey.own_machine {
        _ if all_answer && survey.unmatched_endpoints.is_empty() => return Vec::new(),
        Some(OwnMachine::LostSettings) => (
            "this machine has the data of a member, but has lost its settings",
            "run \0sudo kvd init\0, which writes them again and keeps the data".to_owned(),
        ),
        Some(OwnMachine::FullDisk) => (
            "the disk with this machine's data directory is full",
            format!(
                "free some space, for example with \0{SHRINK_JOURNAL}\0, but delete nothing in the data directory"
            ),
        ),
        _ => return Vec::new(),
    };
    vec![Finding::new(
        Severity::Urgent,
        what,
        "its member cannot start or repair itself like this",
        fix,
    )]
}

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

    let is_stopped = first.cause.reason == "connection refused";
    let fix = match &survey.own_machine {
        Some(OwnMachine::LostSettings) => "write the member's settings again first".to_owned(),
        Some(OwnMachine::NotSetUp) if is_stopped => format!(
            "this machine has no member in /var/lib/kvd. If it has one elsewhere, such as in etcd.service, start \
             that. For a new cluster, see \0kvd init --help\0; {OR}if the cluster runs on other machines, run \
             kvctl doctor there, or pass their --endpoints; {OR}only if the data of all members is lost, run \
             \0sudo kvd restore <BACKUPS>\0"
        ),
        Some(OwnMachine::SetUp { other_hosts }) if is_stopped => start_or_recover(other_hosts),
        _ => printable(&first.cause.advice),
    };
    vec![Finding::new(Severity::Urgent, what, why, fix)]
}

fn start_or_recover(other_hosts: &[String]) -> String {
    let condition = match other_hosts {
        [] => "if its files are damaged".to_owned(),
        _ => format!(
            "the other members do not answer either, so their data could not be compared: run {}; {OR}only \
             if none of them can start, and kvd recover --check shows no newer data there",
            on_each(other_hosts, "kvctl doctor")
        ),
    };
    format!(
        "run \0systemctl start kvd\0; if that fails, journalctl -u kvd says why; {OR}{condition}, run \
         \0sudo kvd recover\0, which also looks for newer backups; {OR}if no data is left, run \
         \0sudo kvd restore <BACKUPS>\0"
    )
}
