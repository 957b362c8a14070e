//! `kvjepsen failover`: measures how long clients cannot write when the leader of a cluster is
//! killed or stopped.
//!
//! The times do not decide whether the run passes, because a busy machine makes them longer. The
//! check that nothing is lost does.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, ValueEnum};
use harness::history::check::Summary;
use harness::history::cluster_test::ClusterTest;
use harness::history::write_generator::ClientOptions;
use harness::{Cluster, ClusterOptions, ExpectedFiles, Members, Target, check_files};

use crate::common::{CommonArgs, runtime};
use crate::crash_test::Violation;
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen failover                           kill -9 of the leader, 10 times
  kvjepsen failover --how stop --times 30     as when a machine is shut down
  kvjepsen failover --target etcd             the same with etcd

Take a release build (cargo build --release): others are slower.";

/// Number of writes that must succeed between two steps of a round.
const WRITES_PER_STEP: usize = 100;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Failover {
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    times: u64,
    #[arg(long, value_enum, default_value_t = StopMethod::Kill)]
    how: StopMethod,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    members: u64,
    #[arg(long, default_value = "kvd")]
    target: Target,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StopMethod {
    /// kill -9
    Kill,
    /// SIGTERM
    Stop,
}

/// Result of a round.
struct RoundTimes {
    /// Time from the signal to the leader until a write that was sent after it was acknowledged.
    first_write: Duration,
    /// Longest time without an acknowledged write, until after the old leader has returned.
    gap: Duration,
    terms: u64,
}

impl Failover {
    pub(crate) fn run(&self) -> Result<String> {
        let seed = self.common.seed("failover");
        let runtime = runtime()?;
        runtime.block_on(self.rounds(seed))
    }

    async fn rounds(&self, seed: u64) -> Result<String> {
        let mut options = ClusterOptions::new(self.target, usize::try_from(self.members)?);
        options.links = false;
        let cluster = Cluster::start_with(self.common.cluster_options(options))?;
        let mut test = ClusterTest::new(cluster, seed);
        let (mut total, mut results) = (Summary::default(), Vec::new());
        for round in 1..=self.times {
            let result = self.round(&mut test).await;
            let checked = match result {
                Ok(result) => test.check().await.map(|summary| (result, summary)),
                Err(error) => Err(error),
            };
            let (result, summary) = checked.inspect_err(|_| {
                progress(&test.cluster.log_tails());
                progress(&format!("logs and data are kept in {:?}", test.cluster.keep_dirs()));
            })?;
            total.add(&summary);
            progress(&format!(
                "round {round}: first write after {} ms, none for {} ms, term +{}",
                result.first_write.as_millis(),
                result.gap.as_millis(),
                result.terms
            ));
            results.push(result);
        }
        let terms: u64 = results.iter().map(|result| result.terms).sum();
        let first = Spread::of(results.iter().map(|result| result.first_write));
        let gap = Spread::of(results.iter().map(|result| result.gap));
        Ok(format!(
            "{} x {:?} of the leader: first write after {first}; no write for {gap}; {terms} \
             terms, {} writes acknowledged; seed {seed}",
            self.times, self.how, total.acknowledged
        ))
    }

    async fn round(&self, test: &mut ClusterTest) -> Result<RoundTimes> {
        test.start_clients(ClientOptions::default());
        wait_for_writes(test, Instant::now()).await?;
        let leader = test.cluster.leader().await?;
        let term = test.cluster.term(leader).await?;
        let stopped_at = Instant::now();
        match self.how {
            StopMethod::Kill => test.cluster.kill(leader)?,
            StopMethod::Stop => drop(test.cluster.stop(leader)?),
        }
        let first_write = wait_for_writes(test, stopped_at).await?;
        check_files(test.cluster.node(leader), ExpectedFiles::Undamaged)?;
        test.cluster.start_again(leader)?;
        wait_for_writes(test, Instant::now()).await?;
        let (_, gap) = test.client_pool().longest_gap(stopped_at);
        let leader = test.cluster.leader().await?;
        let terms = test.cluster.term(leader).await?.saturating_sub(term);
        Ok(RoundTimes { first_write, gap, terms })
    }
}

/// Waits for writes sent after `moment`. Returns the time from then to the first acknowledgement.
async fn wait_for_writes(test: &ClusterTest, moment: Instant) -> Result<Duration> {
    Ok(test.client_pool().wait_writes(WRITES_PER_STEP, moment).await.map_err(Violation::of)?)
}

/// Median and maximum of some times.
struct Spread {
    median: Duration,
    max: Duration,
}

impl Spread {
    fn of(times: impl Iterator<Item = Duration>) -> Self {
        let mut times: Vec<Duration> = times.collect();
        times.sort_unstable();
        let at = |member: usize| times.get(member).copied().unwrap_or_default();
        Self { median: at(times.len() / 2), max: at(times.len().saturating_sub(1)) }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (median, max) = (self.median.as_millis(), self.max.as_millis());
        write!(f, "{median} ms (median), {max} ms (worst)")
    }
}
