//! Decides when this member may campaign, and to which candidate it grants its pre-vote.
//!
//! openraft begins each campaign with a pre-vote. It begins another campaign after its election
//! timeout, even if answers may still arrive. Two rules hold it back:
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
//!
//! A member that may not campaign tries again later. So these rules decide when a leader is
//! elected, and never which votes count.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use openraft::alias::LogIdOf;
use proto::peer;
use proto::peer::peer_client::PeerClient;
use store::mutants::{Bug, injected};

use super::core::{RaftNode, read_state};
use super::peer_channel::PeerChannel;
use super::peer_pool::with_timeout;
use super::types::Types;
use crate::limits;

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
    /// Time before which this member does not campaign.
    first_campaign: Instant,
    known: Mutex<ElectionState>,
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
            first_campaign: Instant::now(),
            known: Mutex::default(),
            raft: OnceLock::new(),
        }
    }

    /// Without this, openraft campaigns 0.4 to 0.7 election timeouts after a start: it has no lease
    /// of a leader to wait for.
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
        let mut known = self.known();
        let now = Instant::now();
        let promised = known.granted_pre_vote.is_some_and(|(_, at)| self.is_under_way(at));
        let Candidacy { term: own, pending_votes: missing, campaign_after: next, .. } =
            known.candidacy;
        let is_candidate = own + 1 == term && next.map_or(missing > 0, |next| now < next);
        let voted = known
            .granted_vote
            .is_some_and(|(of, at)| of + 1 == term && at.elapsed() < self.leader_timeout);
        let is_early = now < self.first_campaign;
        let waits_for_votes =
            (is_candidate || voted || known.requests > 0) && !injected(Bug::GivesUpSlowVotes);
        let may = !is_early && !promised && !waits_for_votes;
        if may {
            known.own_pre_vote_round = Some(PreVoteRound { term, last, at: now });
        }
        may
    }

    /// Returns true if this member may grant its pre-vote to `to`, whose log ends at `last`. Called
    /// only if openraft would grant it.
    pub fn may_grant_pre_vote(&self, to: u64, last: LastLogId) -> bool {
        let mut known = self.known();
        let other =
            known.granted_pre_vote.is_some_and(|(id, at)| id != to && self.is_under_way(at));
        let own = known.own_pre_vote_round.as_ref().is_some_and(|asked| {
            self.is_under_way(asked.at) && (asked.last, self.member_id) > (last, to)
        });
        let may = !other && !own;
        if may {
            known.granted_pre_vote = Some((to, Instant::now()));
        }
        may
    }

    /// Renews a pre-vote that another member has granted: asks for it again as long as openraft is
    /// busy syncing this member's vote for itself. Otherwise the pre-vote would expire before that
    /// member is asked for its vote.
    pub fn renew_pre_vote(&self, mut client: PeerClient<PeerChannel>, request: peer::VoteRequest) {
        let Some(raft) = self.raft.get().cloned() else { return };
        let (end, interval) = (Instant::now() + limits::VOTE_TIMEOUT, self.pre_vote_timeout / 4);
        tokio::spawn(async move {
            // openraft has to process the granted pre-vote first.
            tokio::time::sleep(interval).await;
            let answers = read_state(&raft, |_| ());
            tokio::pin!(answers);
            while tokio::time::timeout(interval, &mut answers).await.is_err()
                && Instant::now() < end
            {
                // A pre-vote that is lost costs time and nothing else.
                let _ = with_timeout(limits::VOTE_TIMEOUT, client.pre_vote(request)).await;
            }
        });
    }

    /// Records that this member, a candidate in `term`, asks another one for its vote.
    pub fn ask_for_vote(&self, term: u64) -> PendingVote<'_> {
        let mut known = self.known();
        if known.candidacy.term != term {
            let asked = known.own_pre_vote_round.as_ref().filter(|asked| asked.term == term);
            let own_vote_took = asked.map_or(Duration::ZERO, |asked| asked.at.elapsed());
            known.candidacy = Candidacy { term, own_vote_took, ..Candidacy::default() };
        }
        known.candidacy.pending_votes += 1;
        PendingVote { elections: self, term }
    }

    /// Records that another member asks for this one's vote.
    pub fn vote(&self, term: u64) -> VoteRequest<'_> {
        self.known().requests += 1;
        VoteRequest { elections: self, term }
    }

    fn is_under_way(&self, since: Instant) -> bool {
        since.elapsed() < self.pre_vote_timeout
    }

    fn known(&self) -> MutexGuard<'_, ElectionState> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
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
        let mut known = self.elections.known();
        let candidacy = &mut known.candidacy;
        if candidacy.term == self.term && !is_granted && candidacy.campaign_after.is_none() {
            let pause = (BACKOFF * candidacy.own_vote_took).mul_f64(rand::random());
            candidacy.campaign_after = Some(Instant::now() + pause);
        }
    }
}

impl Drop for PendingVote<'_> {
    fn drop(&mut self) {
        let mut known = self.elections.known();
        if known.candidacy.term == self.term {
            known.candidacy.pending_votes -= 1;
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
            self.elections.known().granted_vote = Some((self.term, Instant::now()));
        }
    }
}

impl Drop for VoteRequest<'_> {
    fn drop(&mut self) {
        self.elections.known().requests -= 1;
    }
}

#[cfg(test)]
mod tests {
    use store::LogId;

    use super::super::types::openraft_log_id;
    use super::*;

    /// `Elections` in which no timeout passes.
    fn elections(member_id: u64) -> Elections {
        Elections::new(member_id, Duration::from_secs(1000), true)
    }

    fn at(term: u64, index: u64) -> LastLogId {
        openraft_log_id(LogId { term, index })
    }

    #[test]
    fn only_one_of_two_concurrent_candidates_grants_a_pre_vote() {
        for (one_ends, other_ends) in [((2, 7), (2, 7)), ((2, 7), (2, 8)), ((3, 1), (2, 8))] {
            let (one, other) = (elections(1), elections(2));
            let (one_ends, other_ends) =
                (at(one_ends.0, one_ends.1), at(other_ends.0, other_ends.1));
            assert!(
                one.may_request_pre_votes(4, one_ends)
                    && other.may_request_pre_votes(4, other_ends)
            );
            let promised =
                [one.may_grant_pre_vote(2, other_ends), other.may_grant_pre_vote(1, one_ends)];
            assert_eq!(promised, [one_ends <= other_ends, one_ends > other_ends]);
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
        let (one, other) = (candidate.ask_for_vote(3), candidate.ask_for_vote(3));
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
        let (refusing, _hanging) = (candidate.ask_for_vote(3), candidate.ask_for_vote(3));
        assert!(candidate.may_request_pre_votes(5, at(2, 7)), "term 4 has begun");
        refusing.answered(false);
        assert!(candidate.may_request_pre_votes(4, at(2, 7)));
        let _hanging = candidate.ask_for_vote(4);
        assert!(
            !candidate.may_request_pre_votes(5, at(2, 7)),
            "the refusal was in the term before"
        );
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
