//! Workloads: the requests of clients, and the handling of the responses.
//!
//! A workload encodes each request into a reused buffer, from a reused message, so that the most
//! frequent calls need no allocation. Keys and values come from `keys`.

mod fill;
mod keys;
mod kubernetes;
mod kv;
mod watch;

use std::time::Duration;

pub(crate) use fill::BatchedPuts;
pub(crate) use keys::{KeySpace, Order, Values};
pub(crate) use kubernetes::{Compactor, KubernetesMix};
pub(crate) use kv::{List, Mixed, Page, Put, Range, Txn};
pub(crate) use watch::Watchers;

use crate::h2::Method;
use crate::load::GroupStats;

/// Method of an encoded request, and the expected response.
pub(crate) struct Request {
    pub(crate) method: Method,
    /// True if the response is passed to `reply`.
    pub(crate) keeps_messages: bool,
    /// Minimum length of a correct response.
    pub(crate) reply_bytes_min: u64,
}

impl Request {
    fn counted(method: Method) -> Self {
        Self { method, keeps_messages: false, reply_bytes_min: 1 }
    }
}

pub(crate) trait Workload {
    /// Writes the next request of `client` into the empty `message`.
    fn request(&mut self, client: u32, message: &mut Vec<u8>) -> Request;

    /// Handles a response message of a call that collects its response.
    fn reply(&mut self, client: u32, message: &[u8], stats: &mut GroupStats);

    /// Returns an interval, and a message that each open stream sends at that interval.
    fn periodic_message(&self) -> Option<(Duration, &[u8])> {
        None
    }
}
