//! `kvjepsen mutants`: injects known bugs into the server, one after the other. A fault run that
//! finds none of them proves nothing.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::common::violation;
use crate::crash_test::Violation;
use crate::print::{progress, verdict};

const EXAMPLES: &str = "\
Examples:
  cargo build -p kvd --features mutants --target-dir target/mutants
  kvjepsen mutants                                   all, which takes half an hour
  kvjepsen mutants --only SkipsSyncs --seeds 10

Needs root and loop devices for those that only show when the power is cut.";

const CRASH: &str = "crash --rounds 15";
const POWER_CUT: &str = "power-cut --rounds 20";
const MIXED: &str = "mixed --minutes 1";
const LEASES: &str = "leases --minutes 1";
const REPLACEMENTS: &str = "leases --minutes 1 --only Replace --only MoveLeader";
const AUTH: &str = "auth --minutes 1";
const APPEND: &str = "append --minutes 1";
const LAG: &str = "lag --minutes 1";
const SPLITS: &str = "mixed --minutes 1 --only CutOff --only DropOutgoing --only KillAll";
const RETURNS: &str = "mixed --minutes 1 --only CutOff --only KillMost";
const HANG_UPS: &str = "mixed --minutes 1 --only ResetConnections --only Flap";

/// Injected bugs, by the names of `store::mutants::Bug`, each with the run that must find it.
const BUGS: [(&str, &str); 29] = [
    ("AcknowledgesBeforeSync", POWER_CUT),
    ("AcknowledgesBeforeWriting", CRASH),
    ("SkipsSyncs", POWER_CUT),
    ("ForgetsTruncations", SPLITS),
    ("LosesNewestEntries", CRASH),
    ("AppliesTwiceAfterRestart", CRASH),
    ("LosesRowAtCheckpoint", CRASH),
    ("CompactsLiveRow", CRASH),
    ("ReadsCompactedRevision", CRASH),
    ("IgnoresReadRevision", CRASH),
    ("GuardsAlwaysHold", CRASH),
    ("LeavesOperationOut", CRASH),
    ("DeletesOneTooFew", CRASH),
    ("VersionsOutliveDeletion", CRASH),
    ("NestedTxnSkipsAuth", AUTH),
    ("SnapshotWithoutLeases", REPLACEMENTS),
    ("SnapshotSkipsEntry", MIXED),
    ("GrantsAllVotes", RETURNS),
    ("CountsAbsentVotes", SPLITS),
    ("LeaderReadsWithoutQuorum", RETURNS),
    ("FollowerReadsWithoutLeader", APPEND),
    ("ResendsProposals", HANG_UPS),
    ("SkipsRevisionCatchingUp", CRASH),
    ("RepeatsRevisionCaughtUp", MIXED),
    ("ProgressAheadOfEvents", CRASH),
    ("SnapshotSkipsEvents", LAG),
    ("NewLeaderEndsLeases", LEASES),
    ("ForgetsRenewals", LEASES),
    ("LocksWithoutWaiting", LEASES),
];

/// Name that no bug has, for a run without one.
const NO_BUG: &str = "no bug";
/// Maximum number of characters of a finding in the output.
const FINDING_CHARS: usize = 160;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Mutants {
    /// Server binary that was built with the feature `mutants`
    #[arg(long, default_value = "target/mutants/debug/kvd", value_name = "FILE")]
    program: PathBuf,
    /// Maximum number of runs for each bug, until it is found
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Inject only this bug; may be repeated
    #[arg(long, value_name = "NAME", value_parser = BUGS.map(|(name, _)| name))]
    only: Vec<String>,
}

/// Result of a run.
enum RunOutcome {
    Passed,
    Found(String),
}

impl Mutants {
    pub(crate) fn run(&self) -> Result<String> {
        ensure!(
            self.program.is_file(),
            "there is no {}: cargo build -p kvd --features mutants --target-dir target/mutants",
            self.program.display()
        );
        let is_wanted =
            |name: &str| self.only.is_empty() || self.only.iter().any(|only| only == name);
        let bugs: Vec<_> = BUGS.into_iter().filter(|(name, _)| is_wanted(name)).collect();
        let (mut not_found, mut tested) = (Vec::new(), BTreeSet::new());
        for (name, fault_run) in &bugs {
            // The same run must pass without a bug first, or its findings would prove nothing.
            if tested.insert(fault_run)
                && let RunOutcome::Found(message) = run_once(&self.program, NO_BUG, fault_run, 1)?
            {
                return Err(violation(format!(
                    "{fault_run} fails without a planted bug: {message}"
                )));
            }
            let begun = Instant::now();
            let found = (1..=self.seeds).find_map(|seed| {
                match run_once(&self.program, name, fault_run, seed) {
                    Ok(RunOutcome::Passed) => None,
                    Ok(RunOutcome::Found(message)) => Some(Ok((seed, message))),
                    Err(error) => Some(Err(error)),
                }
            });
            let took = begun.elapsed().as_secs();
            match found.transpose()? {
                Some((seed, message)) => {
                    verdict(&format!(
                        "{name:30} found by {fault_run} --seed {seed} in {took} s: {message}"
                    ));
                }
                None => {
                    verdict(&format!(
                        "{name:30} NOT FOUND by {fault_run}, {} seeds, {took} s",
                        self.seeds
                    ));
                    not_found.push(format!("{name} is not found by {fault_run}"));
                }
            }
        }
        match not_found.is_empty() {
            true => Ok(format!("{} planted bugs, each found", bugs.len())),
            false => bail!(Violation(not_found)),
        }
    }
}

fn run_once(program: &Path, name: &str, fault_run: &str, seed: u64) -> Result<RunOutcome> {
    progress(&format!("{name}: {fault_run} --seed {seed}"));
    // The files that the run leaves are deleted: the cause of a violation is known.
    let scratch = tempfile::tempdir()?;
    let Output { status, stdout, stderr } = Command::new(env::current_exe()?)
        .args(fault_run.split(' '))
        .args(["--seed", &seed.to_string()])
        .arg("--program")
        .arg(program)
        .env("MUTANT", name)
        .env("TMPDIR", scratch.path())
        .output()
        .context("start a run")?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match status.code() {
        Some(0) => Ok(RunOutcome::Passed),
        Some(1) => Ok(RunOutcome::Found(finding(&text(&stdout)))),
        _ => bail!("{fault_run} could not be run ({status}):\n{}", text(&stderr)),
    }
}

/// Returns the first violation, in one line.
fn finding(verdict: &str) -> String {
    let message = verdict.split_once("): ").map_or(verdict, |(_, message)| message);
    message.trim().lines().next().unwrap_or_default().chars().take(FINDING_CHARS).collect()
}
