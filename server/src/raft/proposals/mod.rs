//! The way of a proposal from a gRPC runtime into the log, and of its result back.

pub mod admission;
pub mod answer_group;
pub mod command;
pub mod forward;
pub mod forwarded;
pub mod requests;
