//! `kvjepsen mixed`: members of a cluster are killed, paused, cut off, damaged and replaced,
//! several at a time, while clients read and write.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use harness::history::check::Summary;
use harness::history::cluster_test::ClusterTest;
use harness::history::write_generator::ClientOptions;
use harness::{Cluster, Members, Target};
use kvjepsen::recall::{self, Recall, Recalled};
use rand::Rng;
use rand::rngs::StdRng;

use crate::common::{round_rng, runtime};
use crate::crash_test::Violation;
use crate::fault::ScheduledFault;
use crate::fault_run::{
    FaultCounts, FaultRun, artifact_path, describe_round, save_failed_schedule,
};
use crate::nemesis::Nemesis;
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen mixed                                  a minute, a new seed
  kvjepsen mixed --minutes 30 --seed 42
  kvjepsen mixed --members 5 --recall
  kvjepsen mixed --only CorruptBytes --only Kill
  kvjepsen mixed --history rounds && kvjepsen history rounds/1.jsonl --html round.html
  kvjepsen mixed --target etcd                    test etcd instead, to check the checker";

/// Number of writes that must succeed after all faults were healed.
const WRITES_AFTER_HEAL: usize = 30;
/// Required average; a run with fewer proves too little, and fails.
const WRITES_PER_ROUND_MIN: u64 = 100;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Mixed {
    #[command(flatten)]
    fault_run: FaultRun,
    /// Write every round to this folder, for `kvjepsen history`; by default, only a failed round is
    /// kept
    #[arg(long, value_name = "DIR")]
    history: Option<PathBuf>,
    /// Percentage of the writes that delete keys; other checkers work best with 0
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=100))]
    deletions: u32,
    /// Pause of each client between two calls in ms, for several runs on one machine
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pause: u64,
    /// Also check the members' history, and restores from continuous backups
    #[arg(long, conflicts_with_all = ["target", "other_program", "join"])]
    recall: bool,
}

#[derive(Default)]
struct Total {
    rounds: u64,
    summary: Summary,
    /// Schedule of the current round.
    steps: Vec<ScheduledFault>,
    fault_counts: FaultCounts,
    damages: u64,
    /// Longest time until a write succeeded after all faults were healed.
    longest_recovery: Duration,
    /// Revisions and reads that were compared with a history, and reads that were compared with a restore.
    recalled: [usize; 3],
}

impl Mixed {
    pub(crate) fn run(&self) -> Result<String> {
        let seed = self.fault_run.seed("mixed")?;
        let runtime = runtime()?;
        runtime.block_on(self.rounds(seed))
    }

    async fn rounds(&self, seed: u64) -> Result<String> {
        if let Some(dir) = &self.history {
            fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        }
        let backups = tempfile::tempdir()?;
        let backup_to = format!("--backup-to={}", backups.path().display());
        let flags = [&*backup_to, "--backup-every=30s", "--backup-log-every=1s"];
        let flags = if self.recall { &flags[..] } else { &[] };
        let ((cluster, mut nemesis), mut total) =
            (self.fault_run.start_cluster(flags).await?, Total::default());
        let mut test = ClusterTest::new(cluster, seed);
        let end = self.fault_run.deadline();
        while Instant::now() < end {
            total.rounds += 1;
            let rng = round_rng(seed, total.rounds);
            let recall = self.recall.then(|| Recall::start(test.cluster.endpoints()));
            let mut checked = self.round(&mut test, &mut nemesis, rng, &mut total).await;
            if let Some(recall) = recall.filter(|_| checked.is_ok()) {
                checked = check_recall(recall, &test.cluster, backups.path(), &mut total).await;
            }
            test.abandon().await;
            if let Some(dir) = &self.history {
                test.record(&dir.join(format!("{}.jsonl", total.rounds)))?;
            }
            if let Err(error) = checked {
                self.keep_history(&test, &total.steps, seed);
                progress(&test.cluster.describe().await);
                progress(&test.cluster.log_tails());
                progress(&nemesis.keep_files(&mut test.cluster));
                return Err(error.context(describe_round(total.rounds, seed)));
            }
        }
        self.summarize(&test, total, seed)
    }

