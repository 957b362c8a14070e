//! Detects a leader that is lost.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use store::mutants::{Bug, injected};
use tokio::sync::Notify;

use crate::raft::node::RaftNode;

/// Number of election timeouts without answers from a quorum after which a leader withholds its
/// heartbeats. etcd's leader steps down after one to two.
const UNANSWERED_TIMEOUTS: u32 = 2;

/// Last contact with the leader. A leader that has been silent for one election timeout counts as
/// lost.
pub struct LeaderLiveness {
    timeout: Duration,
    /// Term and time of the last message from a leader. While this member leads: its term, and the
    /// time at which it began to lead.
    last_message: Mutex<Option<(u64, Instant)>>,
    /// The last term in which this member led, and the time since which it has no answers from a
    /// quorum in that term.
    last_quorum: Mutex<Option<(u64, Instant)>>,
    new_leader: Notify,
}

impl LeaderLiveness {
    /// A leader that is silent for `timeout` counts as lost.
    pub fn new(timeout: Duration) -> LeaderLiveness {
        let (last_message, last_quorum) = Default::default();
        LeaderLiveness { timeout, last_message, last_quorum, new_leader: Notify::new() }
    }

    /// Records a message from the leader of this term.
    pub fn record_message(&self, term: u64) {
        let mut last_message = self.last_message.lock().expect("nothing panics while it is locked");
        let before = last_message.replace((term, Instant::now()));
        if before
            .is_none_or(|(recorded_term, at)| recorded_term != term || at.elapsed() >= self.timeout)
        {
            self.new_leader.notify_one();
        }
    }

    /// Returns after the first message of a new leader, or of one that had been silent for the
    /// timeout.
    pub async fn wait_new_leader(&self) {
        self.new_leader.notified().await;
    }

    /// Returns the time at which a follower counts its leader as lost, unless another message arrives.
    pub fn deadline(&self) -> Option<Instant> {
        let last_message = *self.last_message.lock().expect("nothing panics while it is locked");
        last_message.map(|(_, at)| at + self.timeout)
    }

    fn has_recent_message(&self, term: u64) -> bool {
        let last_message = *self.last_message.lock().expect("nothing panics while it is locked");
        last_message
            .is_some_and(|(recorded_term, at)| recorded_term == term && at.elapsed() < self.timeout)
    }

    /// Returns the time at which this member began to lead in this term.
    fn leads_since(&self, term: u64) -> Instant {
        let mut last_message = self.last_message.lock().expect("nothing panics while it is locked");
        last_message.take_if(|(recorded_term, _)| *recorded_term != term);
        last_message.get_or_insert((term, Instant::now())).1
    }

    /// True if this member, the leader of `term`, must not send a heartbeat.
    ///
    /// If a leader can send but not receive, its heartbeats keep the followers from electing another
    /// one. So it pauses them for longer than a follower waits, and then tries again for as long.
    pub fn withholds_heartbeats(&self, term: u64, now: Instant) -> bool {
        let last_quorum = *self.last_quorum.lock().expect("nothing panics while it is locked");
        let Some((_, since)) = last_quorum.filter(|(recorded_term, _)| *recorded_term == term)
        else {
            return false;
        };
        let period = UNANSWERED_TIMEOUTS * self.timeout;
        (now.saturating_duration_since(since).as_nanos() / period.as_nanos()) % 2 == 1
    }

    fn record_quorum(&self, term: u64, at: Instant) {
        *self.last_quorum.lock().expect("nothing panics while it is locked") = Some((term, at));
    }

    /// Returns the leader, or 0 if there is none, and the term.
    ///
    /// openraft keeps naming a leader that is gone. So a follower must have received a message from
    /// the leader within the timeout. A leader must have received answers from a quorum, because
    /// otherwise another member may lead already.
    ///
    /// Records the answers for [`Self::withholds_heartbeats`], so it must be called at each tick.
    pub fn leader(&self, raft: &RaftNode) -> (u64, u64) {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let term = metrics.vote.leader_id.term;
        let Some(leader) = metrics.current_leader else { return (0, term) };
        let is_alive = match leader == metrics.id {
            true => {
                let is_only_voter = metrics.membership_config.voter_ids().eq([leader])
                    || injected(Bug::LeaderReadsWithoutQuorum);
                // A new leader has just had the votes of a quorum.
                let (began, now) = (self.leads_since(term), Instant::now());
                let acked = metrics.last_quorum_acked.and_then(|at| now.checked_sub(at.elapsed()));
                let answered =
                    if is_only_voter { now } else { acked.map_or(began, |at| at.max(began)) };
                self.record_quorum(term, answered);
                answered.elapsed() < self.timeout
            }
            false => self.has_recent_message(term),
        };
        (if is_alive { leader } else { 0 }, term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_answers_sends_and_withholds_heartbeats_in_turn() {
        let (second, answered) = (Duration::from_secs(1), Instant::now());
        let liveness = LeaderLiveness::new(second);
        assert!(!liveness.withholds_heartbeats(3, answered + 2 * second));
        liveness.record_quorum(3, answered);
        let withholds =
            |term, seconds| liveness.withholds_heartbeats(term, answered + seconds * second);
        let withheld: Vec<u32> = (0..10).filter(|seconds| withholds(3, *seconds)).collect();
        assert_eq!(withheld, [2, 3, 6, 7]);
        assert!(!withholds(4, 2), "each term begins with heartbeats");
    }
}
