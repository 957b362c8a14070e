//! Removes entries from the log's cache as soon as they are not needed. Then their memory is still in
//! the processor's cache when the allocator uses it for the next entries.

use std::collections::BTreeMap;

use openraft::async_runtime::watch::WatchReceiver;

use super::log::Log;
use super::node::RaftNode;

/// Starts a task that frees the entries that are applied and, at a leader, that all members have. It
/// ends with openraft.
pub fn start(raft: &RaftNode, log: Log) {
    let mut metrics = raft.data_metrics();
    tokio::spawn(async move {
        while metrics.changed().await.is_ok() {
            let evictable = {
                let metrics = metrics.borrow_and_update();
                let replicated = metrics.replication.iter().flat_map(BTreeMap::values);
                replicated.fold(metrics.last_applied, |evictable, id| evictable.min(*id))
            };
            log.evict(evictable.map_or(0, |id| id.index + 1));
        }
    });
}
