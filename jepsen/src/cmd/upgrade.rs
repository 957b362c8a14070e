//! `kvjepsen upgrade`: members of an older version are replaced by the current one, one at a time,
//! while clients write.
//!
//! Writes must be acknowledged while a member is down, and members of both versions must work
//! together: in every mixture of versions each member leads once, with clients at all members. The
//! longest pause does not decide whether the run passes; the check that nothing is lost does.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::history::check::Summary;
use harness::history::cluster_test::{ClusterTest, Violation};
use harness::history::write_generator::ClientOptions;
use harness::{Cluster, ClusterOptions, ExpectedFiles, Members, Target, check_files};
use rand::seq::SliceRandom;

use crate::common::{CommonArgs, round_rng, runtime, violation};
use crate::crash_test::small_limits;
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen upgrade --from ~/kvd-0.1/kvd             to the kvd that was built beside kvjepsen
  kvjepsen upgrade --from old/kvd --program new/kvd --times 10
  .ci/nightly upgrade                               from a version that it builds first";

/// Number of writes that must succeed between two steps.
const WRITES_PER_STEP: usize = 100;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Upgrade {
    /// Server binary of the older version
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Number of clusters to upgrade, one after the other
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    times: u64,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    members: u64,
    #[command(flatten)]
    common: CommonArgs,
}

impl Upgrade {
    pub(crate) fn run(&self) -> Result<String> {
        ensure!(self.from.is_file(), "{} is not a program", self.from.display());
        let seed = self.common.seed("upgrade");
        runtime()?.block_on(async {
            let (mut total, mut pause) = (Summary::default(), Duration::ZERO);
            for time in 1..=self.times {
                pause = pause.max(self.upgrade(seed, time, &mut total).await?);
            }
            let (times, members, acknowledged) = (self.times, self.members, total.acknowledged);
            Ok(format!(
                "{times} x {members} members, {acknowledged} writes acknowledged, none for at most \
                 {} ms; seed {seed}",
                pause.as_millis()
            ))
        })
    }

    /// Upgrades a new cluster, one member after the other. Returns the longest time in which no
    /// write was acknowledged.
    async fn upgrade(&self, seed: u64, time: u64, total: &mut Summary) -> Result<Duration> {
        let mut options = ClusterOptions::new(Target::Kvd, usize::try_from(self.members)?);
        options.links = false;
        options.args = small_limits(Target::Kvd).args;
        let mut cluster = Cluster::prepare(self.common.cluster_options(options))?;
        let mut order: Vec<usize> = cluster.member_indices().collect();
        order.shuffle(&mut round_rng(seed, time));
        let new_program = cluster.node(0).options().program.clone();
        for member in cluster.member_indices() {
            cluster.node_mut(member).options_mut().program = Some(self.from.clone());
        }
        cluster.start_all()?;
        let mut test = ClusterTest::new(cluster, seed.wrapping_add(time));
        let mut pause = Duration::ZERO;
        for next in order.into_iter().map(Some).chain([None]) {
            let passed = match upgrade_member(&mut test, next, new_program.as_ref()).await {
                Ok(gap) => test.check().await.map(|summary| (gap, summary)),
                Err(error) => Err(error),
            };
            let (gap, summary) = passed.inspect_err(|_| {
                progress(&test.cluster.log_tails());
                progress(&format!("logs and data are kept in {:?}", test.cluster.keep_dirs()));
            })?;
            let description = next.map_or("all are upgraded".to_owned(), |next| {
                format!("member {} is upgraded", next + 1)
            });
            progress(&format!(
                "{description}: {} writes acknowledged, none for at most {} ms",
                summary.acknowledged,
                gap.as_millis()
            ));
            total.add(&summary);
            pause = pause.max(gap);
        }
        Ok(pause)
    }
}

/// Makes each member lead once, with clients at all members, then upgrades the next one. Returns
/// the longest time in which no write was acknowledged.
async fn upgrade_member(
    test: &mut ClusterTest,
    next: Option<usize>,
    new_program: Option<&PathBuf>,
) -> Result<Duration> {
    let begun = Instant::now();
    test.start_clients(ClientOptions::default());
    write_some(test).await?;
    for member in test.cluster.member_indices() {
        transfer_leadership(&test.cluster, member).await?;
        write_some(test).await?;
    }
    if let Some(member) = next {
        let status = test.cluster.stop(member).map_err(Violation::of)?;
        ensure!(status.success(), violation(format!("a member ended with {status}")));
        write_some(test).await?;
        check_files(test.cluster.node(member), ExpectedFiles::Undamaged)?;
        test.cluster.node_mut(member).options_mut().program = new_program.cloned();
        test.cluster.start_again(member).map_err(Violation::of)?;
        write_some(test).await?;
    }
    Ok(test.client_pool().longest_gap(begun).1)
}

/// Transfers leadership to a member, unless it is the leader.
async fn transfer_leadership(cluster: &Cluster, member: usize) -> Result<()> {
    let transferred = cluster.move_leader(member).await;
    transferred.map_err(Violation::of).with_context(|| format!("member {}", member + 1))
}

/// Waits for writes that are sent after this call.
async fn write_some(test: &ClusterTest) -> Result<()> {
    let writes = test.client_pool().wait_writes(WRITES_PER_STEP, Instant::now());
    writes.await.map_err(Violation::of)?;
    Ok(())
}
