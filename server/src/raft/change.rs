//! Membership changes and leadership transfers.
//!
//! A membership change is one log entry with the whole new membership, which adds or removes at
//! most one voter. The leader decides whether it is permitted; other members send it to the leader.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::alias::StoredMembershipOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftPayload;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::Precondition;
use proto::internal::MemberNode;
use proto::peer::{ChangeMembersRequest, NewMember, change_members_request};

use super::core::{RaftContext, RaftNode, read_state};
use super::peer_pool::{CallError, PeerChannelKind, PeerPool, with_timeout};
use super::rules::ReconfigContext;
use super::types::{Membership, Node, Payload, Types};
use super::{probe, types, wire};
use crate::consensus::Unavailable;
use crate::limits;
use crate::raft::requests::AdminError;
use crate::telemetry::metrics::METRICS;

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Add {
        id: u64,
        node: Node,
        learner: bool,
        /// True for a learner that replaces a member. It may be added while that member is dead.
        replaces: bool,
    },
    Remove {
        id: u64,
    },
    /// A learner becomes a voter.
    Promote {
        id: u64,
    },
}

/// Reason why the leader refuses a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    IdExists,
    PeerUrlExists,
    NotFound,
    NotLearner,
    /// The learner lacks too much of the log.
    LearnerNotReady,
    TooManyLearners,
    /// Too few voters have started for the quorum that would be needed.
    NotEnoughStarted,
    /// Too few voters answer for the quorum that would be needed.
    Unhealthy,
}

/// Errors by their codes in messages between members. The first has code 1.
const ERRORS: [ChangeError; 8] = [
    ChangeError::IdExists,
    ChangeError::PeerUrlExists,
    ChangeError::NotFound,
    ChangeError::NotLearner,
    ChangeError::LearnerNotReady,
    ChangeError::TooManyLearners,
    ChangeError::NotEnoughStarted,
    ChangeError::Unhealthy,
];

/// Code of the answer if the receiver is not the leader. Members read unknown codes as this one.
const NOT_LEADER_CODE: u32 = 100;
/// Code of the answer if the receiver lost its leadership during the change, or stops. The next
/// leader may commit the entry.
const UNKNOWN_OUTCOME_CODE: u32 = 101;

/// Maximum number of entries that a member may lack to get its vote after it was added to a single
/// voter, or to get the leadership.
const VOTE_LAG_MAX: u64 = 1000;

pub fn refusal_code(error: AdminError) -> u32 {
    match error {
        AdminError::Refused(why) => {
            let position = ERRORS.iter().position(|error| *error == why);
            position.map_or(NOT_LEADER_CODE, |position| position as u32 + 1)
        }
        AdminError::Unavailable(_) => UNKNOWN_OUTCOME_CODE,
        _ => NOT_LEADER_CODE,
    }
}

fn from_code(code: u32) -> Result<(), AdminError> {
    match code.checked_sub(1) {
        None => Ok(()),
        Some(position) => Err(ERRORS
            .get(position as usize)
            .map_or(AdminError::NotLeader, |error| AdminError::Refused(*error))),
    }
}

pub fn from_message(message: ChangeMembersRequest) -> Result<Change, wire::Malformed> {
    use change_members_request::Change as Message;
    Ok(match message.change.ok_or("it has no change")? {
        Message::Add(NewMember { node, learner, replaces }) => {
            let MemberNode { id, peer_urls, name, .. } = node.ok_or("it has no member")?;
            Change::Add { id, node: Node { name, peer_urls, to_vote: false }, learner, replaces }
        }
        Message::Remove(id) => Change::Remove { id },
        Message::Promote(id) => Change::Promote { id },
    })
}

fn message(change: &Change) -> change_members_request::Change {
    use change_members_request::Change as Message;
    match change {
        Change::Add { id, node, learner, replaces } => {
            let Node { name, peer_urls, to_vote } = node.clone();
            let node = Some(MemberNode { id: *id, peer_urls, name, to_vote });
            Message::Add(NewMember { node, learner: *learner, replaces: *replaces })
        }
        Change::Remove { id } => Message::Remove(*id),
        Change::Promote { id } => Message::Promote(*id),
    }
}

