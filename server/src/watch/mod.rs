//! Watch: sends every change of a key, in order, to the watchers of that key.
//!
//! ```text
//!  raft thread             one lane per gRPC runtime              one subscription per stream
//!  Hub::publish(run) ──►  Lane::run: match the run against  ──►  Subscription::poll_response:
//!   add it to the ring     the index of synced watchers,          its queue, or a step of catching
//!   wake the lanes         fill the queues of their streams       up from the ring or from history
//! ```
//!
//! A run is the revisions that were applied together. The raft thread adds one pointer for it to
//! the ring. A lane matches the run once for all its streams, on the runtime of these streams. A
//! **synced** watcher is in the lane's index: everything up to the lane's cursor is in its stream's
//! queue. A **lagging** watcher is not: it starts in the past, its reader is slow and the queue
//! is full, it wants a previous value that is on the disk, or a run has too many events for the ring or
//! for the lane's memory. It stores the next revision that it needs, and the stream reads that from the
//! ring or the store when its reader takes responses. So a reader that does not read costs no more than
//! its queue and one batch.
//!
//! # Invariants
//! - A watcher's events reach its stream in revision order, each once: a lagging watcher resumes at
//!   exactly the first revision that did not fit into the queue, and only when everything queued
//!   for it before has been taken.
//! - A response with more than one revision has less than 4 MiB.
//! - The events of a revision are in one response. Only for a watcher that accepts fragments, the
//!   gRPC service may split it, just before it is sent.
//! - A progress response with revision R is behind all events up to R in the stream's queue.
//! - The ring's lock, which the raft thread takes, is never held while matching, reading or
//!   waiting.
//! - No runtime waits for the disk. Rows that are not in memory are read on other threads.

mod catch_up;
mod hub;
mod index;
mod lane;
mod progress;
mod requests;
mod ring;
mod stream;
mod subscription;
mod watcher;

#[cfg(test)]
pub(crate) mod tests;

pub use self::requests::{TOO_MANY_REQUESTS, bytes_of};
pub use self::subscription::Subscription;
#[cfg(test)]
pub use hub::{HistorySource, Stats};
pub use hub::{Hub, Limits};
pub use lane::Lane;
pub use stream::{Outgoing, event_bytes};
