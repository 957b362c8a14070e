//! Workloads that run under the faults of `mixed`, each with a checker of its own.
//!
//! A [`Workload`] has its clients, as [`harness::workload`] runs them, and the checker of their
//! history. `kvjepsen` runs them on real processes, and `kvsim` on simulated ones.

pub mod append;
pub mod auth;
pub mod kubernetes;
pub mod leases;

use anyhow::Result;
use harness::Members;
use harness::workload::{ClientContext, ClientPool};

/// A workload in a round: its clients, which run during the faults, and the checker of their
/// history.
#[expect(async_fn_in_trait, reason = "no generic caller spawns these futures")]
pub trait Workload: Sized {
    /// Name of the kvjepsen command that runs this workload.
    const COMMAND: &'static str;
    /// Additional flags of the members.
    const FLAGS: &'static [&'static str] = &[];
    type History: Default + Send + 'static;

    /// Prepares a new cluster.
    async fn set_up(_: &mut impl Members) -> Result<()> {
        Ok(())
    }

    /// Returns the history as text for a file.
    fn serialize(history: &Self::History) -> Result<String>;

    /// Starts the clients.
    fn start(clients: &mut ClientPool<Self::History>, seed: u64) -> Self;

    /// Starts a client that writes enough for snapshots, if the workload's own writes are too small
    /// for the lowest `--snapshot-log-bytes`.
    fn fill_log(_: &mut ClientPool<Self::History>) {}

    /// Returns a line for each violation. The clients have ended, and the cluster is healthy.
    ///
    /// # Errors
    /// If the cluster does not answer.
    async fn check(
        self,
        cluster: &impl Members,
        context: &ClientContext<Self::History>,
    ) -> Result<Vec<String>>;

    /// Describes what the clients did in a run without violations.
    ///
    /// # Errors
    /// If they did too little to say anything about the server.
    fn summarize(history: &Self::History, rounds: u64) -> Result<String>;
}
