//! `kvjepsen append`, `auth`, `kubernetes` and `leases`: run a workload under the faults of `mixed`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::workload::ClientPool;
use harness::{Cluster, Members};
use kvjepsen::workload::Workload;
use rand::Rng;

use crate::common::{round_rng, runtime};
use crate::crash_test::Violation;
use crate::fault_run::{
    FaultCounts, FaultRun, artifact_path, describe_round, save_failed_schedule,
};
use crate::nemesis::Nemesis;
use crate::print::progress;

// Not a doc comment: clap would use it as the help text of the command.
#[derive(Args, Debug)]
pub(crate) struct WorkloadRun {
    #[command(flatten)]
    fault_run: FaultRun,
    /// Write the clients' history to this file, as JSON; `append` writes its last round in Jepsen's
    /// format, for Elle
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

/// Returns the examples in the help text of a command.
pub(crate) fn examples(command: &str) -> String {
    format!(
        "Examples:\n  \
         kvjepsen {command} --minutes 10 --seed 42\n  \
         kvjepsen {command} --target etcd   the same with etcd"
    )
}

impl WorkloadRun {
    pub(crate) fn run<W: Workload>(&self) -> Result<String> {
        let seed = self.fault_run.seed(W::COMMAND)?;
        runtime()?.block_on(async {
            let (mut cluster, nemesis) = self.fault_run.start_cluster(W::FLAGS).await?;
            W::set_up(&mut cluster).await?;
            self.rounds::<W>(cluster, nemesis, seed).await
        })
    }

    /// Runs rounds of clients and faults until the time is up or a check fails. The history is
    /// written to `record`; without a path, only that of a failed run is written, to a temporary
    /// file.
    async fn rounds<W: Workload>(
        &self,
        mut cluster: Cluster,
        mut nemesis: Nemesis,
        seed: u64,
    ) -> Result<String> {
        let history = Arc::<Mutex<W::History>>::default();
        let (mut rounds, mut fault_counts) = (0, FaultCounts::default());
        let end = self.fault_run.deadline();
        while Instant::now() < end {
            rounds += 1;
            let mut rng = round_rng(seed, rounds);
            let mut clients = ClientPool::new(cluster.endpoints(), history.clone());
            W::fill_log(&mut clients);
            let workload = W::start(&mut clients, rng.random());
            let steps = self.fault_run.round_schedule(&cluster, &nemesis, &mut rng)?;
            let checked = async {
                fault_counts.add(&nemesis.run_schedule(&mut cluster, &steps, &mut rng).await?);
                nemesis.heal(&mut cluster, &mut rng).await?;
                clients.stop().await;
                // All faults are healed, so the cluster must answer.
                let problems = workload.check(&cluster, clients.context()).await;
                let problems = problems.map_err(Violation::of)?;
                ensure!(problems.is_empty(), Violation(problems));
                cluster.wait_converged().await.map_err(Violation::of)?;
                Ok(())
            };
            if let Err(error) = checked.await {
                save_failed_schedule(W::COMMAND, seed, &steps);
                let path = artifact_path(W::COMMAND, seed, "record");
                if let Err(error) =
                    save_history::<W>(&history, self.record.as_ref().unwrap_or(&path))
                {
                    progress(&format!("{error:#}"));
                }
                progress(&cluster.log_tails());
                progress(&nemesis.keep_files(&mut cluster));
                return Err(error.context(describe_round(rounds, seed)));
            }
            progress(&format!("round {rounds}: ok"));
        }
        self.fault_run.expect_faults(rounds, &fault_counts)?;
        if let Some(path) = &self.record {
            save_history::<W>(&history, path)?;
        }
        let history = history.lock().unwrap_or_else(PoisonError::into_inner);
        let summary = W::summarize(&history, rounds)?;
        Ok(format!("{rounds} rounds, {summary}; {fault_counts}; seed {seed}"))
    }
}

fn save_history<W: Workload>(history: &Mutex<W::History>, path: &Path) -> Result<()> {
    let history = history.lock().unwrap_or_else(PoisonError::into_inner);
    fs::write(path, W::serialize(&history)?)
        .with_context(|| format!("write {}", path.display()))?;
    progress(&format!("what clients did and saw is in {}", path.display()));
    Ok(())
}