    fn summarize(&self, test: &ClusterTest, total: Total, seed: u64) -> Result<String> {
        let [revisions, reads, restores] = total.recalled;
        let recalled =
            format!("; recalled {revisions} revisions, {reads} reads and {restores} restores");
        ensure!(!self.recall || !total.recalled.contains(&0), "too little for a result{recalled}");
        let recalled = if self.recall { recalled } else { String::new() };
        let received = |member| test.cluster.snapshots_received(member);
        let snapshots: usize = test.cluster.member_indices().map(received).sum();
        let renewals = match test.cluster.renewals() {
            0 if self.fault_run.join => bail!("no member has renewed a certificate; run longer"),
            0 => String::new(),
            count => format!(", {count} certificates signed by members"),
        };
        let Total { rounds, summary: s, fault_counts, damages, longest_recovery, .. } = total;
        ensure!(
            s.acknowledged >= rounds * WRITES_PER_ROUND_MIN,
            "only {} writes were acknowledged in {rounds} rounds: too few for a result",
            s.acknowledged
        );
        self.fault_run.expect_faults(rounds, &fault_counts)?;
        Ok(format!(
            "{rounds} rounds, {} writes acknowledged, {} unanswered ({} of them happened), {} \
             revisions; {:?}; {fault_counts}, files damaged {damages}, {snapshots} snapshots sent{renewals}{recalled}; \
             first write at most {longest_recovery:.1?} after all faults ended; seed {seed}",
            s.acknowledged, s.unknown, s.unknown_found, s.revisions, test.tally
        ))
    }

    /// Keeps the history and the schedule of a failed round.
    fn keep_history(&self, test: &ClusterTest, steps: &[ScheduledFault], seed: u64) {
        let history = artifact_path("mixed", seed, "jsonl");
        if self.history.is_none() && test.record(&history).is_ok() {
            progress(&format!("kvjepsen history {} --html FILE shows it", history.display()));
        }
        save_failed_schedule("mixed", seed, steps);
    }

    async fn round(
        &self,
        test: &mut ClusterTest,
        nemesis: &mut Nemesis,
        mut rng: StdRng,
        total: &mut Total,
    ) -> Result<()> {
        let rng = &mut rng;
        let deletions = self.deletions;
        let bound_readers = (rng.random_range(test.cluster.member_indices()), 2);
        let pause = Duration::from_millis(self.pause);
        test.start_clients(ClientOptions {
            keys: 200,
            readers: 4,
            bound_readers,
            deletions,
            pause,
            ..ClientOptions::default()
        });
        total.steps = self.fault_run.round_schedule(&test.cluster, nemesis, rng)?;
        let faults = nemesis.run_schedule(&mut test.cluster, &total.steps, rng).await?;
        total.fault_counts.add(&faults);
        let mut descriptions: Vec<String> = faults.iter().map(|fault| fault.what.clone()).collect();
        test.add_faults(faults);
        progress("  mend");
        let damaged = nemesis.heal(&mut test.cluster, rng).await?;
        test.end_faults();
        total.damages += damaged.len() as u64;
        descriptions.extend(damaged);
        let healed_at = Instant::now();
        let writes = test.client_pool().wait_writes(WRITES_AFTER_HEAL, healed_at);
        let first = writes.await.context("after all faults ended").map_err(Violation::of)?;
        total.longest_recovery = total.longest_recovery.max(first);
        let check_started = Instant::now();
        let summary = test.check().await?;
        for member in test.cluster.member_indices() {
            nemesis.expect_alive(&mut test.cluster, member)?;
        }
        total.summary.add(&summary);
        progress(&format!(
            "round {}: {}\n  writes {first:.1?} later, checked in {:.1?}; {} acknowledged, {} open, \
             {} reads, {} revisions: ok",
            total.rounds,
            descriptions.join(", "),
            check_started.elapsed(),
            summary.acknowledged,
            summary.unknown,
            summary.reads,
            summary.revisions,
        ));
        Ok(())
    }
}

async fn check_recall(
    recall: Recall,
    cluster: &Cluster,
    backups: &Path,
    total: &mut Total,
) -> Result<()> {
    let Recalled { revisions, compared_reads, reads } = recall.check(cluster).await?;
    let mut restores = 0;
    // The newest reads are the most likely to be after the oldest backup.
    for (revision, read) in reads.iter().rev().step_by(2).take(2) {
        let scratch = tempfile::tempdir()?;
        let file = scratch.path().join("restored.db");
        let mut restore = Command::new(Target::Kvd.binary()?);
        restore
            .arg("restore")
            .arg(backups)
            .arg(format!("--revision={revision}"))
            .arg("--output")
            .arg(&file);
        let output = restore.output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            recall::check_restored(&file, read)
                .with_context(|| format!("revision {revision}"))
                .map_err(Violation::of)?;
            restores += 1;
        } else {
            ensure!(recall::is_out_of_reach(&error), Violation(vec![error.into_owned()]));
        }
    }
    let counts = total.recalled.iter_mut().zip([revisions, compared_reads, restores]);
    counts.for_each(|(sum, count)| *sum += count);
    Ok(())
}
