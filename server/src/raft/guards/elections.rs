//! Decides when this member may campaign, and to which candidate it grants its pre-vote.
//!
//! openraft begins each campaign with a pre-vote. It begins another campaign after its election
//! timeout, even if answers may still arrive. Three rules hold it back:
//!
//! - **One candidate at a time.** Two members that campaign within a round trip grant each other
//!   their pre-votes and then vote for themselves, and there is no leader for another election
//!   timeout. So a member grants its pre-vote to one candidate at a time, and does not campaign
//!   itself meanwhile.
//! - **A vote takes a sync of the voter's disk**, which on an SD card may be longer than the
//!   election timeout. While a candidate's own vote is synced, it renews the pre-votes it was
//!   granted. It does not campaign in the next term while votes of its own term may still arrive. A
//!   voter gives the candidate time to lead after its vote was sent. Candidates that refused each
//!   other wait for a random time, which is longer where syncs are slow.
//! - **A leader's successor goes first.** It has to sync its own vote before it asks for the others,
//!   so after a transfer is announced, they give it time.
//!
//! A member that may not campaign tries again later. So these rules decide when a leader is
//! elected, and never which votes count.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use openraft::alias::LogIdOf;
use proto::peer;
use proto::peer::peer_client::PeerClient;
use store::mutants::{Bug, injected};
use tokio::sync::Notify;

use crate::raft::node::{RaftNode, read_state};
use crate::raft::peer::channel::PeerChannel;
use crate::raft::peer::pool::with_timeout;
use crate::raft::types::Types;

/// Time limit for the response to a vote request, which the voter syncs to disk first. Until then
/// the candidate requests no votes for another term.
pub const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// A candidate that was refused waits for a random time of up to this many times as long as its own
/// vote took. In most cases, one of two candidates then has its vote synced before the other
/// begins.
const BACKOFF: u32 = 4;

type LastLogId = Option<LogIdOf<Types>>;

/// Current campaigns, as far as this member takes part in them.
pub struct Elections {
    member_id: u64,
    /// True if this member asks the others for pre-votes. Otherwise it grants them to itself.
    pub has_pre_vote: bool,
    /// Maximum time from a granted pre-vote to the candidate's next step. The pre-vote expires
    /// then.
    pre_vote_timeout: Duration,
    /// Maximum time from a granted vote to the candidate's first message as the leader.
    leader_timeout: Duration,
    successor_failed: Notify,
    /// Time before which this member does not campaign.
    first_campaign: Instant,
    state: Mutex<ElectionState>,
    /// Set once openraft has started.
    raft: OnceLock<RaftNode>,
}

#[derive(Default)]
struct ElectionState {
    own_pre_vote_round: Option<PreVoteRound>,
    /// The candidate to which this member granted its pre-vote, and when.
    granted_pre_vote: Option<(u64, Instant)>,
    candidacy: Candidacy,
    /// Number of requests for this member's vote that are being answered.
    requests: usize,
    /// The newest term in which this member voted for another one, and when it answered.
    granted_vote: Option<(u64, Instant)>,
    /// The last term whose leader has announced a transfer to another member, and how long to wait for that.
    transfer: Option<(u64, Instant)>,
}

/// The last time that this member asked for pre-votes.
struct PreVoteRound {
    /// Term in which it would be a candidate.
    term: u64,
    last: LastLogId,
    at: Instant,
}

/// This member's newest candidacy.
#[derive(Default)]
struct Candidacy {
    term: u64,
    /// Time from the pre-vote until this member's own vote was synced.
    own_vote_took: Duration,
    /// Number of votes that it has asked for and that may still arrive.
    pending_votes: usize,
    /// When this member may campaign again. Set when another member refuses its vote.
    campaign_after: Option<Instant>,
}

impl Elections {
    pub fn new(member_id: u64, election_timeout: Duration, has_pre_vote: bool) -> Elections {
        Elections {
            member_id,
            has_pre_vote,
            pre_vote_timeout: election_timeout / 5,
            leader_timeout: election_timeout * 4 / 10,
            successor_failed: Notify::new(),
            first_campaign: Instant::now(),
            state: Mutex::default(),
            raft: OnceLock::new(),
        }
    }

    /// Without this, openraft campaigns 0.4 to 0.7 election timeouts after a start, unless the log
    /// names a leader.
    pub fn delay_first_campaign(&mut self, delay: Duration) {
        self.first_campaign += delay;
    }

    /// Called once openraft has started.
    pub fn started(&self, raft: &RaftNode) {
        self.raft.get_or_init(|| raft.clone());
    }