/// Makes the change as the leader, or sends it to the leader. Tries again without limit while there
/// is no leader or no answer from it, so the caller sets the timeout.
pub async fn change(
    raft: &RaftNode,
    context: &RaftContext,
    pool: &PeerPool,
    change: Change,
) -> Result<(), AdminError> {
    let mut status = context.status.clone();
    // True if an earlier attempt may have been carried out although its answer was lost.
    let mut outcome_unknown = false;
    loop {
        if !outcome_unknown && status.borrow().leader == 0 {
            permit_without_leader(context, &change).map_err(AdminError::Refused)?;
        }
        let has_leader = status.wait_for(|status| status.leader != 0);
        // Without a leader, check again after an election timeout: the probes may then have found
        // that too few members answer.
        let Ok(wait_result) = tokio::time::timeout(context.election_timeout, has_leader).await
        else {
            continue;
        };
        let leader = wait_result.map_err(|_| AdminError::Unavailable(Unavailable::Stopped))?.leader;
        let result = if leader == context.member_id {
            change_as_leader(raft, context, pool, change.clone()).await
        } else {
            let mut connection = pool.to(leader, PeerChannelKind::Request);
            let request = ChangeMembersRequest {
                identity: Some(connection.identity()),
                change: Some(message(&change)),
            };
            let call = connection.client.change_members(request);
            match with_timeout(limits::REQUEST_TIMEOUT_BASE, call).await {
                Ok(answer) => {
                    outcome_unknown |= answer.refusal == UNKNOWN_OUTCOME_CODE;
                    from_code(answer.refusal)
                }
                Err(error) => {
                    outcome_unknown |= !matches!(error, CallError::NotSent(_));
                    Err(AdminError::NotLeader)
                }
            }
        };
        match result {
            Err(AdminError::Refused(why))
                if outcome_unknown && change.is_done_when_refused(why) =>
            {
                return Ok(());
            }
            Err(AdminError::NotLeader) => tokio::time::sleep(context.election_timeout / 10).await,
            result => return result,
        }
    }
}

/// Makes the change as the leader. Returns once this member has applied it.
pub async fn change_as_leader(
    raft: &RaftNode,
    context: &RaftContext,
    pool: &PeerPool,
    change: Change,
) -> Result<(), AdminError> {
    let _membership_guard = context.membership_lock.lock().await;
    let answering = probe::answering(context, pool).await;
    let metrics = raft.metrics().borrow_watched().clone();
    let stored = &metrics.membership_config;
    // A membership that is not committed yet may still be lost. And the rules are checked against
    // the member table, so the table must already have this membership.
    let applied = types::stored_membership(context.store_handle.load().membership());
    if metrics.current_leader != Some(metrics.id) || applied.log_id() != stored.log_id() {
        return Err(AdminError::NotLeader);
    }
    if is_done(stored, &change) {
        return Ok(());
    }
    permit(&metrics, context, &answering, &change).map_err(AdminError::Refused)?;
    append(raft, stored, &change).await?;
    METRICS.raft.promotions.add(u64::from(matches!(change, Change::Promote { .. })));
    Ok(())
}

async fn append(
    raft: &RaftNode,
    stored: &StoredMembershipOf<Types>,
    change: &Change,
) -> Result<(), AdminError> {
    let membership = next_membership(stored, change)?;
    let payload: Payload = RaftPayload::blank();
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() };
    match raft.append_membership(membership, payload, [unchanged]).await {
        Ok(_) => Ok(()),
        Err(RaftError::Fatal(_)) => Err(AdminError::Unavailable(Unavailable::Stopped)),
        Err(RaftError::APIError(error)) => {
            tracing::debug!(%error, ?change, "cannot change the membership");
            match error {
                ClientWriteError::LogEntryDiscarded(_) => {
                    Err(AdminError::Unavailable(Unavailable::LeaderFailed))
                }
                _ => Err(AdminError::NotLeader),
            }
        }
    }
}

impl Change {
    /// True if this refusal of a second attempt means that the first one was carried out.
    fn is_done_when_refused(&self, why: ChangeError) -> bool {
        match self {
            Change::Add { .. } => why == ChangeError::IdExists,
            Change::Remove { .. } => why == ChangeError::NotFound,
            Change::Promote { .. } => why == ChangeError::NotLearner,
        }
    }
}

/// True for an addition that was already made. Each addition has an ID of its own, so the same ID
/// and peer URLs mean the same addition.
fn is_done(stored: &StoredMembershipOf<Types>, change: &Change) -> bool {
    match change {
        Change::Add { id, node, .. } => {
            stored.get_node(id).is_some_and(|known| known.peer_urls == node.peer_urls)
        }
        Change::Remove { .. } | Change::Promote { .. } => false,
    }
}

