//! The numbers that all parts of the simulation share.

use std::time::Duration;

/// Time since the start of the run.
pub type Time = Duration;

pub type MachineId = usize;

pub type ProcessId = usize;

pub type ThreadId = usize;

/// Error of a system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errno(pub i32);

pub type CallResult<T = usize> = Result<T, Errno>;
