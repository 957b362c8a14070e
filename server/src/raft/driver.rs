//! The loop of the raft thread: serves the requests of the gRPC runtimes, and follows the leader.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::vote::leader_id_std::CommittedLeaderId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Sleep;

use super::context::RaftContext;
use super::membership::handover::Handover;
use super::membership::{change, transfer};
use super::node::RaftNode;
use super::peer::pool::PeerPool;
use super::proposals::command::Proposal;
use super::proposals::forward;
use super::proposals::forwarded::ForwardedProposals;
use super::proposals::requests::{Admin, AdminError, PendingReads, ProposalWaiter, RequestBatch};
use super::types::{ProposalCallback, ProposalResponder, Types, openraft_log_id};
use crate::consensus::RaftStatus;
use crate::telemetry::logging;
use crate::telemetry::metrics::METRICS;
use crate::{observer, ticks};

/// Messages of the gRPC runtimes that are served together.
const BATCHES_MAX: usize = 64;

/// The loop of the raft thread.
pub struct RaftDriver {
    pub raft: RaftNode,
    pub handover: Handover,
    pub context: RaftContext,
    pub pool: PeerPool,
    pub forwarded: Arc<ForwardedProposals>,
    pub status: watch::Sender<RaftStatus>,
    /// Proposals that wait for a leader.
    pub proposals: Vec<(Proposal, ProposalWaiter)>,
    /// To the task for ReadIndex rounds.
    pub reads: mpsc::UnboundedSender<PendingReads>,
    pub retry_tx: mpsc::UnboundedSender<(Proposal, ProposalWaiter)>,
}

/// Channels that the raft loop reads.
pub struct DriverInputs {
    pub requests: mpsc::UnboundedReceiver<RequestBatch>,
    /// Proposals that the leader did not take.
    pub retries: mpsc::UnboundedReceiver<(Proposal, ProposalWaiter)>,
    pub purge: watch::Receiver<u64>,
    pub snapshot_requests: watch::Receiver<u64>,
    pub tick_interval: Duration,
}

/// The metrics that decide which member leads. Others change with each message of the leader.
fn leadership(metrics: &RaftServerMetrics<Types>) -> impl Copy + PartialEq + use<> {
    (metrics.vote, metrics.state, metrics.current_leader, *metrics.membership_config.log_id())
}

fn fire_within(timer: Pin<&mut Sleep>, time: Duration) {
    let deadline = timer.deadline().min(tokio::time::Instant::now() + time);
    timer.reset(deadline);
}

async fn shutdown(raft: &RaftNode) -> anyhow::Result<()> {
    logging::expect_consensus_to_stop();
    raft.shutdown().await.context("stopping consensus")
}

impl RaftDriver {
    /// Serves requests until `stop` is set, and then stops openraft.
    pub async fn run(
        mut self,
        inputs: DriverInputs,
        mut stop: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let DriverInputs { mut requests, mut retries, mut purge, mut snapshot_requests, .. } =
            inputs;
        let liveness = self.context.liveness.clone();
        let mut server_metrics = self.raft.server_metrics();
        let interval = inputs.tick_interval;
        let mut tick = pin!(tokio::time::sleep(Duration::ZERO));
        let mut batches = Vec::new();
        let mut known = None;
        loop {
            tokio::select! {
                // Poll rare events first, or client requests would starve them.
                biased;
                changed = server_metrics.changed() => {
                    changed.context("consensus stopped")?;
                    let seen = leadership(&server_metrics.borrow_and_update());
                    if known.replace(seen) != Some(seen) {
                        // openraft would wake up for heartbeats even if there is no member to receive them.
                        self.raft.runtime_config().heartbeat(!self.is_alone());
                        self.refresh_leader().await?;
                        fire_within(tick.as_mut(), interval);
                    }
                }
                () = liveness.wait_new_leader() => {
                    self.refresh_leader().await?;
                    fire_within(tick.as_mut(), interval);
                }
                Some(proposal) = retries.recv() => {
                    self.proposals.push(proposal);
                    fire_within(tick.as_mut(), interval);
                }
                () = &mut tick => {
                    // Read before the tick, which then handles whatever has settled the member.
                    let was_settled = self.is_settled();
                    self.tick(tick.deadline().elapsed() > interval).await?;
                    self.handover.tick(interval);
                    tick.as_mut().reset(self.next_tick(interval, was_settled));
                }
                Ok(()) = purge.changed() => {
                    let upto = *purge.borrow_and_update();
                    self.purge(upto).await?;
                }
                Ok(()) = snapshot_requests.changed() => self.raft.trigger().snapshot().await?,
                _ = stop.wait_for(|stop| *stop) => break,
                1.. = requests.recv_many(&mut batches, BATCHES_MAX) => self.serve(&mut batches).await?,
            }
        }
        shutdown(&self.raft).await
    }

    /// The proposals of all batches go to the leader together, because each call costs more than a proposal.
    async fn serve(&mut self, batches: &mut Vec<RequestBatch>) -> anyhow::Result<()> {
        let (mut proposals, mut admin) = (Vec::new(), Vec::new());
        for batch in batches.drain(..) {
            if !batch.reads.is_empty() {
                // The task ends only when this loop does.
                let _ = self.reads.send(batch.reads);
            }
            proposals.extend(batch.proposals);
            admin.extend(batch.admin);
        }
        self.propose(proposals).await?;
        for (admin, answer) in admin {
            self.administer(admin, answer);
        }
        Ok(())
    }

