//! The result of the last probes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use base::panics::lock;

#[derive(Default)]
pub struct ReachablePeers(Mutex<ProbeRound>);

/// Before the first round, no member counts as reachable, and none as unreachable.
#[derive(Default)]
pub struct ProbeRound {
    /// The other members that answered, each with its `--leader-priority`.
    pub priorities: BTreeMap<u64, i32>,
    /// The members that did not.
    pub failed: BTreeSet<u64>,
    /// True if the voters that answered are no quorum, together with this member.
    pub lacks_quorum: bool,
    /// True if half of the voters have been unable to connect to this member for a while, and the others
    /// would have a quorum without it.
    pub is_blocked: bool,
}

impl ReachablePeers {
    pub fn contains(&self, id: u64) -> bool {
        lock(&self.0).priorities.contains_key(&id)
    }

    pub fn has_failed(&self, id: u64) -> bool {
        lock(&self.0).failed.contains(&id)
    }

    /// Returns the default, 0, for a member that has not answered.
    pub fn leader_priority(&self, id: u64) -> i32 {
        lock(&self.0).priorities.get(&id).copied().unwrap_or(0)
    }

    pub fn lacks_quorum(&self) -> bool {
        lock(&self.0).lacks_quorum
    }

    pub fn is_blocked(&self) -> bool {
        lock(&self.0).is_blocked
    }

    pub fn replace(&self, round: ProbeRound) {
        *lock(&self.0) = round;
    }
}
