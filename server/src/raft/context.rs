//! The state that the tasks of the raft thread share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::panics::lock;
use tokio::sync::watch;

use super::guards::elections::Elections;
use super::guards::incarnation::Incarnations;
use super::guards::leader::LeaderLiveness;
use super::peer::reachable::ReachablePeers;
use super::proposals::admission::AdmissionControl;
use super::read::TermRequests;
use super::read::confirmation::Confirmations;
use crate::consensus::RaftStatus;
use crate::storage::store_handle::StoreHandle;
use crate::versions::Versions;

/// Time for which a leader that has resigned because of its disk does not ask for the leadership again.
const SLOW_DISK_PENALTY: Duration = Duration::from_secs(5 * 60);

/// Context that the raft loop shares with the peer service and the other tasks of its thread.
#[derive(Clone)]
pub struct RaftContext {
    pub member_id: u64,
    pub store_handle: Arc<StoreHandle>,
    pub versions: Arc<Versions>,
    pub reachable_peers: Arc<ReachablePeers>,
    pub incarnations: Arc<Incarnations>,
    pub confirmations: Arc<Confirmations>,
    pub term_requests: Arc<TermRequests>,
    pub admission: Arc<AdmissionControl>,
    pub liveness: Arc<LeaderLiveness>,
    pub elections: Arc<Elections>,
    pub status: watch::Receiver<RaftStatus>,
    pub election_timeout: Duration,
    pub request_timeout: Duration,
    pub strict_reconfig_check: bool,
    pub max_learners: usize,
    pub leader_priority: i32,
    /// Set when this member begins to stop.
    pub is_stopping: Arc<AtomicBool>,
    /// The last time that this member led, and its disk lagged behind the commits.
    pub disk_lagged_at: Arc<Mutex<Option<Instant>>>,
    /// Held during a membership change, so that there is one at a time.
    pub membership_lock: Arc<tokio::sync::Mutex<()>>,
}

impl RaftContext {
    pub fn status(&self) -> RaftStatus {
        *self.status.borrow()
    }

    /// The leader priority that counts: the lowest possible while this member is unfit to lead.
    pub fn reported_priority(&self) -> i32 {
        let is_unfit = self.is_stopping.load(Ordering::Relaxed)
            || self.reachable_peers.is_blocked()
            || self.admission.disk.is_full()
            || lock(&self.disk_lagged_at).is_some_and(|at| at.elapsed() < SLOW_DISK_PENALTY);
        if is_unfit { i32::MIN } else { self.leader_priority }
    }
}
