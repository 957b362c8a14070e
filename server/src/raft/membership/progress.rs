//! What the leader knows about the logs of the other members.

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use crate::raft::context::RaftContext;
use crate::raft::guards::slow_disk::LogProgress;
use crate::raft::node::RaftNode;
use crate::raft::types::Types;

/// Maximum number of entries that a member may lack to get the leadership.
const TRANSFER_LAG_MAX: u64 = 1000;

/// Index up to which a member's log is known to match the leader's. The first entry has index 1.
pub fn match_index(metrics: &RaftMetrics<Types>, id: u64) -> Option<u64> {
    if id == metrics.id {
        return metrics.last_log_index.map(|index| index + 1);
    }
    let matching = metrics.replication.as_ref()?.get(&id).copied().flatten();
    matching.map(|id| id.index + 1)
}

/// True if the member has acknowledged a heartbeat within the last election timeout, or is the
/// leader.
pub fn has_answered(metrics: &RaftMetrics<Types>, context: &RaftContext, id: u64) -> bool {
    let acked = metrics.heartbeat.as_ref().and_then(|times| times.get(&id).copied().flatten());
    id == metrics.id || acked.is_some_and(|at| at.elapsed() < context.election_timeout)
}

/// True if a member answers and lacks at most [`TRANSFER_LAG_MAX`] entries of the leader's log.
pub fn is_up_to_date(metrics: &RaftMetrics<Types>, context: &RaftContext, id: u64) -> bool {
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    let lag = match_index(metrics, id).map(|matching| last.saturating_sub(matching));
    lag.is_some_and(|entries| entries <= TRANSFER_LAG_MAX) && has_answered(metrics, context, id)
}

/// True if a member has all entries that the leader had applied `before`. Unlike a number of
/// missing entries, this does not depend on the rate of writes.
pub fn has_reached(metrics: &RaftMetrics<Types>, id: u64, before: &RaftMetrics<Types>) -> bool {
    match_index(metrics, id) >= before.last_applied.map(|applied| applied.index + 1)
}

/// Compares a disk that has synced the log up to `synced` with the majority.
pub fn log_progress(metrics: &RaftMetrics<Types>, synced: u64) -> LogProgress {
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    let committed = metrics.cluster_committed.map_or(0, |id| id.index + 1);
    LogProgress { last, committed, synced }
}

/// True if a follower has synced an entry of this term, and its disk does not lag.
pub fn keeps_up(metrics: &RaftMetrics<Types>, id: u64) -> bool {
    let synced = metrics.replication.as_ref().and_then(|members| *members.get(&id)?);
    synced.is_some_and(|synced| {
        *synced.leader_id == metrics.vote.leader_id.term
            && !log_progress(metrics, synced.index + 1).is_lagging()
    })
}

/// Waits until this member's metrics meet a condition. Returns false after the timeout.
pub async fn wait_until(
    raft: &RaftNode,
    timeout: Duration,
    condition: impl Fn(&RaftMetrics<Types>) -> bool,
) -> bool {
    let mut metrics = raft.metrics();
    let met = async {
        while !condition(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    };
    tokio::time::timeout(timeout, met).await.unwrap_or(false)
}
