//! Changes of the members, and transfers of the leadership.

pub mod change;
pub mod handover;
pub mod progress;
pub mod request;
pub mod rules;
pub mod transfer;
