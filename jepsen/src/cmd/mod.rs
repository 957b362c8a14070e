//! Commands, one per file.

pub(crate) mod crash;
pub(crate) mod failover;
pub(crate) mod full_disk;
pub(crate) mod history;
pub(crate) mod join;
pub(crate) mod lag;
pub(crate) mod memory;
pub(crate) mod mixed;
pub(crate) mod mutants;
pub(crate) mod one_row;
pub(crate) mod power_cut;
pub(crate) mod shrink;
pub(crate) mod takeover;
pub(crate) mod upgrade;
pub(crate) mod workload;
