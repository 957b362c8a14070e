//! Parts that the commands share: the seed, the options of the servers, their memory use, and the
//! runtime of the clients.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use harness::history::cluster_test::Violation;
use harness::{ClusterOptions, Node, NodeOptions};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Runtime;

use crate::print::progress;
use crate::scratch;

// Not a doc comment: clap would use it as the help text of the command.
#[derive(Args, Debug)]
pub(crate) struct CommonArgs {
    /// Seed of all random choices; the same seed repeats them [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Server binary to use instead of the one built beside this program
    #[arg(long)]
    program: Option<PathBuf>,
    /// Additional flag for the servers; may be repeated
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    server_arg: Vec<String>,
}

impl CommonArgs {
    /// Prints and returns the seed of this run. Call it before anything that can fail.
    pub(crate) fn seed(&self, command: &str) -> u64 {
        let seed = self.seed.unwrap_or_else(rand::random);
        progress(&format!("{command}: seed {seed}"));
        scratch::open();
        seed
    }

    pub(crate) fn node_options(&self, mut options: NodeOptions) -> NodeOptions {
        options.program.clone_from(&self.program);
        options.args.extend(self.server_arg.iter().cloned());
        options
    }

    pub(crate) fn cluster_options(&self, mut options: ClusterOptions) -> ClusterOptions {
        options.program.clone_from(&self.program);
        options.args.extend(self.server_arg.iter().cloned());
        options
    }
}

/// Returns the random generator of a round. It depends only on the seed and the round, not on
/// earlier rounds.
pub(crate) fn round_rng(seed: u64, round: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_add(round.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
}

pub(crate) fn runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}

/// Returns a field of a server's `/proc/<pid>/status`, in MB: `VmRSS:` is the memory in use,
/// `VmHWM:` its peak.
pub(crate) fn memory_mb(node: &Node, field: &str) -> Result<u64> {
    let pid = node.pid().context("the server runs")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))
        .map_err(|_| violation("the server has ended by itself"))?;
    parse_mb(&status, field).with_context(|| format!("no {field} of process {pid}"))
}

fn parse_mb(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024 / 1_000_000)
}

pub(crate) fn violation(message: impl Into<String>) -> anyhow::Error {
    Violation(vec![message.into()]).into()
}

#[cfg(test)]
mod tests {
    use super::parse_mb;

    #[test]
    fn memory_is_parsed_from_the_status_of_a_process() {
        let status = "Name:\tkvd\nVmHWM:\t  200000 kB\nVmRSS:\t  100000 kB\n";
        assert_eq!(parse_mb(status, "VmHWM:"), Some(204));
        assert_eq!(parse_mb(status, "VmRSS:"), Some(102));
        assert_eq!(parse_mb(status, "VmSwap:"), None);
    }
}
