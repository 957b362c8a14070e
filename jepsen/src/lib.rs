//! The workloads of `kvjepsen` with their checkers, which `kvsim` runs as well, and the export of
//! histories.

pub mod export;
pub mod workload;
