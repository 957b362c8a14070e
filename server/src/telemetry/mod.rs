//! Counters, log output, the lines about slow requests, and spans of calls for a collector.

pub mod event_lines;
pub mod logging;
pub mod metrics;
pub mod pending_call;
pub mod slow;
pub mod spans;
