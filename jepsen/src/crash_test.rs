//! Crash test of a single member, in rounds: load, a fault, a restart, a check. [`CrashPoint`] is
//! the moment at which the member is killed.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::history::check::{Checker, Summary};
use harness::history::client_pool::{ClientHistory, ClientPool, SharedState};
use harness::history::data::{Compaction, Operation, Outcome, Write};
use harness::history::inspect::inspect;
use harness::history::wire::{self, Failure};
use harness::history::write_generator::ClientOptions;
use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Client, Node, NodeOptions, Target};
use rand::Rng;
use rand::rngs::StdRng;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::common::{round_rng, runtime, violation};

pub(crate) use harness::history::cluster_test::Violation;

/// Returns the violation of a member that does not start again, without its log, which is printed
/// separately.
pub(crate) fn start_failure(error: &anyhow::Error) -> anyhow::Error {
    let why = error.to_string();
    violation(format!("it does not start again: {}", why.lines().next().unwrap_or_default()))
}

/// A single member, with the checker of its whole history.
pub(crate) struct CrashTest {
    pub(crate) node: Node,
    pub(crate) runtime: Runtime,
    checker: Checker,
    shared_state: Arc<SharedState>,
    seed: u64,
}

impl CrashTest {
    /// Starts a new member.
    pub(crate) fn start(options: NodeOptions, seed: u64) -> Result<Self> {
        let runtime = runtime()?;
        let node = Node::start(options)?;
        let (checker, shared_state) = (Checker::new(), Arc::default());
        Ok(Self { node, runtime, checker, shared_state, seed })
    }

    pub(crate) fn rng(&self, round: u64) -> StdRng {
        round_rng(self.seed, round)
    }

    /// Starts clients.
    ///
    /// # Errors
    /// If the member has ended since the last check.
    pub(crate) fn load(&self, round: u64, options: ClientOptions) -> Result<ClientPool> {
        let (seed, from) = (self.seed.wrapping_add(round), self.checker.upto() + 1);
        let endpoint = self.node.endpoint();
        self.runtime.block_on(Client::connect(&endpoint)).context("starting the clients")?;
        let _guard = self.runtime.enter();
        let options = ClientOptions { is_single_member: true, ..options };
        Ok(ClientPool::start(vec![endpoint], options, seed, from, &self.shared_state))
    }

    /// Waits until a client has seen this revision.
    pub(crate) fn wait_revision(&self, revision: i64, within: Duration) -> Result<()> {
        let reached = self.shared_state.wait_revision(revision);
        let reached = self.runtime.block_on(async { tokio::time::timeout(within, reached).await });
        reached.map_err(|_| violation(format!("revision {revision} was not reached in {within:?}")))
    }

    /// Sends a single write. Returns it with its refusal, if it was refused; any other failure is a
    /// violation.
    pub(crate) fn write(&self, mut operations: Vec<Operation>) -> Result<(Write, Option<Failure>)> {
        let id = self.shared_state.next_id();
        for (place, operation) in (0..).zip(&mut operations) {
            operation.set_write(id, place);
        }
        let mut write = Write::new(id, operations, self.shared_state.floor());
        let sent = self.runtime.block_on(async {
            let mut client = Client::connect(&self.node.endpoint()).await?;
            anyhow::Ok(wire::send(&mut client, &write).await)
        })?;
        let refusal = match sent {
            Ok(outcome) => {
                if let Outcome::Applied(at) | Outcome::Nothing(at) = outcome {
                    self.shared_state.observe_revision(at);
                }
                write.end(outcome);
                None
            }
            Err(refusal) if refusal.is_refusal() => {
                write.end(Outcome::Refused);
                Some(refusal)
            }
            Err(failure) => return Err(violation(format!("a write failed: {failure}"))),
        };
        Ok((write, refusal))
    }

    /// Compacts, physically, up to the last checked revision. Later ones must stay readable until
    /// they are checked.
    pub(crate) fn compact(&self) -> Result<Compaction> {
        let revision = self.checker.upto();
        self.shared_state.announce_compaction(revision);
        self.runtime.block_on(async {
            let mut client = Client::connect(&self.node.endpoint()).await?;
            wire::compact(&mut client, revision, true).await?;
            Ok(Compaction { revision, acknowledged: true })
        })
    }

    /// Takes a snapshot and discards it. Returns its length, or the failure.
    pub(crate) fn snapshot(&self) -> Result<Result<usize, Failure>> {
        self.runtime.block_on(async {
            let mut client = Client::connect(&self.node.endpoint()).await?;
            Ok(wire::snapshot(&mut client).await)
        })
    }