    /// Returns true if this member may ask for pre-votes, to be a candidate in `term`. Its log ends
    /// at `last`.
    pub fn may_request_pre_votes(&self, term: u64, last: LastLogId) -> bool {
        let mut state = self.state();
        let now = Instant::now();
        let has_granted = state.granted_pre_vote.is_some_and(|(_, at)| self.is_pre_vote_valid(at));
        let Candidacy { term: own_term, pending_votes, campaign_after, .. } = state.candidacy;
        let is_candidate =
            own_term + 1 == term && campaign_after.map_or(pending_votes > 0, |at| now < at);
        let voted = state.granted_vote.is_some_and(|(vote_term, at)| {
            vote_term + 1 == term && at.elapsed() < self.leader_timeout
        });
        let waits_for_successor =
            state.transfer.is_some_and(|(old_term, until)| old_term + 1 == term && now < until);
        let is_early = now < self.first_campaign;
        let waits_for_votes =
            (is_candidate || voted || state.requests > 0) && !injected(Bug::GivesUpSlowVotes);
        let allowed = !is_early && !has_granted && !waits_for_votes && !waits_for_successor;
        if allowed {
            state.own_pre_vote_round = Some(PreVoteRound { term, last, at: now });
        }
        allowed
    }

    /// Returns true if this member may grant its pre-vote to `to`, whose log ends at `last`. Called
    /// only if openraft would grant it.
    pub fn may_grant_pre_vote(&self, to: u64, last: LastLogId) -> bool {
        let mut state = self.state();
        let granted_to_other =
            state.granted_pre_vote.is_some_and(|(id, at)| id != to && self.is_pre_vote_valid(at));
        let own_has_priority = state.own_pre_vote_round.as_ref().is_some_and(|round| {
            self.is_pre_vote_valid(round.at) && (round.last, self.member_id) > (last, to)
        });
        let allowed = !granted_to_other && !own_has_priority;
        if allowed {
            state.granted_pre_vote = Some((to, Instant::now()));
        }
        allowed
    }

    /// Renews a pre-vote that another member has granted: asks for it again as long as openraft is
    /// busy syncing this member's vote for itself. Otherwise the pre-vote would expire before that
    /// member is asked for its vote.
    pub fn renew_pre_vote(&self, mut client: PeerClient<PeerChannel>, request: peer::VoteRequest) {
        let Some(raft) = self.raft.get().cloned() else { return };
        let (end, interval) = (Instant::now() + VOTE_TIMEOUT, self.pre_vote_timeout / 4);
        tokio::spawn(async move {
            // openraft has to process the granted pre-vote first.
            tokio::time::sleep(interval).await;
            let core_idle = read_state(&raft, |_| ());
            tokio::pin!(core_idle);
            while tokio::time::timeout(interval, &mut core_idle).await.is_err()
                && Instant::now() < end
            {
                // A pre-vote that is lost costs time and nothing else.
                let _ = with_timeout(VOTE_TIMEOUT, client.pre_vote(request)).await;
            }
        });
    }

    /// Records that this member, a candidate in `term`, asks another one for its vote.
    pub fn begin_vote_request(&self, term: u64) -> PendingVote<'_> {
        let mut state = self.state();
        if state.candidacy.term != term {
            let round = state.own_pre_vote_round.as_ref().filter(|round| round.term == term);
            let own_vote_took = round.map_or(Duration::ZERO, |round| round.at.elapsed());
            state.candidacy = Candidacy { term, own_vote_took, ..Candidacy::default() };
        }
        state.candidacy.pending_votes += 1;
        PendingVote { elections: self, term }
    }

    /// Records that another member asks for this one's vote.
    pub fn vote(&self, term: u64) -> VoteRequest<'_> {
        self.state().requests += 1;
        VoteRequest { elections: self, term }
    }

    /// Records that the leader of `term` is handing over to a member other than this one.
    pub fn expect_successor(&self, term: u64, patience: Duration) {
        self.state().transfer = Some((term, Instant::now() + patience));
    }

    /// Records that the member to which this leader is handing over cannot be reached, or has refused.
    pub fn report_successor_failure(&self) {
        self.successor_failed.notify_waiters();
    }

    /// Completes at the next call of [`Self::report_successor_failure`], even if that precedes its first poll.
    pub fn successor_failure(&self) -> impl Future<Output = ()> {
        self.successor_failed.notified()
    }

    fn is_pre_vote_valid(&self, since: Instant) -> bool {
        since.elapsed() < self.pre_vote_timeout
    }

    fn state(&self) -> MutexGuard<'_, ElectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A requested vote, which may still arrive until this is dropped.
pub struct PendingVote<'a> {
    elections: &'a Elections,
    term: u64,
}

impl PendingVote<'_> {
    /// Records the answer of the other member.
    pub fn answered(self, is_granted: bool) {
        let mut state = self.elections.state();
        let candidacy = &mut state.candidacy;
        if candidacy.term == self.term && !is_granted && candidacy.campaign_after.is_none() {
            let pause = (BACKOFF * candidacy.own_vote_took).mul_f64(rand::random());
            candidacy.campaign_after = Some(Instant::now() + pause);
        }
    }
}

impl Drop for PendingVote<'_> {
    fn drop(&mut self) {
        let mut state = self.elections.state();
        if state.candidacy.term == self.term {
            state.candidacy.pending_votes -= 1;
        }
    }
}

