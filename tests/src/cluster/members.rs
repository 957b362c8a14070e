//! Requests to the members of a cluster, and waits for their state. They are the same for processes
//! of this machine and for simulated ones.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, Member, MemberAddRequest, MemberListRequest,
    MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest, StatusResponse,
};

use crate::Client;
use crate::node::last_lines;

/// Time limit of every wait. Far longer than needed, because test machines may be busy.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after the first poll, and the longest one. A poll that starts kvctl takes more CPU time than the
/// members that it waits for.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(20);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Time limit of one Status or HashKV request. A slower member counts as silent.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit of one poll, which may send several requests.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);
/// etcd's error for the promotion of a member that has a vote.
const PROMOTED: &str = "etcdserver: can only promote a learner member";

/// The members of a cluster, by their index from 0. The member with index 0 has the name `n1`.
#[expect(async_fn_in_trait, reason = "no generic caller spawns these futures")]
pub trait Members: Sized {
    /// The indices of all members.
    fn member_indices(&self) -> std::ops::Range<usize>;

    /// True if a member runs and is not paused.
    fn is_responsive(&self, member: usize) -> bool;

    /// The URL of a member for clients.
    fn endpoint(&self, member: usize) -> String;

    /// The URL of a member for the others.
    fn peer_url(&self, member: usize) -> String;

    /// All that a member has logged, in all its runs.
    fn log(&self, member: usize) -> String;

    /// Name and password from [`Self::log_in`].
    fn user(&self) -> Option<(String, String)>;

    /// Authenticates all further connections of this cluster as this user.
    fn log_in(&mut self, name: &str, password: &str);

    /// The indices of all members that run and are not paused.
    fn running_members(&self) -> Vec<usize> {
        self.member_indices().filter(|member| self.is_responsive(*member)).collect()
    }

    fn endpoints(&self) -> Vec<String> {
        self.member_indices().map(|member| self.endpoint(member)).collect()
    }

    /// Last lines of all logs, for error messages.
    fn log_tails(&self) -> String {
        let tail = |member| format!("-- n{}\n{}", member + 1, last_lines(&self.log(member)));
        self.member_indices().map(tail).collect::<Vec<_>>().join("\n")
    }

    /// Opens a connection to one member.
    async fn client(&self, member: usize) -> Result<Client> {
        let client = Client::connect(&self.endpoint(member)).await?;
        match self.user() {
            Some((name, password)) => Ok(client.log_in(&name, &password).await?),
            None => Ok(client),
        }
    }

    /// Response of a member to Status, or `None` if it is stopped, paused or silent.
    async fn status(&self, member: usize) -> Option<StatusResponse> {
        if !self.is_responsive(member) {
            return None;
        }
        let request = async {
            let mut client = self.client(member).await.ok()?;
            Some(client.maintenance.status(StatusRequest {}).await.ok()?.into_inner())
        };
        tokio::time::timeout(STATUS_TIMEOUT, request).await.ok()?
    }

    /// Response of a running member to Status, however slow the member is.
    async fn wait_status(&self, member: usize) -> Result<StatusResponse> {
        self.wait("it reports its status", async || self.status(member).await).await
    }

    /// ID of a running member.
    async fn id(&self, member: usize) -> Result<u64> {
        self.wait("it reports its ID", async || Some(self.status(member).await?.header?.member_id))
            .await
    }

    /// Returns the leader when all members that run and are not paused agree on it.
    async fn leader(&self) -> Result<usize> {
        let agreed = async || agreed_leader(self, &self.running_members()).await;
        self.wait("they agree on a leader", agreed).await
    }

    /// Returns the leader of some members, when they agree that it is one of them.
    async fn leader_of(&self, members: &[usize]) -> Result<usize> {
        self.wait("they agree on a leader", async || agreed_leader(self, members).await).await
    }

    /// Raft term of a member.
    async fn term(&self, member: usize) -> Result<u64> {
        Ok(self.wait_status(member).await?.raft_term)
    }

    async fn hash_kv(&self, member: usize, revision: i64) -> Result<HashKvResponse> {
        let mut client = self.client(member).await?;
        let answer = client.maintenance.hash_kv(HashKvRequest { revision }).await?;
        Ok(answer.into_inner())
    }

