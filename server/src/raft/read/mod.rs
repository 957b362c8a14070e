//! Linearizable reads with ReadIndex.
//!
//! ```text
//!  any member                      leader                             other voters
//!  task.rs: one round for ------>  index.rs: the commit
//!  all reads that wait             index, once a quorum has its term
//!     | at a follower                ^          |
//!  leader_client.rs ------------>  service.rs  term_requests.rs ----> service.rs
//! ```
//! A quorum that has the leader's term after a read began shows that no later leader had committed
//! anything by then. A follower sends its term with its request, so it is a part of that quorum. With
//! three voters, the leader then answers without a message to the third.
//!
//! Members of earlier releases lack the service `Reads`. They get heartbeats, and calls of `ReadIndex`.

mod call_stream;
pub mod confirmation;
pub mod index;
mod leader_client;
mod service;
mod task;
mod term_requests;

pub use leader_client::LeaderClient;
pub use service::ReadService;
pub use task::ReadIndexTask;
pub use term_requests::TermRequests;
