//! Background work of a member: checkpoints, snapshots, compactions, and log lines about the cluster.

use std::time::Duration;

pub mod compaction;
pub mod events;
pub mod scrub;
pub mod slow_disk;
pub mod startup;
pub mod thread;

/// Interval at which the member table, the alarms and the log's statistics are checked for changes to log.
pub const EVENTS_CHECK_INTERVAL: Duration = Duration::from_millis(500);
