//! The leader's read index: its commit index, once a quorum has confirmed its term.

use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::linearizable_read::LinearizerOption;
use store::LogId;

use super::confirmation::{Requester, UnconfirmedVoters};
use crate::raft::context::RaftContext;
use crate::raft::node::RaftNode;
use crate::raft::types;

/// Returns the read index, or `None` if this member does not lead or no quorum confirms that. The answers
/// to heartbeats and entries count too, so a lost request delays it until the next heartbeat at most.
pub async fn read_index(
    raft: &RaftNode,
    context: &RaftContext,
    requester: Option<Requester>,
) -> Option<LogId> {
    let (confirmations, mut metrics) = (&context.confirmations, raft.server_metrics());
    let round = confirmations.begin_round();
    let voters = UnconfirmedVoters::of(&metrics.borrow_watched(), requester);
    let option = match request_terms(&voters, context) {
        // Within its lease, openraft returns the index without heartbeats. The read does not rely on it.
        true => LinearizerOption::new(None, true),
        false => ReadPolicy::ReadIndex.into(),
    };
    let linearizer = raft.get_read_linearizer(option).await.ok()?;
    let read_index = types::read_index(&linearizer.read_log_id());
    let confirmed = async {
        loop {
            let answered = confirmations.changed.notified();
            let voters = UnconfirmedVoters::of(&metrics.borrow_and_update(), requester);
            if voters.term != read_index.term {
                return None;
            }
            if confirmations.has_quorum(&voters, round) {
                return Some(read_index);
            }
            tokio::select! {
                () = answered => {}
                changed = metrics.changed() => changed.ok()?,
            }
        }
    };
    tokio::time::timeout(context.election_timeout, confirmed).await.ok()?
}

/// Requests the terms of these voters if the quorum needs them. Returns false if it needs heartbeats as well: if one
/// more failure would leave too few streams, and another voter may still answer a heartbeat.
fn request_terms(voters: &UnconfirmedVoters, context: &RaftContext) -> bool {
    if voters.needed == 0 {
        return true;
    }
    let working = voters.ids.iter().filter(|id| context.term_requests.send(**id)).count();
    working > voters.needed || working == voters.ids.len()
}