    /// Fails if a call failed before the fault. If the server exited early, its calls have failed.
    pub(crate) fn check_failures(&self, history: &ClientHistory) -> Result<()> {
        match history.failures.is_empty() {
            true => Ok(()),
            false => Err(Violation(history.failures.clone()).into()),
        }
    }

    /// Checks the running member against all that was acknowledged or seen.
    pub(crate) fn check(
        &mut self,
        history: &mut ClientHistory,
        rng: &mut StdRng,
    ) -> Result<Summary> {
        self.try_check(history, rng)?
    }

    /// As [`Self::check`]. The outer error is that of a failed call: if the member has ended, the check
    /// may be repeated with the same history. The inner error is a wrong answer.
    pub(crate) fn try_check(
        &mut self,
        history: &mut ClientHistory,
        rng: &mut StdRng,
    ) -> Result<Result<Summary>> {
        let endpoint = self.node.endpoint();
        let round = &mut history.round;
        round.compacted = 0;
        round.replayed.clear();
        match self.runtime.block_on(inspect(&endpoint, round, &self.shared_state, rng)) {
            Ok(()) => Ok(self.checker.check_round(round).map_err(|it| Violation(it).into())),
            Err(error) if wire::is_failure(&error) => {
                Err(violation(format!("the member does not answer: {error:#}")))
            }
            Err(error) => Ok(Err(violation(format!("the member answers wrongly: {error:#}")))),
        }
    }

    /// Kills the member and keeps its files. Returns the end of its log and the path, for messages.
    pub(crate) fn keep_files(&mut self) -> String {
        let _ = self.node.kill();
        let dir = self.node.keep_dir();
        format!("{}\nlog and data are kept in {}", self.node.log_tail(), dir.display())
    }
}

/// Returns options for a member under test that make checkpoints and snapshots as frequent as
/// possible.
pub(crate) fn small_limits(target: Target) -> NodeOptions {
    let options = NodeOptions::new(target);
    match target {
        Target::Etcd => options.arg("--snapshot-count=500"),
        Target::Kvd => options
            .arg("--recent-bytes-max=1MiB")
            .arg("--log-cache-bytes=64KiB")
            .arg("--snapshot-log-bytes=1MiB")
            .arg("--log-retention-bytes=0"),
    }
}

/// Fails if the member has exited.
pub(crate) fn expect_running(node: &mut Node, when: &str) -> Result<()> {
    if node.is_running() {
        return Ok(());
    }
    bail!(violation(format!("the member ended by itself {when}")))
}

/// Fails if kvd's own code or openraft has panicked. No fault excuses that, unlike a panic of sled at
/// damaged files.
pub(crate) fn expect_no_panic(node: &Node) -> Result<()> {
    let is_own_panic = |line: &&str| {
        let Some((_, file)) = line.split_once("panicked at ") else { return false };
        ["server/", "store/", "lib/", "proto/"].iter().any(|it| file.starts_with(it))
            || ["/openraft-", "/validit-"].iter().any(|it| file.contains(it))
    };
    match node.log().lines().find(is_own_panic) {
        Some(line) => bail!(violation(format!("a member has panicked: {line}"))),
        None => Ok(()),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CrashPoint {
    Working,
    /// While fsyncs hang, this long after they began to.
    Syncing(Duration),
    /// This long after SIGTERM, during the last checkpoint.
    Stopping(Duration),
    /// A second time, this long after the next start.
    Starting(Duration),
}

impl CrashPoint {
    pub(crate) fn draw(rng: &mut StdRng) -> Self {
        let soon = Duration::from_millis(rng.random_range(0..60));
        match rng.random_range(0..100) {
            0..50 => Self::Working,
            50..70 if FaultyDisk::is_possible() => Self::Syncing(soon),
            50..70 => Self::Working,
            70..85 => Self::Stopping(soon),
            _ => Self::Starting(soon * 5),
        }
    }

    /// Brings the running member to this point. The returned disk fault must last until the member
    /// is killed.
    pub(crate) fn prepare(self, node: &Node) -> Result<Option<FaultyDisk>> {
        match self {
            Self::Working | Self::Starting(_) => Ok(None),
            Self::Stopping(after) => {
                node.signal(Signal::TERM)?;
                sleep(after);
                Ok(None)
            }
            Self::Syncing(after) => {
                let disk = FaultyDisk::of(node, DiskFault::Hangs)?;
                sleep(after);
                Ok(Some(disk))
            }
        }
    }
}