    /// Writes proposals to the log as the leader, sends them to the leader, or keeps them until
    /// there is one.
    async fn propose(&mut self, proposals: Vec<(Proposal, ProposalWaiter)>) -> anyhow::Result<()> {
        let status = *self.status.borrow();
        let RaftStatus { leader, term, .. } = status;
        if leader == self.context.member_id {
            for (proposal, waiter) in proposals {
                let retry_tx = self.retry_tx.clone();
                let callback =
                    ProposalCallback::Client { waiter, proposal: proposal.clone(), retry_tx };
                let write = self.raft.write(proposal).with_leader(CommittedLeaderId::new(term));
                write.responder(ProposalResponder::new(callback)).await?;
            }
        } else if leader == 0 {
            self.proposals.extend(proposals);
        } else if !proposals.is_empty() {
            let timeout = self.context.request_timeout;
            forward::send(&self.pool, &self.forwarded, &self.retry_tx, status, proposals, timeout);
        }
        Ok(())
    }

    fn administer(&self, admin: Admin, mut answer: oneshot::Sender<Result<(), AdminError>>) {
        let (raft, context, pool) = (self.raft.clone(), self.context.clone(), self.pool.clone());
        tokio::spawn(async move {
            let work = async {
                match admin {
                    Admin::Change(change) => change::change(&raft, &context, &pool, change).await,
                    Admin::MoveLeader(to) => transfer::move_leader(&raft, &context, to).await,
                    Admin::PrepareStop => {
                        context.is_stopping.store(true, Ordering::Relaxed);
                        transfer::transfer_to_any(&raft, &context).await
                    }
                }
            };
            let result = tokio::select! {
                biased;
                // Cancel when the caller has stopped waiting: a change reported as failed must not
                // be made later.
                () = answer.closed() => return,
                result = work => result,
            };
            // The caller may have stopped waiting.
            let _ = answer.send(result);
        });
    }

    /// Promotes a member that was added as a voter and has caught up, if this member leads.
    fn promote_next(&self) {
        if self.status.borrow().leader != self.context.member_id {
            return;
        }
        if let Some(id) = change::next_to_promote(&self.raft, &self.context) {
            let (raft, context) = (self.raft.clone(), self.context.clone());
            tokio::spawn(async move { change::promote_caught_up(&raft, &context, id).await });
        }
    }

    async fn purge(&self, upto: u64) -> anyhow::Result<()> {
        if let Some(upto) = upto.checked_sub(1) {
            self.raft.trigger().purge_log(upto).await?;
        }
        Ok(())
    }

    fn is_alone(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().all(|(id, _)| *id == self.context.member_id)
    }

    /// True if there is a leader, no proposal waits for it, and its term and the latest membership are applied.
    fn is_settled(&self) -> bool {
        let status = self.context.status();
        let applied = self.context.store_handle.load().applied();
        let membership = *self.raft.server_metrics().borrow_watched().membership_config.log_id();
        status.leader != 0
            && self.proposals.is_empty()
            && applied.term == status.term
            && openraft_log_id(applied) >= membership
    }

    /// Only a member in transition and a leader with followers have work at every `interval`. A follower sleeps
    /// until its leader would count as lost.
    fn next_tick(&self, interval: Duration, was_settled: bool) -> tokio::time::Instant {
        let leads = self.context.status().leader == self.context.member_id;
        match (was_settled && self.is_settled(), self.context.liveness.deadline()) {
            (true, Some(deadline)) if !leads => deadline.into(),
            (true, _) if self.is_alone() => ticks::next(self.context.election_timeout),
            _ => ticks::next(interval),
        }
    }

    /// Heartbeats have the same interval and thread, so they are late if this is.
    async fn tick(&mut self, is_late: bool) -> anyhow::Result<()> {
        if is_late && self.context.status().leader == self.context.member_id {
            let followers = self.context.store_handle.load().members().len().saturating_sub(1);
            METRICS.raft.heartbeat_failures.add(followers as u64);
        }
        self.check_running()?;
        self.refresh_leader().await?;
        self.promote_next();
        Ok(())
    }

    /// Returns an error, which ends the process, if openraft has stopped. Also drops forwarded
    /// proposals whose callers have stopped waiting.
    fn check_running(&self) -> anyhow::Result<()> {
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        state.map_err(|fatal| anyhow::anyhow!("consensus stopped: {fatal}"))?;
        self.forwarded.sweep();
        Ok(())
    }

    /// Determines the current leader, and submits the proposals that waited for one.
    async fn refresh_leader(&mut self) -> anyhow::Result<()> {
        let (leader, term) = self.context.liveness.leader(&self.raft);
        let vote = self.raft.metrics().borrow_watched().vote.leader_id.voted_for;
        let store = self.context.store_handle.load();
        if store.is_removed(self.context.member_id) {
            crate::stop::stop_removed_member();
        }
        if let Some(observer) = observer::get().filter(|_| leader == self.context.member_id) {
            observer.leads(term);
        }
        let is_learner = store.is_learner(self.context.member_id);
        self.status.send_if_modified(|status| {
            let elected = match leader {
                _ if leader == status.leader => status.elected,
                0 => status.elected,
                _ => {
                    METRICS.raft.leader_changes.add(1);
                    Some(Instant::now())
                }
            };
            let is_lost = leader == 0 && status.leader != 0;
            let leader_lost_at = if is_lost { Some(Instant::now()) } else { status.leader_lost_at };
            let new_status = RaftStatus { term, leader, vote, elected, leader_lost_at, is_learner };
            std::mem::replace(status, new_status) != new_status
        });
        self.proposals.extend(self.forwarded.take_stale(store.applied().term));
        // Callers may have stopped waiting.
        self.proposals.retain(|(_, waiter)| waiter.is_waiting());
        if leader == 0 {
            return Ok(());
        }
        let waiting = std::mem::take(&mut self.proposals);
        self.propose(waiting).await
    }
}
