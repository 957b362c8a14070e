//! Replaces members and adds new ones, with their processes and data.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::{Cluster, Members};

impl Cluster {
    /// Replaces a member that has lost its data, as an operator does: removes it, deletes its data,
    /// adds it and starts it. The new member has the same index, name and URLs, and a new ID.
    pub async fn replace(&mut self, member: usize, by: usize) -> Result<u64> {
        self.replace_as(member, by, false).await
    }

    /// Like [`Self::replace`], but adds a learner and promotes it when it has caught up.
    pub async fn replace_by_learner(&mut self, member: usize, by: usize) -> Result<u64> {
        let id = self.replace_as(member, by, true).await?;
        self.promote(by, id).await?;
        Ok(id)
    }

    async fn replace_as(
        &mut self,
        member_index: usize,
        by: usize,
        is_learner: bool,
    ) -> Result<u64> {
        if self.has_tokens() {
            return self.replace_with_token(member_index, by).await;
        }
        let name = self.node(member_index).options().name.clone();
        self.kill(member_index)?;
        let members = self.members().await?;
        let old = members.iter().find(|member| member.name == name);
        let old = old.with_context(|| format!("{name} is not in the list of members"))?.id;
        self.remove(by, old).await?;
        self.wipe(member_index)?;
        let id = self.add(by, member_index, is_learner).await?;
        ensure!(id != old, "the id {id:x} is used again");
        self.configure_added(member_index);
        self.start_again(member_index)?;
        Ok(id)
    }

    /// Adds and starts one more member; returns its index.
    pub async fn add_and_start(&mut self, by: usize, is_learner: bool) -> Result<usize> {
        let member = self.add_stopped(by, is_learner).await?;
        self.start_again(member)?;
        Ok(member)
    }

    /// Adds one more member without starting it; returns its index.
    pub async fn add_stopped(&mut self, by: usize, is_learner: bool) -> Result<usize> {
        let member = self.nodes.len();
        self.prepare_node(member)?;
        self.add(by, member, is_learner).await?;
        self.configure_added(member);
        Ok(member)
    }

    /// Deletes the data of a stopped member.
    pub fn wipe(&self, member: usize) -> Result<()> {
        // The directory may be a link to another disk.
        let dir = fs::canonicalize(self.node(member).data_dir())?;
        fs::remove_dir_all(&dir).with_context(|| format!("delete {}", dir.display()))?;
        Ok(fs::create_dir(&dir)?)
    }

    /// Starts a member that was added to the cluster.
    fn configure_added(&mut self, member: usize) {
        let initial = self.initial_cluster(|_| true);
        let options = self.nodes[member].options_mut();
        options.initial_cluster = Some(initial);
        options.args.push("--initial-cluster-state=existing".to_owned());
    }
}
