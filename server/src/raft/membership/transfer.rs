//! Transfers of the leadership: to the member that a client names, or to the best other voter.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::RaftMetrics;
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};

use super::progress::{has_reached, is_up_to_date, keeps_up, match_index, wait_until};
use crate::consensus::Unavailable;
use crate::raft::context::RaftContext;
use crate::raft::log::Log;
use crate::raft::node::{RaftNode, read_state};
use crate::raft::peer::pool::PeerPool;
use crate::raft::peer::probe;
use crate::raft::proposals::requests::AdminError;
use crate::raft::types::{Types, openraft_log_id};
use crate::telemetry::metrics::METRICS;

/// Election timeouts that a transfer may take. It needs up to four syncs, one after the other.
const TRANSFER_TIMEOUTS: u32 = 4;

/// Transfers leadership to `to`. Returns once `to` leads.
pub async fn move_leader(
    raft: &RaftNode,
    context: &RaftContext,
    to: u64,
) -> Result<(), AdminError> {
    if context.status().leader != context.member_id {
        return Err(AdminError::NotLeader);
    }
    if !raft.voter_ids().any(|id| id == to) {
        return Err(AdminError::BadTransferee);
    }
    if to == context.member_id {
        return Ok(());
    }
    // As soon as a transfer starts, openraft serves no clients and sends no
    // heartbeats until the other member leads, even if that member has to catch up first.
    let timeout: Duration = 2 * context.election_timeout;
    let before = raft.metrics().borrow_watched().clone();
    if !wait_until(raft, timeout, |now| {
        is_up_to_date(now, context, to) && has_reached(now, to, &before)
    })
    .await
    {
        return Err(AdminError::TransferTimeout);
    }
    transfer(raft, context, to, |leader| leader == to).await
}

/// Returns the other voter that is best to lead: of those that have caught up and are eligible,
/// one with the highest priority, and of those the one with most of the log.
fn successor(
    metrics: &RaftMetrics<Types>,
    context: &RaftContext,
    is_eligible: impl Fn(u64) -> bool,
) -> Option<u64> {
    let priority = |id: u64| context.reachable_peers.leader_priority(id);
    let others = metrics.membership_config.voter_ids().filter(|id| *id != context.member_id);
    others
        .filter(|id| is_eligible(*id) && is_up_to_date(metrics, context, *id))
        .max_by_key(|id| (priority(*id), match_index(metrics, *id)))
}

/// Returns a voter with a higher priority than this leader, if it can lead at once. It must have synced
/// an entry of this term, because a member whose disk hangs answers heartbeats, too.
pub fn preferred_leader(raft: &RaftNode, context: &RaftContext) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let has_applied_own_entry =
        metrics.last_applied.is_some_and(|id| *id.leader_id == metrics.vote.leader_id.term);
    let is_preferred =
        |id| context.reachable_peers.leader_priority(id) > context.reported_priority();
    successor(&metrics, context, is_preferred)
        .filter(|id| has_applied_own_entry && keeps_up(&metrics, *id))
}

/// Transfers leadership to the [`preferred_leader`], unless that has begun to stop since its last probe. It
/// may just have transferred its own leadership for that reason.
pub async fn transfer_to_preferred(
    raft: &RaftNode,
    context: &RaftContext,
    pool: &PeerPool,
    to: u64,
) -> Result<(), AdminError> {
    let answer = probe::probe(context, pool, to).await;
    if answer.is_ok_and(|answer| answer.leader_priority > context.reported_priority()) {
        let why = match context.reported_priority() {
            _ if context.reachable_peers.is_blocked() => {
                "is fitter to lead, because the others cannot connect to this member's peer port \
                 (check its firewall)"
            }
            i32::MIN => "is fitter to lead, because this member's disk is full or slow",
            _ => "has a higher --leader-priority",
        };
        tracing::info!("member {to:x} {why}; transferring the leadership");
        move_leader(raft, context, to).await?;
    }
    Ok(())
}

