//! Run of some minutes with faults in a cluster: the options, the cluster, the schedules, and the
//! number and kinds of the injected faults. `mixed` and the commands of [`crate::cmd::workload`] share
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fmt};

use anyhow::{Result, ensure};
use clap::Args;
use harness::history::data;
use harness::{Cluster, ClusterOptions, Members, Target, enter_namespace};
use rand::rngs::StdRng;

use crate::common::{CommonArgs, violation};
use crate::crash_test::small_limits;
use crate::disks::MemberDisks;
use crate::fault::{Fault, FaultKinds, ScheduledFault, draw_steps, load_steps, save_steps};
use crate::image;
use crate::nemesis::Nemesis;
use crate::print::progress;

/// Number of different kinds of faults that a run must have after [`ROUNDS_FOR_KINDS`] rounds.
/// Fewer mean that something prevents them.
const KINDS_MIN: usize = 4;
const ROUNDS_FOR_KINDS: u64 = 8;
/// Number of rounds after which as many kinds must have been active at the same moment.
const ROUNDS_FOR_KINDS_AT_ONCE: u64 = 25;

// Not a doc comment: clap would use it as the help text of the command.
#[derive(Args, Debug)]
pub(crate) struct FaultRun {
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    members: u64,
    /// Server to test, kvd or etcd; files of etcd are never damaged
    #[arg(long, default_value = "kvd")]
    target: Target,
    #[command(flatten)]
    kinds: FaultKinds,
    /// Inject the faults of this file in every round, not random ones; a failed run writes such a
    /// file
    #[arg(long, value_name = "FILE")]
    schedule: Option<PathBuf>,
    /// Use TLS between the members, and renew their certificates
    #[arg(long)]
    tls: bool,
    /// Set up the members with kvd init and kvd join, with certificates that last 30 s, and replace
    /// them while other faults go on; needs root
    #[arg(long, conflicts_with_all = ["tls", "proxies", "other_program", "target"])]
    pub(crate) join: bool,
    /// Binary of an earlier release of the server; members switch between the two versions
    #[arg(long, value_name = "FILE")]
    other_program: Option<PathBuf>,
    /// Connect the members through proxies; by default, a run as root uses a network namespace of
    /// its own instead
    #[arg(long)]
    proxies: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl FaultKinds {
    /// Fails if a kind given with `--only` did not happen, or if too few kinds did: such a run
    /// proves nothing.
    fn expect_kinds(&self, rounds: u64, fault_counts: &FaultCounts) -> Result<()> {
        let is_missing = |kind: &&String| !fault_counts.kinds.contains_key(*kind);
        let missing: Vec<_> = self.only.iter().filter(is_missing).collect();
        let is_any = self.only.is_empty();
        let are_enough = |kinds, rounds_min| !is_any || rounds < rounds_min || kinds >= KINDS_MIN;
        ensure!(
            missing.is_empty()
                && are_enough(fault_counts.kinds.len(), ROUNDS_FOR_KINDS)
                && are_enough(fault_counts.concurrent_kinds, ROUNDS_FOR_KINDS_AT_ONCE),
            "too few faults in {rounds} rounds: {fault_counts}; missing: {missing:?}"
        );
        Ok(())
    }
}

/// Describes the round of a violation, and how to repeat it.
pub(crate) fn describe_round(round: u64, seed: u64) -> String {
    format!("round {round} (again: the same command with --seed {seed})")
}

/// Returns the path of a file that a failed run leaves.
pub(crate) fn artifact_path(command: &str, seed: u64, kind: &str) -> PathBuf {
    env::temp_dir().join(format!("kvjepsen-{command}-{seed}.{kind}"))
}

/// Saves the schedule of a failed round.
pub(crate) fn save_failed_schedule(command: &str, seed: u64, steps: &[ScheduledFault]) {
    let path = artifact_path(command, seed, "schedule");
    if save_steps(&path, steps).is_ok() {
        let path = path.display();
        progress(&format!(
            "kvjepsen shrink {command} {path} -- FLAGS finds the faults that cause it; FLAGS are \
             those of this run, without --minutes and --schedule"
        ));
    }
}

impl FaultRun {
    /// Prints and returns the seed of this run. Call it first: it may start this program again, in
    /// a network namespace of its own.
    pub(crate) fn seed(&self, command: &str) -> Result<u64> {
        if !self.proxies {
            enter_namespace()?;
        }
        Ok(self.common.seed(command))
    }