    /// Waits until all members that run and are not paused have the same revision and the same
    /// HashKV; returns that revision. Only for a cluster without writes.
    ///
    /// # Errors
    /// If they still differ after [`WAIT_TIMEOUT`]. The error has the revision and hash of each.
    async fn wait_converged(&self) -> Result<i64> {
        let running = async || Some(self.running_members()).filter(|members| !members.is_empty());
        let members = self.wait("a member runs", running).await?;
        let mut seen = Vec::new();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            seen.clear();
            for member in &members {
                seen.push(hash_position(self, *member).await);
            }
            if let Some((revision, ..)) = seen[0]
                && seen.iter().all(|position| *position == seen[0])
            {
                return Ok(revision);
            }
            tokio::time::sleep(POLL_PAUSE_MIN).await;
        }
        bail!(
            "members {members:?} are not in step after {WAIT_TIMEOUT:?}: (revision, hash, compacted) \
             {seen:?}\n{}",
            self.log_tails()
        )
    }

    /// Polls until `poll` returns a value.
    ///
    /// # Errors
    /// If there is none after [`WAIT_TIMEOUT`]. The error has the state and the end of the log of each
    /// member.
    async fn wait<T>(&self, what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> Result<T> {
        let began = Instant::now();
        loop {
            // A call to a member that was paused in the meantime never returns.
            let found = tokio::time::timeout(POLL_TIMEOUT, poll()).await;
            if let Ok(Some(found)) = found {
                return Ok(found);
            }
            if began.elapsed() > WAIT_TIMEOUT {
                let states = self.describe().await;
                bail!("not within {WAIT_TIMEOUT:?}: {what}\n{states}\n{}", self.log_tails());
            }
            tokio::time::sleep((began.elapsed() / 8).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX)).await;
        }
    }

    /// Describes the state of the members, one line for each.
    async fn describe(&self) -> String {
        let mut lines = Vec::new();
        for member in self.member_indices() {
            let what = match self.status(member).await {
                Some(status) => format!(
                    "leader {:x}, term {}, index {}, applied {}, revision {}",
                    status.leader,
                    status.raft_term,
                    status.raft_index,
                    status.raft_applied_index,
                    status.header.as_ref().map_or(0, |header| header.revision),
                ),
                None if self.is_responsive(member) => "silent".to_owned(),
                None => "stopped or paused".to_owned(),
            };
            lines.push(format!("n{}: {what}", member + 1));
        }
        lines.join("\n")
    }

    /// Connects to the first member that accepts a connection, with or without a leader.
    async fn any_client(&self) -> Result<Client> {
        self.wait("a member takes connections", async || {
            for member in self.running_members() {
                if let Ok(client) = self.client(member).await {
                    return Some(client);
                }
            }
            None
        })
        .await
    }

    /// Returns the members by a linearizable request to any member.
    async fn members(&self) -> Result<Vec<Member>> {
        self.wait("a list of members", async || {
            for member in self.running_members() {
                if let Ok(members) = self.members_at(member).await {
                    return Some(members);
                }
            }
            None
        })
        .await
    }

    /// Returns the members by a linearizable request to one member.
    async fn members_at(&self, member: usize) -> Result<Vec<Member>> {
        let request = MemberListRequest { linearizable: true };
        Ok(self.client(member).await?.cluster.member_list(request).await?.into_inner().members)
    }

    /// Removes a member, with `by` as the endpoint. Retries, because a cluster may be reported as
    /// unhealthy shortly after a change of the membership or the leader, and while a member is
    /// missing.
    async fn remove(&self, by: usize, id: u64) -> Result<()> {
        self.wait("the removal", async || {
            let request = MemberRemoveRequest { id };
            let answer = self.client(by).await.ok()?.cluster.member_remove(request).await;
            // An earlier attempt may have succeeded.
            let gone = |status: &tonic::Status| status.message().contains("not found");
            answer.map_or_else(|status| gone(&status), |_| true).then_some(())
        })
        .await
    }

    /// Adds a member, with `by` as the endpoint; returns the new ID.
    async fn add(&self, by: usize, member_index: usize, is_learner: bool) -> Result<u64> {
        let url = self.peer_url(member_index);
        self.wait("the addition", async || {
            let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
            match self.client(by).await.ok()?.cluster.member_add(request).await {
                Ok(answer) => Some(answer.into_inner().member?.id),
                Err(_) => {
                    // An earlier attempt may have succeeded.
                    let members = self.members_at(by).await.ok()?;
                    members.iter().find(|member| member.peer_ur_ls.contains(&url)).map(|m| m.id)
                }
            }
        })
        .await
    }

    /// Promotes a learner, with `by` as the endpoint. Retries until the learner has caught up.
    async fn promote(&self, by: usize, id: u64) -> Result<()> {
        self.wait("the promotion", async || {
            let request = MemberPromoteRequest { id };
            let answer = self.client(by).await.ok()?.cluster.member_promote(request).await;
            // An earlier attempt may have succeeded.
            let done = |status: &tonic::Status| status.message() == PROMOTED;
            answer.map_or_else(|status| done(&status), |_| true).then_some(())
        })
        .await
    }

    /// Makes `member` the leader, and returns when all running members agree on that. Retries,
    /// because a transfer fails while the member lags, and another member may win the election.
    async fn move_leader(&self, member: usize) -> Result<()> {
        let mut last_answer = None;
        let leads = async || {
            if self.leader().await.ok()? == member {
                return Some(());
            }
            last_answer = Some(self.request_leader_transfer(member).await);
            None
        };

        let moved = self.wait(&format!("n{} leads", member + 1), leads).await;
        moved.with_context(|| format!("the last answer to MoveLeader was {last_answer:?}"))
    }

    /// Asks the leader once to transfer leadership to `member`.
    async fn request_leader_transfer(&self, member: usize) -> Result<()> {
        let target_id = self.id(member).await?;
        let leader = self.leader().await?;
        let mut request = tonic::Request::new(MoveLeaderRequest { target_id });
        request.set_timeout(WAIT_TIMEOUT);
        self.client(leader).await?.maintenance.move_leader(request).await?;
        Ok(())
    }
}

async fn agreed_leader(cluster: &impl Members, members: &[usize]) -> Option<usize> {
    let (mut leaders, mut ids) = (Vec::new(), Vec::new());
    for member in members {
        let status = cluster.status(*member).await?;
        leaders.push((status.leader, status.raft_term));
        ids.push(status.header?.member_id);
    }
    let first = *leaders.first()?;
    let agreed = leaders.iter().all(|leader| *leader == first);
    let member = members[ids.iter().position(|id| *id == first.0)?];
    agreed.then_some(member)
}

/// Revision, hash and compacted revision of one member.
async fn hash_position(cluster: &impl Members, member: usize) -> Option<(i64, u32, i64)> {
    // A hash reads all rows, which takes seconds on a busy machine.
    let request = cluster.hash_kv(member, 0);
    let answer = tokio::time::timeout(POLL_TIMEOUT, request).await.ok()?.ok()?;
    Some((answer.hash_revision, answer.hash, answer.compact_revision))
}
