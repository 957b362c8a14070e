//! Replaces members and adds new ones, with their processes and data.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::{Cluster, Members};

impl Cluster {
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

    /// Adds and starts one more member; returns its place.
    pub async fn add_and_start(&mut self, by: usize, is_learner: bool) -> Result<usize> {
        let place = self.nodes.len();
        self.prepare_node(place)?;
        self.add(by, place, is_learner).await?;
        self.start_added(place)?;
        Ok(place)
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
