//! Adds, removes, replaces and promotes members.

use std::fs;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MoveLeaderRequest,
};

use super::{Cluster, WAIT_TIMEOUT};

/// etcd's error for the promotion of a member that has a vote.
const PROMOTED: &str = "etcdserver: can only promote a learner member";

impl Cluster {
    /// Returns the members by a linearizable request to any member.
    pub async fn members(&self) -> Result<Vec<Member>> {
        self.wait("a list of members", async || {
            let mut client = self.any_client().await.ok()?;
            let answer = client.cluster.member_list(MemberListRequest { linearizable: true }).await;
            Some(answer.ok()?.into_inner().members)
        })
        .await
    }

    /// Removes a member, with `by` as the endpoint. Retries, because a cluster may be reported as
    /// unhealthy shortly after a change of the membership or the leader, and while a member is
    /// missing.
    pub async fn remove(&self, by: usize, id: u64) -> Result<()> {
        self.wait("the removal", async || {
            let request = MemberRemoveRequest { id };
            let answer = self.client(by).await.ok()?.cluster.member_remove(request).await;
            // An earlier attempt may have succeeded.
            let gone = |status: &tonic::Status| status.message().contains("not found");
            answer.map_or_else(|status| gone(&status), |_| true).then_some(())
        })
        .await
    }

    /// Adds the member at `place`, with `by` as the endpoint; returns the new ID.
    pub async fn add(&self, by: usize, place: usize, is_learner: bool) -> Result<u64> {
        let url = self.node(place).advertised_peer_url();
        self.wait("the addition", async || {
            let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
            match self.client(by).await.ok()?.cluster.member_add(request).await {
                Ok(answer) => Some(answer.into_inner().member?.id),
                Err(_) => {
                    // An earlier attempt may have succeeded.
                    let members = self.members().await.ok()?;
                    members.iter().find(|member| member.peer_ur_ls.contains(&url)).map(|m| m.id)
                }
            }
        })
        .await
    }

    /// Replaces a member that has lost its data, as an operator does: removes it, deletes its data,
    /// adds it and starts it. The new member has the same place, name and URLs, and a new ID.
    pub async fn replace(&mut self, place: usize, by: usize) -> Result<u64> {
        self.replace_as(place, by, false).await
    }

    /// Like [`Self::replace`], but adds a learner and promotes it when it has caught up.
    pub async fn replace_by_learner(&mut self, place: usize, by: usize) -> Result<u64> {
        let id = self.replace_as(place, by, true).await?;
        self.promote(by, id).await?;
        Ok(id)
    }

    async fn replace_as(&mut self, place: usize, by: usize, is_learner: bool) -> Result<u64> {
        if self.has_tokens() {
            return self.replace_with_token(place, by).await;
        }
        let name = self.node(place).options().name.clone();
        self.kill(place)?;
        let members = self.members().await?;
        let old = members.iter().find(|member| member.name == name);
        let old = old.with_context(|| format!("{name} is not in the list of members"))?.id;
        self.remove(by, old).await?;
        self.wipe(place)?;
        let id = self.add(by, place, is_learner).await?;
        ensure!(id != old, "the id {id:x} is used again");
        self.start_added(place)?;
        Ok(id)
    }

    /// Promotes a learner, with `by` as the endpoint. Retries until the learner has caught up.
    pub async fn promote(&self, by: usize, id: u64) -> Result<()> {
        self.wait("the promotion", async || {
            let request = MemberPromoteRequest { id };
            let answer = self.client(by).await.ok()?.cluster.member_promote(request).await;
            // An earlier attempt may have succeeded.
            let done = |status: &tonic::Status| status.message() == PROMOTED;
            answer.map_or_else(|status| done(&status), |_| true).then_some(())
        })
        .await
    }

    /// Adds and starts one more member; returns its place.
    pub async fn add_and_start(&mut self, by: usize, is_learner: bool) -> Result<usize> {
        let place = self.nodes.len();
        self.prepare_node(place)?;
        self.add(by, place, is_learner).await?;
        self.start_added(place)?;
        Ok(place)
    }

    /// Asks the leader once to transfer leadership to the member at `place`.
    pub async fn move_leader(&self, place: usize) -> Result<()> {
        let target_id = self.id(place).await?;
        let leader = self.leader().await?;
        let mut request = tonic::Request::new(MoveLeaderRequest { target_id });
        request.set_timeout(WAIT_TIMEOUT);
        self.client(leader).await?.maintenance.move_leader(request).await?;
        Ok(())
    }

    /// Deletes the data of a stopped member.
    pub fn wipe(&self, place: usize) -> Result<()> {
        // The directory may be a link to another disk.
        let dir = fs::canonicalize(self.node(place).data_dir())?;
        fs::remove_dir_all(&dir).with_context(|| format!("delete {}", dir.display()))?;
        Ok(fs::create_dir(&dir)?)
    }

    /// Starts a member that was added to the cluster.
    fn start_added(&mut self, place: usize) -> Result<()> {
        let initial = self.initial_cluster(|_| true);
        let options = self.nodes[place].options_mut();
        options.initial_cluster = Some(initial);
        options.args.push("--initial-cluster-state=existing".to_owned());
        self.start_again(place)
    }
}
