//! A firewall that keeps the other members from connecting to one of them.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use os::LinkFault;
use tokio::time::{sleep, timeout};

use super::{Nemesis, POLL_INTERVAL};
use crate::cluster::Membership;
use crate::plan::{Links, REDUNDANT_MEMBERS};

impl Nemesis<'_> {
    /// A majority of the members must each commit a write within `limit`. The firewall is removed as soon
    /// as they have.
    pub(super) async fn serve_beside_firewall(
        &self,
        blocked: usize,
        resets: bool,
        limit: Duration,
    ) -> Result<()> {
        let _membership_guard = self.membership.lock().await;
        self.catch_up(None).await;
        let nodes = &self.cluster.nodes;
        let members = self.cluster.present_members();
        let others: Vec<usize> = members.iter().copied().filter(|it| *it != blocked).collect();
        let all_vote = others.iter().all(|it| nodes[*it].membership.get() == Membership::Member);
        if others.len() < REDUNDANT_MEMBERS - 1 || !all_vote {
            os::trace("== the fault is skipped: the cluster has too few members");
            return Ok(());
        }

        let _guards = self.add_link_faults(blocked, LinkFault::BlockConnections, Links::To);
        if resets {
            for member in &others {
                nodes[*member].machine.reset_connections(nodes[blocked].machine);
            }
        }

        let commit = |member: usize| async move {
            while self.try_commit(member).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let commits: FuturesUnordered<_> = members.iter().copied().map(commit).collect();
        let majority_commits = commits.take(members.len() / 2 + 1).count();
        ensure!(
            timeout(limit, majority_commits).await.is_ok(),
            "no majority serves within {limit:?} while a firewall blocks connections to {}",
            nodes[blocked].name
        );
        Ok(())
    }
}
