//! Confirms the leadership for a read: a quorum has had the leader's term after the read began.
//!
//! openraft confirms it with heartbeats only. Here the answers to [term requests](super::term_requests)
//! and the term of the member that asks count too, which takes a follower's read a quarter of the CPU time.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::panics::lock;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::Notify;

use crate::raft::membership::rules::quorum;
use crate::raft::types::Types;

/// Error for a member that gets no read index.
pub const NOT_CONFIRMED: &str = "the member does not lead, or no quorum confirms that";

/// Term of a request, and the number of ReadIndex rounds that began before it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestStamp {
    term: u64,
    round: u64,
}

/// The member that requests a read index from the leader.
#[derive(Clone, Copy)]
pub struct Requester {
    pub id: u64,
    /// Its term after its reads began. It confirms nothing for other reads, which may have begun later.
    pub term: Option<u64>,
}

/// For each peer, the newest request of this member that it has answered.
#[derive(Default)]
pub struct Confirmations {
    rounds: AtomicU64,
    answered: Mutex<BTreeMap<u64, RequestStamp>>,
    pub changed: Notify,
}

impl Confirmations {
    /// Returns the stamp of a request that is about to be sent.
    pub fn stamp(&self, term: u64) -> RequestStamp {
        RequestStamp { term, round: self.rounds.load(Ordering::SeqCst) }
    }

    /// Records a peer's term if it is that of the request, and returns true then. A higher term may not be
    /// synced yet, so the peer can have the lower one again after a crash.
    pub fn record_term(&self, peer: u64, stamp: RequestStamp, term: u64) -> bool {
        if term == stamp.term {
            self.record(peer, stamp);
        }
        term == stamp.term
    }

    /// Records that a peer had no newer term when it got a request.
    pub fn record(&self, peer: u64, stamp: RequestStamp) {
        let mut answered = lock(&self.answered);
        if answered.get(&peer).is_none_or(|known| *known < stamp) {
            answered.insert(peer, stamp);
            self.changed.notify_waiters();
        }
    }

    pub fn begin_round(&self) -> u64 {
        self.rounds.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// True if enough voters have answered in their term, and in this round or a later one.
    pub fn has_quorum(&self, voters: &UnconfirmedVoters, round: u64) -> bool {
        let answered = lock(&self.answered);
        let confirms = |stamp: &RequestStamp| stamp.term == voters.term && stamp.round >= round;
        let has_confirmed = |id: &&u64| answered.get(id).is_some_and(confirms);
        voters.ids.iter().filter(has_confirmed).count() >= voters.needed
    }
}

/// The voters whose term the leader must request.
pub struct UnconfirmedVoters {
    pub term: u64,
    pub ids: Vec<u64>,
    /// Number of answers that are needed for a quorum.
    pub needed: usize,
}

impl UnconfirmedVoters {
    fn new(mut ids: Vec<u64>, leader: u64, term: u64, requester: Option<Requester>) -> Self {
        let voters = ids.len();
        let requester = requester.filter(|it| it.term == Some(term)).map(|it| it.id);
        ids.retain(|id| *id != leader && Some(*id) != requester);
        Self { term, needed: quorum(voters).saturating_sub(voters - ids.len()), ids }
    }

    pub fn of(metrics: &RaftServerMetrics<Types>, requester: Option<Requester>) -> Self {
        let voters = metrics.membership_config.voter_ids().collect();
        Self::new(voters, metrics.id, metrics.vote.leader_id.term, requester)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_to_requests_after_the_start_of_a_round_confirm_it() {
        let confirmations = Confirmations::default();
        let before = confirmations.stamp(3);
        let round = confirmations.begin_round();
        let is_confirmed = |voters: &[u64]| {
            confirmations.has_quorum(&UnconfirmedVoters::new(voters.to_vec(), 1, 3, None), round)
        };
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

    #[test]
    fn a_peer_that_has_lost_a_higher_term_confirms_the_leader_again() {
        let confirmations = Confirmations::default();
        let voters = UnconfirmedVoters::new(vec![1, 2, 3], 1, 7, None);
        for (term, is_confirmed) in [(8, false), (6, false), (7, true)] {
            let round = confirmations.begin_round();
            assert_eq!(confirmations.record_term(2, confirmations.stamp(7), term), is_confirmed);
            assert_eq!(confirmations.has_quorum(&voters, round), is_confirmed);
        }
    }

    #[test]
    fn a_requester_counts_once_if_it_is_a_voter_with_the_term_of_the_leader() {
        let needed = |voters: u64, id, term| {
            let requester = Some(Requester { id, term });
            let voters = UnconfirmedVoters::new((1..=voters).collect(), 1, 7, requester);
            (voters.needed, voters.ids)
        };
        assert_eq!(needed(3, 2, Some(7)), (0, vec![3]));
        assert_eq!(needed(4, 2, Some(7)), (1, vec![3, 4]));
        assert_eq!(needed(5, 2, Some(7)), (1, vec![3, 4, 5]));
        for (id, term) in [(2, Some(8)), (2, Some(6)), (2, None), (9, Some(7)), (1, Some(7))] {
            assert_eq!(needed(3, id, term), (1, vec![2, 3]), "{id} {term:?}");
        }
    }
}
