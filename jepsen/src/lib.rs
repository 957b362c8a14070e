//! The parts of `kvjepsen` that `kvsim` uses as well: the workloads with their checkers, the export
//! of histories, and the reduction of faults.

pub mod export;
pub mod recall;
pub mod shrink;
pub mod workload;
