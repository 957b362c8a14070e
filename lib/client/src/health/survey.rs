//! The data that is collected about a cluster.

use std::time::Duration;

use base::text;
use futures_util::future::join_all;
use proto::etcdserverpb::{ResponseHeader, StatusResponse};

use crate::health::{Damage, MemberMetrics, Sighting, Successor};
use crate::transport::Certificate;

/// Number of unapplied entries above which a member is checked for lag.
const LAG_ENTRIES: u64 = 100;
/// Time in which a member must apply what the others had applied before, or it lags.
const LAG_TIME: Duration = Duration::from_secs(1);

/// Collected data about a cluster.
#[derive(Debug, Default)]
pub struct Survey {
    /// Empty if no endpoint answers.
    pub members: Vec<Member>,
    /// Given endpoints that lead to no member.
    pub unmatched_endpoints: Vec<UnreachableEndpoint>,
    /// True if authentication is enabled, `None` if that is not known.
    pub auth_enabled: Option<bool>,
    /// Certificate of this client, and the authorities that it trusts.
    pub client_certificate: Option<Certificate>,
    pub authorities: Vec<Certificate>,
    /// Members that run, and whose version of kvd sends no report to other members.
    pub without_report: Vec<u64>,
    /// Members that do not answer this client, and that other members are connected to.
    pub out_of_reach: Vec<u64>,
    /// True if a linearizable read has succeeded, at whichever member. That proves a quorum.
    pub is_serving: bool,
    /// True if a proxy lists itself in place of the members. `members` then has only those that answered.
    pub is_behind_proxy: bool,
    /// The prefix of keys that takes the most room in the newest history, if kvctl has looked for it.
    pub busiest_prefix: Option<String>,
    /// The prefix that takes the most of the quota, and its bytes, if kvctl has looked for it.
    pub largest_prefix: Option<(String, u64)>,
    /// True if no given endpoint leads to a voter, so that changes have to be made on another machine.
    pub reaches_no_voter: bool,
    /// Set if kvctl runs on a machine with `kvd.service`, and was not pointed at another cluster.
    pub own_machine: Option<OwnMachine>,
    /// True if a member has made the survey, and not kvctl.
    pub is_by_member: bool,
    /// Time of the survey by this machine's clock, in seconds since 1970.
    pub now: i64,
}

/// What the files of kvctl's machine say about its member, which matters if that does not answer.
#[derive(Debug, PartialEq, Eq)]
pub enum OwnMachine {
    NotSetUp,
    LostSettings,
    /// Too full for a start.
    FullDisk,
    /// By `kvd init` or `kvd join`.
    SetUp {
        other_hosts: Vec<String>,
    },
}

#[derive(Debug)]
pub struct Member {
    pub id: u64,
    /// Empty until the member has started once.
    pub name: String,
    pub is_learner: bool,
    pub peer_urls: Vec<String>,
    pub answer: Result<MemberAnswer, UnreachableEndpoint>,
}

/// Data that a member returns about itself.
#[derive(Clone, Debug)]
pub struct MemberAnswer {
    pub endpoint: String,
    pub header: ResponseHeader,
    pub status: StatusResponse,
    /// True if the member did not catch up within `LAG_TIME`.
    pub is_lagging: bool,
    /// Result of a linearizable read at this member. `None` for a learner, and if none could be made.
    pub read: Option<Result<(), String>>,
    /// Certificate of the server. `None` without TLS.
    pub certificate: Option<Certificate>,
    /// Certificate that its peers get. Only members know it.
    pub peer_certificate: Option<Certificate>,
    pub clock: Option<ClockOffset>,
    /// The metrics, or the reason why there are none.
    pub metrics: Result<MemberMetrics, String>,
}

/// Seconds that a clock is ahead of this machine's: lower and upper bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset {
    pub min_offset: i64,
    pub max_offset: i64,
}

impl ClockOffset {
    /// `theirs` was read between `before` and `after` of this machine. All are in whole seconds, so
    /// each clock may be up to a second later than it says.
    pub fn new(theirs: i64, before: i64, after: i64) -> Self {
        Self { min_offset: theirs - after - 1, max_offset: theirs + 1 - before }
    }
}

/// An endpoint that does not answer.
#[derive(Clone, Debug)]
pub struct UnreachableEndpoint {
    pub endpoint: String,
    pub cause: Diagnosis,
}

