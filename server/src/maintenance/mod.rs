//! Background work of a member: checkpoints, snapshots, compactions, and log lines about the cluster.

pub mod compaction;
pub mod events;
pub mod slow_disk;
pub mod startup;
pub mod thread;