/// A request for this member's vote, which is being answered until this is dropped.
pub struct VoteRequest<'a> {
    elections: &'a Elections,
    term: u64,
}

impl VoteRequest<'_> {
    /// Records this member's answer.
    pub fn answered(self, is_granted: bool) {
        if is_granted {
            self.elections.state().granted_vote = Some((self.term, Instant::now()));
        }
    }
}

impl Drop for VoteRequest<'_> {
    fn drop(&mut self) {
        self.elections.state().requests -= 1;
    }
}

#[cfg(test)]
mod tests {
    use store::LogId;

    use super::*;
    use crate::raft::types::openraft_log_id;

    /// `Elections` in which no timeout passes.
    fn elections(member_id: u64) -> Elections {
        Elections::new(member_id, Duration::from_secs(1000), true)
    }

    fn at(term: u64, index: u64) -> LastLogId {
        openraft_log_id(LogId { term, index })
    }

    #[test]
    fn only_one_of_two_concurrent_candidates_grants_a_pre_vote() {
        for (one_last, other_last) in [((2, 7), (2, 7)), ((2, 7), (2, 8)), ((3, 1), (2, 8))] {
            let (one, other) = (elections(1), elections(2));
            let (one_last, other_last) =
                (at(one_last.0, one_last.1), at(other_last.0, other_last.1));
            assert!(
                one.may_request_pre_votes(4, one_last)
                    && other.may_request_pre_votes(4, other_last)
            );
            let has_granted =
                [one.may_grant_pre_vote(2, other_last), other.may_grant_pre_vote(1, one_last)];
            assert_eq!(has_granted, [one_last <= other_last, one_last > other_last]);
        }
    }

    #[test]
    fn a_granted_pre_vote_blocks_campaigns_and_other_grants() {
        let voter = elections(9);
        assert!(voter.may_grant_pre_vote(1, at(2, 7)));
        assert!(!voter.may_request_pre_votes(3, at(2, 7)));
        assert!(!voter.may_grant_pre_vote(2, at(2, 8)));
        assert!(voter.may_grant_pre_vote(1, at(2, 7)), "the same candidate may repeat its request");
    }

    #[test]
    fn a_granted_pre_vote_expires() {
        let voter = Elections::new(9, Duration::ZERO, true);
        assert!(voter.may_grant_pre_vote(1, at(2, 7)));
        assert!(voter.may_request_pre_votes(3, at(2, 7)));
        assert!(voter.may_grant_pre_vote(2, at(2, 7)));
    }

    #[test]
    fn a_candidate_awaits_pending_votes_before_a_new_campaign() {
        let candidate = elections(1);
        let (one, other) = (candidate.begin_vote_request(3), candidate.begin_vote_request(3));
        assert!(!candidate.may_request_pre_votes(4, at(2, 7)));
        one.answered(true);
        assert!(!candidate.may_request_pre_votes(4, at(2, 7)), "the other vote can still decide");
        drop(other);
        assert!(
            candidate.may_request_pre_votes(4, at(2, 7)),
            "the call to the other voter has ended"
        );
    }

    #[test]
    fn a_refused_vote_or_a_newer_term_permits_a_new_campaign() {
        let candidate = elections(1);
        let (refusing, _hanging) =
            (candidate.begin_vote_request(3), candidate.begin_vote_request(3));
        assert!(candidate.may_request_pre_votes(5, at(2, 7)), "term 4 has begun");
        refusing.answered(false);
        assert!(candidate.may_request_pre_votes(4, at(2, 7)));
        let _hanging = candidate.begin_vote_request(4);
        assert!(
            !candidate.may_request_pre_votes(5, at(2, 7)),
            "the refusal was in the term before"
        );
    }

    #[test]
    fn a_member_does_not_campaign_against_the_successor() {
        let voter = elections(9);
        voter.expect_successor(3, Duration::from_secs(1000));
        assert!(!voter.may_request_pre_votes(4, at(3, 7)));
        assert!(voter.may_request_pre_votes(5, at(3, 7)), "term 4 has begun");
        voter.expect_successor(3, Duration::ZERO);
        assert!(voter.may_request_pre_votes(4, at(3, 7)), "the successor did not campaign in time");
    }

    #[test]
    fn a_voter_does_not_campaign_right_after_its_vote() {
        let voter = elections(9);
        let request = voter.vote(3);
        assert!(!voter.may_request_pre_votes(4, at(2, 7)), "the vote is pending");
        drop(request);
        assert!(voter.may_request_pre_votes(4, at(2, 7)), "the vote was refused");
        voter.vote(3).answered(true);
        assert!(!voter.may_request_pre_votes(4, at(2, 7)));
        assert!(voter.may_request_pre_votes(5, at(2, 7)), "term 4 has begun");

        let voter = Elections::new(9, Duration::ZERO, true);
        voter.vote(3).answered(true);
        assert!(voter.may_request_pre_votes(4, at(2, 7)), "the candidate did not lead in time");
    }
}