fn permit(
    metrics: &RaftMetrics<Types>,
    context: &RaftContext,
    answering: &BTreeSet<u64>,
    change: &Change,
) -> Result<(), ChangeError> {
    let store = context.store_handle.load();
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    let reconfig = ReconfigContext {
        strict: context.strict_reconfig_check,
        max_learners: context.max_learners,
        leader: metrics.id,
        members: &store.members(),
        is_removed: &|id| store.is_removed(id),
        is_active: &|id| answering.contains(&id) && has_answered(metrics, context, id),
        match_percent: &|id| match_index(metrics, id).unwrap_or(0) * 100 / last.max(1),
    };
    reconfig.permit(change)
}

/// Refuses a change that no leader would permit, because too few voters have started or answer this
/// member. etcd refuses these at once, too. The leader checks the other rules.
fn permit_without_leader(context: &RaftContext, change: &Change) -> Result<(), ChangeError> {
    if matches!(change, Change::Promote { .. }) {
        return Ok(());
    }
    let store = context.store_handle.load();
    let reconfig = ReconfigContext {
        strict: context.strict_reconfig_check,
        max_learners: context.max_learners,
        leader: context.member_id,
        members: &store.members(),
        is_removed: &|id| store.is_removed(id),
        is_active: &|id| id == context.member_id || context.reachable_peers.contains(id),
        match_percent: &|_| 0,
    };
    match reconfig.permit(change) {
        Err(why @ (ChangeError::NotEnoughStarted | ChangeError::Unhealthy)) => Err(why),
        _ => Ok(()),
    }
}

/// Index up to which a member's log is known to match the leader's. The first entry has index 1.
fn match_index(metrics: &RaftMetrics<Types>, id: u64) -> Option<u64> {
    if id == metrics.id {
        return metrics.last_log_index.map(|index| index + 1);
    }
    let matching = metrics.replication.as_ref()?.get(&id).copied().flatten();
    matching.map(|id| id.index + 1)
}

/// ID of a member that was added as a voter, has no vote yet, and has caught up.
pub fn next_to_promote(raft: &RaftNode, context: &RaftContext) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let mut waiting = metrics
        .membership_config
        .nodes()
        .filter(|(id, node)| node.to_vote && !voters.contains(id))
        .map(|(id, _)| *id);
    waiting.find(|id| is_up_to_date(&metrics, context, *id))
}

/// True if a member answers and lacks at most [`VOTE_LAG_MAX`] entries of the leader's log.
fn is_up_to_date(metrics: &RaftMetrics<Types>, context: &RaftContext, id: u64) -> bool {
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    let lag = match_index(metrics, id).map(|matching| last.saturating_sub(matching));
    lag.is_some_and(|entries| entries <= VOTE_LAG_MAX) && has_answered(metrics, context, id)
}

/// Promotes a member that has caught up to voter. Does nothing if another change is under way: the
/// next tick tries again.
pub async fn promote_caught_up(raft: &RaftNode, context: &RaftContext, id: u64) {
    let Ok(_membership_guard) = context.membership_lock.try_lock() else { return };
    let stored = raft.metrics().borrow_watched().membership_config.clone();
    let is_waiting = stored.get_node(&id).is_some() && !stored.voter_ids().any(|it| it == id);
    if is_waiting && append(raft, &stored, &Change::Promote { id }).await.is_ok() {
        tracing::info!("member {id:x} has caught up and is promoted to voter");
    }
}

/// True if the member has acknowledged a heartbeat within the last election timeout, or is the
/// leader.
fn has_answered(metrics: &RaftMetrics<Types>, context: &RaftContext, id: u64) -> bool {
    let acked = metrics.heartbeat.as_ref().and_then(|times| times.get(&id).copied().flatten());
    id == metrics.id || acked.is_some_and(|at| at.elapsed() < context.election_timeout)
}

