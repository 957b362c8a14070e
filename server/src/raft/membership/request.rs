//! Requests to change the members, and the reasons for refusing one.

/// A member as it was when it was added. Its name and URLs may have changed since: the store's
/// member table has the current ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// True if the member was added as a voter but has no vote until it has caught up.
    pub to_vote: bool,
}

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
