//! The result of the last probes.

use std::collections::BTreeMap;
use std::sync::Mutex;

use base::panics::lock;

/// The other members that answered their last probe, each with its `--leader-priority`.
#[derive(Default)]
pub struct ReachablePeers(Mutex<BTreeMap<u64, i32>>);

impl ReachablePeers {
    pub fn contains(&self, id: u64) -> bool {
        lock(&self.0).contains_key(&id)
    }

    /// Returns the default, 0, for a member that has not answered.
    pub fn leader_priority(&self, id: u64) -> i32 {
        lock(&self.0).get(&id).copied().unwrap_or(0)
    }

    pub fn replace(&self, priorities: BTreeMap<u64, i32>) {
        *lock(&self.0) = priorities;
    }
}