/// Cause of an error, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    pub reason: String,
    pub advice: String,
    pub contact: Contact,
    /// Time of the server's clock, in seconds since 1970, if that is the cause.
    pub server_time: Option<i64>,
    /// True if a server has responded, and TLS with it has failed.
    pub is_tls_failure: bool,
    /// True if kvd runs there, and waits to take over from etcd.
    pub is_takeover: bool,
    pub stranger: Option<Stranger>,
    /// Set if kvd runs there, and waits for its replacement.
    pub damage: Option<Box<Damage>>,
}

/// A server that answers at a member's address, and has data of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stranger {
    OfOtherCluster {
        revision: i64,
    },
    /// It belongs to this cluster, but has no leader, because the member list lacks its ID.
    Unlisted {
        revision: i64,
    },
}

/// How far a failed call has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// Client and server cannot communicate, so the call has not arrived.
    None,
    /// The server is silent or gone, and may have received the call before.
    Lost,
    /// The server responds, only too late.
    Late,
}

impl Diagnosis {
    pub fn new(reason: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            advice: advice.into(),
            contact: Contact::None,
            server_time: None,
            is_tls_failure: false,
            is_takeover: false,
            stranger: None,
            damage: None,
        }
    }

    /// For a member's address at which a member of another cluster answers with this header.
    pub fn other_cluster(header: &ResponseHeader) -> Self {
        let cluster_id = header.cluster_id;
        let reason = format!("a member of another cluster, {cluster_id:x}, answers there");
        let advice = "run kvctl doctor on that machine before you change any member, because it may \
                      have been restored or recovered; otherwise check the URLs that the member advertises";
        let stranger = Stranger::OfOtherCluster { revision: header.revision };
        Self { stranger: Some(stranger), ..Self::new(reason, advice) }
    }
}

/// A member's own account of why it does not serve yet: it has not taken over from etcd, or it is damaged.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct TakeoverWait {
    /// True if it waits for its replacement instead of a takeover.
    #[serde(default)]
    pub is_damaged: bool,
    /// `None` for a takeover, and for kvd 1.2.
    pub damage: Option<Damage>,
    pub reason: String,
    pub advice: String,
}

impl From<TakeoverWait> for Diagnosis {
    fn from(wait: TakeoverWait) -> Self {
        if wait.is_damaged {
            return Self {
                damage: wait.damage.map(Box::new),
                ..Self::new(wait.reason, wait.advice)
            };
        }
        let reason = format!("kvd has not taken over from etcd yet: {}", wait.reason);
        Self { is_takeover: true, ..Self::new(reason, wait.advice) }
    }
}

impl Survey {
    /// Returns the answers of the members that have answered.
    pub fn answers(&self) -> impl Iterator<Item = &MemberAnswer> {
        self.members.iter().filter_map(|member| member.answer.as_ref().ok())
    }

    /// Returns the members that answer, with their answers.
    pub fn answering(&self) -> impl Iterator<Item = (&Member, &MemberAnswer)> {
        self.members.iter().filter_map(|member| Some((member, member.answer.as_ref().ok()?)))
    }

    /// True if the member is known to run.
    pub fn is_running(&self, member: &Member) -> bool {
        member.answer.is_ok()
            || self.without_report.contains(&member.id)
            || self.out_of_reach.contains(&member.id)
    }

    /// Discards the answers from machines that the member `observer` has found to run another cluster.
    /// Their headers do not always show it: a cluster that was rebuilt by hand may repeat all IDs.
    pub fn discard_other_clusters(&mut self, observer: u64) {
        let observed = self.answers().filter(|answer| answer.header.member_id == observer);
        let metrics = observed.flat_map(|answer| &answer.metrics);
        let sightings: Vec<Sighting> = metrics.flat_map(|it| it.sightings.clone()).collect();

        for member in &mut self.members {
            if let Some(other) = sightings.iter().find(|it| member.peer_urls.contains(&it.peer_url))
                && let Ok(answer) = &member.answer
                && answer.header.cluster_id == other.cluster_id
            {
                let endpoint = answer.endpoint.clone();
                let cause = Diagnosis::other_cluster(&answer.header);
                member.answer = Err(UnreachableEndpoint { endpoint, cause });
            }
        }
    }

    /// Gives the learners of unfinished replacements the names of their machines. The member list has a name
    /// only once its member has started.
    pub fn name_successors(&mut self) {
        for position in 0..self.members.len() {
            if let Some(successor) = self.successor(&self.members[position]) {
                self.members[position].name = successor.name.clone();
            }
        }
    }

