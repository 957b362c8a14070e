//! The memory that clients can make a member hold: three budgets, over all connections.
//!
//! | budget | holds | if it is short |
//! |---|---|---|
//! | [`REQUESTS`] | the message of a call, from its first bytes to the response | the rest is not read |
//! | [`RESPONSES`] | a response, from before its rows are read until it is sent | the call or stream waits |
//! | [`WATCHERS`] | what lasts as long as a stream: watchers, buffers, long headers | it is refused |
//!
//! Calls wait in the order of their arrival, and small ones apart from large ones. A client that neither
//! sends nor reads loses its call if others wait for that memory. Only [`WATCHERS`] refuses at once,
//! because a wait frees no watcher.

mod budget;
mod budgets;
mod pieces;
pub mod responses;

pub use self::budget::{Budget, Reservation, TooManyRequests};
pub use self::budgets::{REQUESTS, RESPONSES, WATCHERS, counted, divide, scaled, watcher_bytes};
pub use self::pieces::{EVICTION_INTERVAL, in_pieces, keep_evicting_stalled_readers};
