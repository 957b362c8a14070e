//! What all programs share: the handling of panics and of the text that users write and read.

pub mod addresses;
pub mod panics;
pub mod programs;
pub mod routine_kinds;
pub mod suggest;
pub mod text;
