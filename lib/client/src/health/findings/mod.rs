//! Findings: the problems of a cluster, each with its consequences and a remedy.
//!
//! A rule is a function of the collected data, and reports only what they prove: missing data is no
//! finding.

mod absent;
mod backups;
mod copies;
mod data;
mod members;
mod network;
mod old_copies;
mod own_machine;
mod quorum;
mod remedy;
mod repairs;
mod revocations;
mod security;
mod settings;
mod steps;
mod takeover;
#[cfg(test)]
mod tests;
mod two_clusters;

pub use self::data::FSYNC_S_MAX;
pub use self::remedy::{Remedy, Step};
use base::text::printable;
use serde::{Deserialize, Serialize};

use crate::health::{Member, Survey};

/// Each text is one [printable] line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub what: String,
    pub why: String,
    /// Remedy, as a command if there is one.
    pub fix: String,
    /// The remedy in parts: text, a command, text, and so on.
    #[serde(skip)]
    pub fix_parts: Vec<String>,
    /// The alternatives in `fix`, in the order in which to consider them.
    pub remedies: Vec<Remedy>,
    /// Set if the finding causes a notification.
    #[serde(skip)]
    pub topic: Option<Topic>,
}

/// Identifies a problem for as long as it lasts, while the figures in its text change.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Topic {
    pub name: String,
    /// ID of the member whose data shows the problem. `None`: it is one of the whole cluster.
    pub member: Option<u64>,
}

impl Topic {
    /// Name for a member that does not take part in the cluster.
    pub const AWAY: &str = "member";
    /// Name for the last repair of a member's files. Each repair is sent, even while the last one is open.
    pub const REPAIR: &str = "repair";
    const LEADER: &str = "leader";
    const SLOW_DISK: &str = "slow-disk";
    const BACKUP_OVERDUE: &str = "backup-overdue";
    const BACKUPS_ENDED: &str = "backups-ended";
}

/// Severity of a finding. The most severe is the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work, or will not after one more failure.
    Urgent,
    Warning,
    /// Everything works, and could be better.
    Advice,
}

/// State of the cluster, for scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Good,
    Warnings,
    /// No member answers, or none reports a leader and no read succeeds.
    Down,
}

impl Finding {
    /// `fix` has the marks of [`remedy`].
    fn new(
        severity: Severity,
        what: impl Into<String>,
        why: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        let [what, why] = [what.into(), why.into()].map(printable);
        let marked = fix.into();
        let fix_parts = remedy::parts(&marked);
        let remedies = remedy::alternatives(&marked);
        Self { severity, what, why, fix: fix_parts.concat(), fix_parts, remedies, topic: None }
    }

    /// Marks a finding that causes a notification.
    fn notify(self, name: &str, member: Option<&Member>) -> Self {
        let topic = Topic { name: name.to_owned(), member: member.map(|member| member.id) };
        Self { topic: Some(topic), ..self }
    }
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Urgent => "urgent",
            Self::Warning => "warning",
            Self::Advice => "advice",
        }
    }
}

/// All rules, in the order in which to treat their findings: possible causes come before their
/// effects.
const RULES: &[fn(&Survey) -> Vec<Finding>] = &[
    own_machine::cannot_start,
    own_machine::no_answer,
    two_clusters::other_clusters,
    network::changed_addresses,
    copies::diverged,
    data::hung_disks,
    quorum::no_leader,
    quorum::separated_by_tls,
    absent::unresponsive,
    absent::awaited,
    members::out_of_reach,
    members::cut_off,
    network::failed_reads,
    network::hidden_members,
    members::unmatched_endpoints,
    backups::lost_writes,
    data::alarms,
    data::full_disks,
    repairs::unhealed,
    repairs::failing_disks,
    repairs::recent,
    data::quota,
    data::uncompacted,
    backups::failed_or_overdue,
    revocations::unreadable,
    security::member_certificates,
    security::other_certificates,
    security::clocks,
    data::slow_disks,
    data::worn_disks,
    members::election_timeouts,
    members::lagging,
    members::elections,
    members::never_started,
    members::learners,
    members::versions,
    members::forced_new_clusters,
    members::failed_notifications,
    security::unprotected_endpoints,
    members::even_number,
    data::logs_on_btrfs,
    data::fragmented,
    backups::missing,
    backups::gaps,
    data::short_history,
    old_copies::unused,
];

impl Survey {
    pub fn findings(&self) -> Vec<Finding> {
        // In the middle of a takeover, the other rules would advise replacing sound members.
        let waiting = takeover::waiting(self);
        if !waiting.is_empty() {
            return waiting;
        }
        let mut findings: Vec<Finding> = RULES.iter().flat_map(|rule| rule(self)).collect();
        findings.sort_by_key(|finding| finding.severity);
        two_clusters::postpone_repairs(self, &mut findings);
        if steps::is_from_init(self) {
            findings.iter_mut().for_each(settings::name_as_in_config_file);
        }
        findings
    }

    /// True if the survey would show this problem. The disk of a member that does not answer may still be
    /// full, and that of one that has just started may still be slow.
    pub fn has_data_for(&self, topic: &Topic) -> bool {
        let member = self.members.iter().find(|member| Some(member.id) == topic.member);
        let mut metrics = self.answers().filter_map(|answer| answer.metrics.as_ref().ok());
        match (topic.name.as_str(), member) {
            (Topic::LEADER, _) => self.leader().is_some() || !quorum::is_quorum_unknown(self),
            (Topic::SLOW_DISK, Some(member)) => {
                member.answer.as_ref().is_ok_and(|it| it.fsync_p99().is_ok())
            }
            // An overdue backup is not made up for by the end of all backups.
            (Topic::BACKUP_OVERDUE, _) => metrics.all(|it| {
                it.backups.age.is_some() || it.backups.interval.is_none() && !it.backups.is_expected
            }),
            (Topic::BACKUPS_ENDED, _) => {
                self.without_report.is_empty() && metrics.all(|it| it.backups.is_enabled.is_some())
            }
            _ => member.is_none_or(|member| self.is_running(member)),
        }
    }

    /// Returns the state of the cluster. Advice does not affect it.
    pub fn state(&self, findings: &[Finding]) -> State {
        if !self.is_serving && self.answers().all(|answer| answer.status.leader == 0) {
            State::Down
        } else if findings.iter().any(|finding| finding.severity != Severity::Advice) {
            State::Warnings
        } else {
            State::Good
        }
    }

    /// Name of the members' program, which is also that of its service.
    fn service_name(&self) -> &'static str {
        let is_etcd = |answer: &crate::health::MemberAnswer| {
            answer.metrics.as_ref().is_ok_and(|metrics| !metrics.is_kvd)
        };
        if self.answers().any(is_etcd) { "etcd" } else { "kvd" }
    }
}

/// Joins names: `a`, `a and b`, `a, b and c`.
fn join_names(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [some @ .., last] => format!("{} and {last}", some.join(", ")),
    }
}