    pub(super) fn successor(&self, member: &Member) -> Option<&Successor> {
        let metrics = self.answers().flat_map(|answer| &answer.metrics);
        metrics.flat_map(|it| &it.successors).find(|it| it.id == member.id && member.is_learner)
    }

    /// True for a voter, and for the learner that is to replace one.
    pub(super) fn should_vote(&self, member: &Member) -> bool {
        self.successor(member).map_or(!member.is_learner, |successor| successor.is_voter)
    }

    /// True if the member is a learner that is meant to stay one.
    pub fn is_standby(&self, member: &Member) -> bool {
        let mut metrics = self.answers().flat_map(|answer| &answer.metrics);
        member.is_learner && metrics.any(|it| it.standbys.contains(&member.id))
    }

    /// Returns the members that do not answer, although one that does is connected to them.
    pub fn seen_only_by_peers(&self) -> Vec<u64> {
        let metrics = || self.answers().filter_map(|answer| answer.metrics.as_ref().ok());
        let silent = self.members.iter().filter(|member| member.answer.is_err());
        let is_seen = |id: &u64| metrics().any(|it| it.connected_peers.contains(id));
        silent.map(|member| member.id).filter(is_seen).collect()
    }

    pub(super) fn voters(&self) -> Vec<&Member> {
        self.members.iter().filter(|member| !member.is_learner).collect()
    }

    /// Returns how many more voters may fail, or `None` if too few are known to run for a quorum.
    pub(super) fn spare_voters(&self) -> Option<usize> {
        let voters = self.voters();
        let running = voters.iter().filter(|member| self.is_running(member)).count();
        running.checked_sub(voters.len() / 2 + 1)
    }

    pub fn leader(&self) -> Option<&Member> {
        let id = self.answers().map(|answer| answer.status.leader).find(|id| *id != 0)?;
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the earliest time that a clock shows, this machine's or a member's. A certificate
    /// that has expired by this clock has expired, whichever clock is wrong.
    pub fn earliest_time(&self) -> i64 {
        let members = self.answers().filter_map(|answer| Some(self.now + answer.clock?.max_offset));
        let unmatched_times =
            self.unmatched_endpoints.iter().filter_map(|unmatched| unmatched.cause.server_time);
        members.chain(unmatched_times).min().map_or(self.now, |earliest| earliest.min(self.now))
    }

    /// Returns the highest applied index of all members.
    pub fn applied(&self) -> u64 {
        self.answers().map(|answer| answer.status.raft_applied_index).max().unwrap_or(0)
    }

    /// Marks the members that are behind and have not caught up after `LAG_TIME`. Under load, all
    /// members are behind for a moment. `applied_now` requests a member's applied index again, by its
    /// ID and its endpoint.
    pub async fn mark_lagging<F>(&mut self, applied_now: impl Fn(u64, String) -> F)
    where
        F: Future<Output = Option<u64>>,
    {
        let (newest, applied_now) = (self.applied(), &applied_now);
        let checks = self.members.iter_mut().map(|member| async move {
            let Ok(answer) = &mut member.answer else { return };
            if answer.status.raft_applied_index + LAG_ENTRIES < newest {
                tokio::time::sleep(LAG_TIME).await;
                let applied = applied_now(member.id, answer.endpoint.clone()).await;
                answer.is_lagging = applied.is_some_and(|applied| applied < newest);
            }
        });
        join_all(checks).await;
    }
}

impl Member {
    pub(super) fn stranger(&self) -> Option<Stranger> {
        self.answer.as_ref().err()?.cause.stranger
    }

    pub(super) fn damage(&self) -> Option<&Damage> {
        self.answer.as_ref().err()?.cause.damage.as_deref()
    }

    /// Returns the member's name as printable text, or its ID if it has no name yet.
    pub fn title(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { text::printable(&self.name) }
    }

    /// Like [`title`](Self::title), as an argument of a command.
    pub fn shell_word(&self) -> String {
        if self.name.is_empty() { self.title() } else { text::shell_word(&self.name) }
    }
}

/// Returns an endpoint without its scheme.
pub fn without_scheme(endpoint: &str) -> &str {
    endpoint.split_once("://").map_or(endpoint, |(_, address)| address).trim_end_matches('/')
}