/// Transfers leadership to the best other voter. Does nothing if this member does not lead, or if no
/// voter has caught up.
pub async fn transfer_to_any(raft: &RaftNode, context: &RaftContext) -> Result<(), AdminError> {
    if context.status().leader != context.member_id {
        return Ok(());
    }
    let before = raft.metrics().borrow_watched().clone();
    let Some(mut to) = successor(&before, context, |_| true) else { return Ok(()) };
    // A high priority is of no use while that member's disk stalls.
    if !wait_until(raft, context.election_timeout / 4, |now| has_reached(now, to, &before)).await {
        let now = raft.metrics().borrow_watched().clone();
        to = successor(&now, context, |id| has_reached(&now, id, &before)).unwrap_or(to);
    }
    // Any other leader will do.
    transfer(raft, context, to, |leader| leader != context.member_id).await
}

async fn transfer(
    raft: &RaftNode,
    context: &RaftContext,
    to: u64,
    is_wanted: impl Fn(u64) -> bool,
) -> Result<(), AdminError> {
    let stopped = |_| AdminError::Unavailable(Unavailable::Stopped);
    let timeout: Duration = 2 * context.election_timeout;
    // openraft serves no clients until `to` leads, even if `to` has just been removed.
    let membership_guard = tokio::time::timeout(timeout, context.membership_lock.lock()).await;
    let membership_guard = membership_guard.map_err(|_| AdminError::TransferTimeout)?;
    let is_voter = read_state(raft, move |state| {
        state.membership_state.effective().voter_ids().any(|id| id == to)
    });
    if is_voter.await != Some(true) {
        return Err(AdminError::BadTransferee);
    }
    let old = context.status();
    if old.leader != context.member_id {
        return Err(AdminError::NotLeader);
    }

    let successor_failure = context.elections.successor_failure();
    // If the successor fails, the others campaign first: this member's disk may be unable to sync a vote.
    context.elections.expect_successor(old.term, 3 * context.election_timeout);
    raft.trigger().transfer_leader(to).await.map_err(stopped)?;
    drop(membership_guard);
    let _transferee = TransfereeGauge::set(to);

    let mut status = context.status.clone();
    tokio::select! {
        biased;
        elected = status.wait_for(|new| new.term > old.term && new.leader != 0) => match elected {
            Ok(new) if is_wanted(new.leader) => Ok(()),
            Ok(_) => Err(AdminError::TransferTimeout),
            Err(_) => Err(AdminError::Unavailable(Unavailable::Stopped)),
        },
        () = successor_failure => {
            if context.reported_priority() > i32::MIN {
                context.elections.expect_successor(old.term, Duration::ZERO);
            }
            Err(AdminError::TransferTimeout)
        }
        () = tokio::time::sleep(TRANSFER_TIMEOUTS * context.election_timeout) => Err(AdminError::TransferTimeout),
    }
}

/// Acts on the leader's announcement of a transfer: the successor campaigns, and the others wait for it.
pub async fn follow(
    raft: &RaftNode,
    context: &RaftContext,
    log: &Log,
    mut request: TransferLeaderRequest<Types>,
) -> Result<TransferLeaderResponse<Types>, Fatal<Types>> {
    let from = *request.from_leader();
    if *request.to_node_id() != context.member_id {
        context.elections.expect_successor(from.leader_id.term, context.election_timeout * 3 / 2);
        return raft.handle_transfer_leader(request).await;
    }

    // openraft would wait until the leader's last entry is synced, and give up sooner than a slow card can do
    // that. Having the entry is enough, because the WAL syncs it before or together with this member's vote.
    let last = request.last_log_id().copied();
    if wait_until(raft, context.election_timeout / 2, |_| openraft_log_id(log.last()) >= last).await
    {
        request = TransferLeaderRequest::new(from, context.member_id, None);
    }
    raft.handle_transfer_leader(request).await
}

/// Reports the target of a transfer until it is dropped, also if the client cancels its call.
struct TransfereeGauge;

impl TransfereeGauge {
    fn set(id: u64) -> Self {
        METRICS.raft.transferee.store(id, Ordering::Relaxed);
        Self
    }
}

impl Drop for TransfereeGauge {
    fn drop(&mut self) {
        METRICS.raft.transferee.store(0, Ordering::Relaxed);
    }
}
