//! Load generator: groups of clients whose calls run on one thread with an event loop.
//!
//! A *client* has at most one call in flight. A *group* is a number of clients with one workload,
//! which have their own connections. Several groups can run at the same time, such as writers and
//! watchers, or reads and puts. Each group has one of three paces:
//!
//! - **closed loop**: a client sends the next call as soon as it has an answer. This measures the
//!   throughput.
//! - **fixed rate** (open loop): calls are due at a fixed rate whether or not earlier ones were
//!   answered, and a latency is measured from the time at which the call was *due*. If a server
//!   stalls for a second, all calls that were due in that second count as slow (no coordinated
//!   omission).
//! - **once**: each client calls once, and its stream stays open. Watchers use this.
//!
//! ```text
//! epoll -> Connection::receive -> Group (Sink): statistics, client is idle again
//!            Connection::flush <- Group::issue: Workload::request, Connection::call
//! ```

mod engine;
mod group;

pub(crate) use crate::stats::{GroupStats, Latencies};
pub(crate) use engine::{Engine, Limit};
pub(crate) use group::{GroupSpec, Pace};
