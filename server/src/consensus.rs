//! Status of consensus, and reasons why a request has no result.

use std::time::Instant;

/// Reason why a proposal or a read barrier has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// Refused before it was proposed: nothing has happened.
    TooManyRequests,
    RequestTooLarge,
    NoSpace,
    NoLeader,
    /// The leader was lost meanwhile; a write may have happened.
    LeaderFailed,
    /// The log or the process is stopping; a write may have happened.
    Stopped,
    /// There was no answer in time; a write may still happen.
    Timeout,
    /// There was no leader until the timeout, so it was never proposed: nothing has happened.
    NeverProposed,
    /// The command was applied, but its response is above `--max-response-bytes`.
    AnswerTooLarge,
}

/// Raft status as this member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    /// 0 when unknown.
    pub leader: u64,
    /// Member that this one voted for in this term, 0 if none.
    pub vote: u64,
    /// When this leader became known.
    pub elected: Option<Instant>,
    /// When this member last lost a leader without knowing the next.
    pub leader_lost_at: Option<Instant>,
    /// True if this member has no vote.
    pub is_learner: bool,
}
