//! What a member does for its operator: it admits new members, makes backups, and watches the cluster.

pub mod backup;
pub mod join;
pub mod monitor;
