//! Membership changes.
//!
//! A membership change is one log entry with the whole new membership, which adds or removes at
//! most one voter. The leader decides whether it is permitted; other members send it to the leader.

use std::collections::BTreeSet;

use openraft::alias::StoredMembershipOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftPayload;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::Precondition;
use proto::internal::MemberNode;
use proto::peer::{ChangeMembersRequest, NewMember, change_members_request};

use super::progress::{has_answered, has_reached, match_index, wait_until};
use super::request::{Change, ChangeError, Node};
use super::rules::{ReconfigContext, quorum};
use crate::consensus::Unavailable;
use crate::raft::context::RaftContext;
use crate::raft::node::RaftNode;
use crate::raft::peer::pool::{CallError, PeerChannelKind, PeerPool, with_timeout};
use crate::raft::peer::{probe, wire};
use crate::raft::proposals::requests::AdminError;
use crate::raft::types::{self, Membership, Payload, Types};
use crate::storage::standbys;
use crate::telemetry::metrics::METRICS;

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
            // The leader may wait for its probes, and then for the new voters.
            match with_timeout(context.request_timeout, call).await {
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
    if context.strict_reconfig_check {
        check_new_quorum(raft, context, &metrics, &answering, &change).await?;
    }
    append(raft, stored, &change).await?;
    METRICS.raft.promotions.add(u64::from(matches!(change, Change::Promote { .. })));
    Ok(())
}

/// Refuses a change that the new voters could not commit. etcd's rules permit the promotion of a
/// learner that is down, and count a member that answers heartbeats while its disk hangs.
async fn check_new_quorum(
    raft: &RaftNode,
    context: &RaftContext,
    before: &RaftMetrics<Types>,
    answering: &BTreeSet<u64>,
    change: &Change,
) -> Result<(), AdminError> {
    let stored = &before.membership_config;
    let voters: BTreeSet<u64> = next_membership(stored, change)?.voter_ids().collect();
    if voters == stored.voter_ids().collect() {
        return Ok(());
    }
    let is_ready =
        |now: &RaftMetrics<Types>, id: u64| answering.contains(&id) && has_reached(now, id, before);
    let has_quorum = |now: &RaftMetrics<Types>| {
        voters.iter().filter(|id| is_ready(now, **id)).count() >= quorum(voters.len())
    };
    if wait_until(raft, context.election_timeout, has_quorum).await {
        return Ok(());
    }
    let now = raft.metrics().borrow_watched().clone();
    Err(match change {
        _ if now.current_leader != Some(now.id) => AdminError::NotLeader,
        Change::Promote { id } if !is_ready(&now, *id) => {
            AdminError::Refused(ChangeError::LearnerNotReady)
        }
        _ => AdminError::Refused(ChangeError::Unhealthy),
    })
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
        standbys: &standbys::ids(&store),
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
        standbys: &standbys::ids(&store),
        is_removed: &|id| store.is_removed(id),
        is_active: &|id| id == context.member_id || context.reachable_peers.contains(id),
        match_percent: &|_| 0,
    };
    match reconfig.permit(change) {
        Err(why @ (ChangeError::NotEnoughStarted | ChangeError::Unhealthy)) => Err(why),
        _ => Ok(()),
    }
}

/// ID of a member that was added as a voter, has no vote yet, and answers.
pub fn next_to_promote(raft: &RaftNode, context: &RaftContext) -> Option<u64> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let mut waiting = metrics
        .membership_config
        .nodes()
        .filter(|(id, node)| node.to_vote && !voters.contains(id))
        .map(|(id, _)| *id);
    waiting.find(|id| has_answered(&metrics, context, *id))
}

/// Promotes a member to voter if it catches up within an election timeout. Does nothing if another
/// change is under way: the next tick tries again.
pub async fn promote_caught_up(raft: &RaftNode, context: &RaftContext, id: u64) {
    let before = raft.metrics().borrow_watched().clone();
    if !wait_until(raft, context.election_timeout, |now| has_reached(now, id, &before)).await {
        return;
    }
    let Ok(_membership_guard) = context.membership_lock.try_lock() else { return };
    let stored = raft.metrics().borrow_watched().membership_config.clone();
    let is_waiting = stored.get_node(&id).is_some() && !stored.voter_ids().any(|it| it == id);
    if is_waiting && append(raft, &stored, &Change::Promote { id }).await.is_ok() {
        tracing::info!("member {id:x} has caught up and is promoted to voter");
    }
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
