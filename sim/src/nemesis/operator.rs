//! Changes the membership as an operator does: one change at a time, each repeated until it
//! succeeds. The caller limits the time.

use std::time::Duration;

use anyhow::Result;
use harness::Members;
use proto::etcdserverpb::LeaseGrantRequest;
use rand::seq::IndexedRandom;
use tokio::time::{sleep, timeout};

use super::{Nemesis, POLL_INTERVAL, sleep_during_fault};
use crate::cluster::Membership;

/// Time limit of one attempt of a write. A write takes two syncs of up to 700 ms.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit of one attempt of a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

impl Nemesis<'_> {
    /// Commits an entry at one member. It is a lease, which changes no revision.
    pub async fn try_commit(&self, member: usize) -> Result<()> {
        let grant = async {
            let request = LeaseGrantRequest { ttl: 1, id: 0 };
            self.cluster.client(member).await?.lease.lease_grant(request).await?;
            Ok(())
        };
        timeout(WRITE_TIMEOUT, grant).await?
    }

    /// Commits an entry that is proposed after this call.
    pub async fn commit(&self) {
        self.repeat(None, async |by| self.try_commit(by).await).await;
    }

    /// Waits until all members but one have applied an entry that is proposed after this call. A
    /// member that has failed is not waited for.
    pub async fn catch_up(&self, except: Option<usize>) {
        let cluster = self.cluster;
        self.commit().await;
        let index = cluster.ledger.last_applied().index;
        let is_behind = |member: &usize| {
            let node = &cluster.nodes[*member];
            Some(*member) != except
                && node.membership.get() != Membership::Failed
                && cluster.ledger.applied_by(&node.name) < index
        };
        loop {
            sleep(POLL_INTERVAL).await;
            if !cluster.present_members().iter().any(is_behind) {
                return;
            }
            // A member that has installed a snapshot reports only the entries after it.
            sleep(4 * POLL_INTERVAL).await;
            self.commit().await;
        }
    }

    /// Repeats a request at random members until it succeeds. The membership requests of [`Members`]
    /// retry at one member only, which may be cut off.
    async fn repeat<T>(
        &self,
        except: Option<usize>,
        request: impl AsyncFn(usize) -> Result<T>,
    ) -> T {
        loop {
            let mut members = self.cluster.running_members();
            members.retain(|member| Some(*member) != except);
            if let Some(&by) = members.choose(&mut rand::rng())
                && let Ok(Ok(answer)) = timeout(CHANGE_TIMEOUT, request(by)).await
            {
                return answer;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes a member if the cluster has others, and adds a new one on its machine. The removed
    /// process may run for `absence`.
    pub async fn replace(&self, member: usize, as_learner: bool, absence: Duration) {
        let _membership_guard = self.membership.lock().await;
        let (cluster, node) = (self.cluster, &self.cluster.nodes[member]);
        if cluster.present_members() == [member] {
            return;
        }
        if node.membership.get() != Membership::Outside {
            self.remove(member).await;
            sleep_during_fault(absence).await;
        }
        node.wipe();
        let id = self.repeat(None, async |by| cluster.add(by, member, as_learner).await).await;
        os::trace(&format!("== {} is added as {id:x}", node.name));
        cluster.start_added(member);
        self.catch_up(None).await;
        // A voter that is added to a single member is a learner at first.
        self.repeat(Some(member), async |by| cluster.promote(by, id).await).await;
        self.catch_up(None).await;
        node.membership.set(Membership::Member);
    }

    async fn remove(&self, member_index: usize) {
        let (cluster, node) = (self.cluster, &self.cluster.nodes[member_index]);
        let url = cluster.peer_url(member_index);
        if node.membership.get() == Membership::Member {
            node.membership.set(Membership::Leaving);
        }
        let remove = async |by| {
            let members = cluster.members_at(by).await?;
            let listed = members.iter().find(|member| member.peer_ur_ls.contains(&url));
            match listed {
                Some(member) => cluster.remove(by, member.id).await,
                None => Ok(()),
            }
        };
        self.repeat(Some(member_index), remove).await;
        node.membership.set(Membership::Outside);
        os::trace(&format!("== {} is removed", node.name));
    }

    /// Replaces each member that has failed, until the run ends.
    pub async fn replace_failed(&self) -> ! {
        loop {
            for member in self.cluster.member_indices() {
                if self.cluster.nodes[member].membership.get() == Membership::Failed {
                    self.replace(member, false, Duration::ZERO).await;
                }
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Adds the machines that are not in the cluster, and waits until each member commits a write.
    pub async fn complete_cluster(&self) {
        for member in self.cluster.member_indices() {
            if self.cluster.nodes[member].membership.get() == Membership::Outside {
                self.replace(member, false, Duration::ZERO).await;
            }
        }
        for member in self.cluster.member_indices() {
            let is_member = || self.cluster.nodes[member].membership.get() == Membership::Member;
            while !is_member() || self.try_commit(member).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}
