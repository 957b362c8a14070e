//! The result of the last probes.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// The other members that answered their last probe.
#[derive(Default)]
pub struct ReachablePeers(Mutex<BTreeSet<u64>>);

impl ReachablePeers {
    pub fn contains(&self, id: u64) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&id)
    }

    pub fn replace(&self, ids: BTreeSet<u64>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = ids;
    }
}