    /// Returns the schedule of a round: the given one, or a random one.
    pub(crate) fn round_schedule(
        &self,
        cluster: &Cluster,
        nemesis: &Nemesis,
        rng: &mut StdRng,
    ) -> Result<Vec<ScheduledFault>> {
        let capabilities = nemesis.capabilities(cluster);
        match &self.schedule {
            Some(path) => load_steps(path, capabilities),
            None => Ok(draw_steps(rng, capabilities, &self.kinds)),
        }
    }

    /// Starts the members, with additional flags.
    pub(crate) async fn start_cluster(&self, flags: &[&str]) -> Result<(Cluster, Nemesis)> {
        let mut options = ClusterOptions::new(self.target, usize::try_from(self.members)?);
        (options.peer_tls, options.joins) = (self.tls, self.join);
        options.args = small_limits(self.target).args;
        options.args.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let mut cluster = Cluster::prepare(self.common.cluster_options(options))?;
        let loses_power = [Fault::PowerCut(0), Fault::PowerCutAll];
        let loses_power = loses_power.into_iter().any(|fault| self.kinds.include(fault));
        let member_disks = match loses_power && !self.proxies && image::check_support().is_ok() {
            true => Some(MemberDisks::create_all(&cluster)?),
            false => None,
        };
        let nemesis = Nemesis::new(&mut cluster, self.other_program.as_ref(), member_disks)?;
        cluster.member_indices().try_for_each(|member| cluster.spawn(member))?;
        cluster.finish_joins().await.map_err(|error| violation(format!("{error:#}")))?;
        let elected = cluster.leader().await;
        elected.map_err(|error| violation(format!("a new cluster elects no leader: {error:#}")))?;
        Ok((cluster, nemesis))
    }

    /// Fails if the wanted faults did not happen. A given schedule is not checked.
    pub(crate) fn expect_faults(&self, rounds: u64, fault_counts: &FaultCounts) -> Result<()> {
        if self.schedule.is_some() { Ok(()) } else { self.kinds.expect_kinds(rounds, fault_counts) }
    }

    /// Returns the time at which a run ends that starts at this moment.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_secs(60 * self.minutes)
    }
}

#[derive(Debug, Default)]
pub(crate) struct FaultCounts {
    /// Number of faults of each kind.
    pub(crate) kinds: BTreeMap<String, u64>,
    /// Highest number of kinds that were active at the same moment.
    pub(crate) concurrent_kinds: usize,
}

impl FaultCounts {
    /// Adds the faults of a round.
    pub(crate) fn add(&mut self, faults: &[data::Fault]) {
        for fault in faults {
            *self.kinds.entry(kind(fault).to_owned()).or_default() += 1;
        }
        let at_once = faults.iter().map(|latest| {
            let is_active = |fault: &&data::Fault| {
                fault.from <= latest.from && fault.until.is_none_or(|until| until > latest.from)
            };
            faults.iter().filter(is_active).map(kind).collect::<BTreeSet<_>>().len()
        });
        self.concurrent_kinds = self.concurrent_kinds.max(at_once.max().unwrap_or(0));
    }
}

impl fmt::Display for FaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "faults {:?}, up to {} kinds at once", self.kinds, self.concurrent_kinds)
    }
}

/// Returns the name of the fault, without its arguments.
fn kind(fault: &data::Fault) -> &str {
    fault.what.split_once('(').map_or(&fault.what, |(kind, _)| kind)
}

#[cfg(test)]
mod tests {
    use harness::history::data::Moment;

    use super::*;

    #[test]
    fn faults_and_concurrent_faults_are_counted() {
        let fault = |what: &str, from, until: Option<u64>| data::Fault {
            what: what.to_owned(),
            from: Moment(from),
            until: until.map(Moment),
        };
        let mut fault_counts = FaultCounts::default();
        fault_counts.add(&[
            fault("Kill(0)", 1, None),
            fault("Flap(1)", 2, Some(3)),
            fault("Kill(2)", 4, None),
            fault("KillAll", 5, None),
            fault("Pause(1)", 6, None),
        ]);
        assert_eq!(fault_counts.concurrent_kinds, 3);
        fault_counts.add(&[fault("Kill(1)", 7, None)]);
        assert_eq!((fault_counts.concurrent_kinds, fault_counts.kinds["Kill"]), (3, 3));
    }
}