/// Returns the membership after the change.
///
/// A new voter counts towards the quorum from the entry that adds it. So a single voter could not
/// commit the addition of a second one that does not run yet, and a new member can start only after
/// it was added. The second voter is therefore added without a vote, and promoted when it has
/// caught up.
fn next_membership(
    stored: &StoredMembershipOf<Types>,
    change: &Change,
) -> Result<Membership, AdminError> {
    let mut voters: BTreeSet<u64> = stored.voter_ids().collect();
    let mut nodes: std::collections::BTreeMap<u64, Node> =
        stored.nodes().map(|(id, node)| (*id, node.clone())).collect();
    match change {
        Change::Add { id, node, learner, .. } => {
            let to_vote = !learner && voters.len() == 1;
            nodes.insert(*id, Node { to_vote, ..node.clone() });
            if !learner && !to_vote {
                voters.insert(*id);
            }
        }
        Change::Promote { id } => {
            voters.insert(*id);
        }
        Change::Remove { id } => {
            nodes.remove(id);
            voters.remove(id);
        }
    }
    if voters.is_empty() {
        return Err(AdminError::Refused(ChangeError::NotEnoughStarted));
    }
    Ok(Membership::new(vec![voters], nodes).expect("every voter has a node"))
}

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
    if !becomes_up_to_date(raft, context, to).await {
        return Err(AdminError::TransferTimeout);
    }
    transfer(raft, context, to, |leader| leader == to).await
}

/// Waits until a member has caught up, for as long as a transfer may take. As soon as a transfer
/// starts, openraft 0.10.0-alpha.37 serves no clients and sends no heartbeats until the other
/// member leads, even if that member has to catch up first.
async fn becomes_up_to_date(raft: &RaftNode, context: &RaftContext, id: u64) -> bool {
    let timeout: Duration = 2 * context.election_timeout;
    let mut metrics = raft.metrics();
    let up_to_date = async {
        while !is_up_to_date(&metrics.borrow_watched(), context, id) {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    };
    tokio::time::timeout(timeout, up_to_date).await.unwrap_or(false)
}

/// Transfers leadership to the voter that has most of the log. Does nothing if this member does not
/// lead, or if no other voter has caught up.
pub async fn transfer_to_any(raft: &RaftNode, context: &RaftContext) -> Result<(), AdminError> {
    if context.status().leader != context.member_id {
        return Ok(());
    }
    let metrics = raft.metrics().borrow_watched().clone();
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let best = metrics
        .replication
        .iter()
        .flatten()
        .filter(|(id, _)| voters.contains(id) && is_up_to_date(&metrics, context, **id))
        .filter(|(id, _)| **id != context.member_id)
        .max_by_key(|(_, matching)| **matching);
    match best {
        // Any other leader will do.
        Some((id, _)) => {
            transfer(raft, context, *id, |leader| ![0, context.member_id].contains(&leader)).await
        }
        None => Ok(()),
    }
}

async fn transfer(
    raft: &RaftNode,
    context: &RaftContext,
    to: u64,
    is_done: impl Fn(u64) -> bool,
) -> Result<(), AdminError> {
    let stopped = |_| AdminError::Unavailable(Unavailable::Stopped);
    let timeout: Duration = 2 * context.election_timeout;
    // openraft 0.10.0-alpha.37 serves no clients until `to` leads, even if `to` has just been removed.
    let membership_guard = tokio::time::timeout(timeout, context.membership_lock.lock()).await;
    let membership_guard = membership_guard.map_err(|_| AdminError::TransferTimeout)?;
    let is_voter = read_state(raft, move |state| {
        state.membership_state.effective().voter_ids().any(|id| id == to)
    });
    if is_voter.await != Some(true) {
        return Err(AdminError::BadTransferee);
    }
    raft.trigger().transfer_leader(to).await.map_err(stopped)?;
    drop(membership_guard);
    METRICS.raft.transferee.store(to, Ordering::Relaxed);
    let mut status = context.status.clone();
    let transferred = status.wait_for(|status| is_done(status.leader));
    let wait_result = tokio::time::timeout(timeout, transferred).await;
    METRICS.raft.transferee.store(0, Ordering::Relaxed);
    match wait_result {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(AdminError::Unavailable(Unavailable::Stopped)),
        Err(_) => Err(AdminError::TransferTimeout),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The codes are sent between members of different versions.
    #[test]
    fn each_result_of_a_forwarded_change_has_its_own_code() {
        assert_eq!(from_code(0), Ok(()));
        for refusal in ERRORS.map(AdminError::Refused) {
            assert_eq!(from_code(refusal_code(refusal)), Err(refusal));
        }
        let unknown = AdminError::Unavailable(Unavailable::LeaderFailed);
        let codes = [AdminError::NotLeader, unknown].map(refusal_code);
        assert_eq!(codes, [100, 101]);
        // The member tries again after both.
        assert_eq!(codes.map(from_code), [Err(AdminError::NotLeader); 2]);
    }
}
