//! Confirms the leadership for a read: a quorum has answered requests that were sent after the read
//! began.
//!
//! openraft 0.10.0-alpha.37 checks this too, but assigns an answer of a replication stream to the
//! newest request that ends at the same entry. That may be a later one without entries, which only has
//! a new commit index. A deposed leader could then serve a read.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use panics::lock;
use store::LogId;
use tokio::sync::Notify;

use super::core::{RaftContext, RaftNode};
use super::rules::quorum;
use super::types;

/// Term of a request, and the number of ReadIndex rounds that began before it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestStamp {
    term: u64,
    round: u64,
}

/// For each peer, the newest request of this member as leader that it has accepted.
#[derive(Default)]
pub struct Confirmations {
    rounds: AtomicU64,
    answered: Mutex<BTreeMap<u64, RequestStamp>>,
    changed: Notify,
}

impl Confirmations {
    /// Returns the stamp of a request that is about to be sent.
    pub fn stamp(&self, term: u64) -> RequestStamp {
        RequestStamp { term, round: self.rounds.load(Ordering::SeqCst) }
    }

    /// Records that a peer had no newer term when it got a request.
    pub fn record(&self, peer: u64, stamp: RequestStamp) {
        let mut answered = lock(&self.answered);
        if answered.get(&peer).is_none_or(|known| *known < stamp) {
            answered.insert(peer, stamp);
            self.changed.notify_waiters();
        }
    }

    fn begin_round(&self) -> u64 {
        self.rounds.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// True if a quorum of the voters has answered in this term, and in this round or a later one.
    fn has_quorum(&self, leader: u64, voters: &[u64], wanted: RequestStamp) -> bool {
        let answered = lock(&self.answered);
        let confirms = |stamp: &RequestStamp| stamp.term == wanted.term && *stamp >= wanted;
        let has_confirmed = |id: &&u64| **id == leader || answered.get(id).is_some_and(confirms);
        voters.iter().filter(has_confirmed).count() >= quorum(voters.len())
    }
}

/// Returns the read index, or `None` if this member does not lead or no quorum confirms that.
pub async fn read_index(raft: &RaftNode, context: &RaftContext) -> Option<LogId> {
    let confirmations = &context.confirmations;
    let round = confirmations.begin_round();
    let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
    let read_index = types::read_index(linearizer.read_log_id());
    let wanted = RequestStamp { term: read_index.term, round };
    let confirmed = async {
        let mut metrics = raft.server_metrics();
        loop {
            let answered = confirmations.changed.notified();
            let voters: Vec<u64> =
                metrics.borrow_and_update().membership_config.voter_ids().collect();
            if confirmations.has_quorum(context.member_id, &voters, wanted) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_to_requests_after_the_start_of_a_round_confirm_it() {
        let confirmations = Confirmations::default();
        let before = confirmations.stamp(3);
        let wanted = RequestStamp { term: 3, round: confirmations.begin_round() };
        let is_confirmed = |voters: &[u64]| confirmations.has_quorum(1, voters, wanted);
        assert!(is_confirmed(&[1]));
        confirmations.record(2, before);
        assert!(!is_confirmed(&[1, 2, 3]));
        confirmations.record(9, confirmations.stamp(3));
        assert!(!is_confirmed(&[1, 2, 3]), "a learner has no vote");
        confirmations.record(3, confirmations.stamp(4));
        assert!(!is_confirmed(&[1, 2, 3]), "another member may have led before term 4");
        confirmations.record(2, confirmations.stamp(3));
        confirmations.record(2, before);
        assert!(is_confirmed(&[1, 2, 3]));
        assert!(!is_confirmed(&[2, 3]), "a leader that is being removed has no vote");
    }
}
