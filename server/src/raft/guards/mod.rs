//! Checks that protect the cluster from a member that is cut off, slow, copied or damaged.

pub mod corruption;
pub mod elections;
pub mod incarnation;
pub mod leader;
pub mod log_check;
pub mod slow_disk;
