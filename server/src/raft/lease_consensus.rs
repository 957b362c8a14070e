//! Consensus for the lease task.

use std::time::Duration;

use proto::internal::Command;
use proto::peer::{LeaseAnswer, LeaseQuestion, LeasesRequest};
use tokio::sync::{oneshot, watch};

use super::context::RaftContext;
use super::node::RaftNode;
use super::peer::pool::{PeerChannelKind, PeerPool, with_timeout};
use super::proposals::command::Proposal;
use super::read::index;
use super::types::{ProposalCallback, ProposalResponder};
use crate::consensus::RaftStatus;
use crate::lease::task::LeaseConsensus;

#[derive(Clone)]
pub struct RaftLeaseConsensus {
    raft: RaftNode,
    context: RaftContext,
    pool: PeerPool,
}

impl RaftLeaseConsensus {
    pub fn new(raft: &RaftNode, context: &RaftContext, pool: &PeerPool) -> Self {
        Self { raft: raft.clone(), context: context.clone(), pool: pool.clone() }
    }
}

impl LeaseConsensus for RaftLeaseConsensus {
    fn member_id(&self) -> u64 {
        self.context.member_id
    }

    fn election_timeout(&self) -> Duration {
        self.context.election_timeout
    }

    fn watch_status(&self) -> watch::Receiver<RaftStatus> {
        self.context.status.clone()
    }

    async fn propose(&self, command: Command) -> bool {
        let (done, applied) = oneshot::channel();
        let responder = Some(ProposalResponder::new(ProposalCallback::Lessor(done)));
        let written = self.raft.client_write_ff(Proposal::new(&command), responder).await;
        written.is_ok() && applied.await.unwrap_or(false)
    }

    async fn confirm_leadership(&self) -> bool {
        let Some(read_index) = index::read_index(&self.raft, &self.context, None).await else {
            return false;
        };
        self.context.store_handle.wait_read_index(read_index).await
    }

    async fn ask_leader(&self, leader: u64, questions: Vec<LeaseQuestion>) -> Vec<LeaseAnswer> {
        let mut peer = self.pool.to(leader, PeerChannelKind::Request);
        let request = LeasesRequest { identity: Some(peer.identity()), questions };
        let call = peer.client.ask_leases(request);
        match with_timeout(self.context.election_timeout, call).await {
            Ok(response) => response.answers,
            Err(error) => {
                tracing::debug!(%error, "the lease request to the leader failed");
                Vec::new()
            }
        }
    }
}
