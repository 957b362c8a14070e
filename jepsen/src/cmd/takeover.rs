//! `kvjepsen takeover`: runs seeds of [`crate::takeover`] in parallel, and reports their results.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use harness::Target;
use harness::history::cluster_test::Violation;

use crate::common::{runtime, violation};
use crate::print::{progress, verdict};
use crate::scratch;
use crate::takeover::{self, Plan, Release, Report};

const EXAMPLES: &str = "\
Examples:
  kvjepsen takeover                                 a new seed with each version of etcd
  kvjepsen takeover --seed 1 --seeds 50 --jobs 6    seeds 1 to 50 with each version
  kvjepsen takeover --etcd 3.4 --seed 7 --plan      print what this seed does";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Takeover {
    /// Versions of etcd to switch from
    #[arg(long, value_name = "VERSION", value_delimiter = ',')]
    #[arg(default_value = "3.4,3.5.16,3.6,3.7")]
    etcd: Vec<Release>,
    /// First seed [default: random]
    #[arg(long)]
    seed: Option<u32>,
    /// Number of consecutive seeds for each version, up to 200
    // The harness never reuses a port, so a longer run would exhaust them.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=200))]
    seeds: u32,
    /// Number of clusters that run at the same time
    #[arg(long, default_value = "4")]
    jobs: NonZeroUsize,
    /// kvd to use instead of the one built beside this program; kvutl must be in the same folder
    #[arg(long)]
    program: Option<PathBuf>,
    /// Print the plan of each seed without running it
    #[arg(long)]
    plan: bool,
}

/// Results of the seeds so far.
#[derive(Default)]
struct Tally {
    passed: Vec<Report>,
    /// Titles of the seeds in which kvd failed.
    failed: Vec<String>,
    /// Titles of the seeds that ended before kvd was involved.
    aborted: Vec<String>,
}

impl Takeover {
    pub(crate) fn run(&self) -> Result<String> {
        let first = self.seed.unwrap_or_else(rand::random);
        progress(&format!("takeover: seed {first}"));
        let seeds = (0..self.seeds).map(|offset| first.wrapping_add(offset));
        let plans = seeds.flat_map(|seed| self.etcd.iter().map(move |it| Plan::draw(*it, seed)));
        if self.plan {
            plans.for_each(|plan| verdict(&format!("{}\n{plan}", plan.title())));
            return Ok("nothing was run".to_owned());
        }

        let kvd = self.program.clone().map_or_else(|| Target::Kvd.binary(), Ok)?;
        ensure!(kvd.is_file(), "{} is not a program", kvd.display());
        scratch::open();

        let runtime = runtime()?;
        let plans = Mutex::new(plans);
        let next_plan = || plans.lock().expect("a panic ends the process").next();
        let tally = Mutex::new(Tally::default());
        // Each job has a thread, because it blocks while it waits for processes.
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.get() {
                scope.spawn(|| {
                    while let Some(plan) = next_plan() {
                        runtime.block_on(run_seed(&plan, &kvd, &tally));
                    }
                });
            }
        });
        tally.into_inner().expect("a panic ends the process").summarize()
    }
}

async fn run_seed(plan: &Plan, kvd: &Path, tally: &Mutex<Tally>) {
    let started = Instant::now();
    let result = takeover::run(plan, kvd).await;

    let title = plan.title();
    let mut tally = tally.lock().expect("a panic ends the process");
    match result {
        Ok(report) => {
            progress(&format!("{title}: passed in {} s", started.elapsed().as_secs()));
            tally.passed.push(report);
        }
        Err(error) => {
            let (outcome, titles) = match error.downcast_ref::<Violation>() {
                Some(_) => ("FAILED", &mut tally.failed),
                None => ("ABORTED before the switch", &mut tally.aborted),
            };
            progress(&format!(
                "{title}: {outcome}; {error:#}\n{plan}\n  \
                 to repeat: kvjepsen takeover --etcd {} --seed {} --program {}",
                plan.release,
                plan.seed,
                kvd.display()
            ));
            titles.push(title);
        }
    }
}

impl Tally {
    fn summarize(&self) -> Result<String> {
        let passed = self.passed.len();
        let total = passed + self.failed.len() + self.aborted.len();
        let writes: usize = self.passed.iter().map(|it| it.acknowledged_writes).sum();
        let snapshots: usize = self.passed.iter().map(|it| it.snapshots_sent).sum();
        let mut lines = vec![format!(
            "{passed} of {total} seeds passed, with {snapshots} Raft snapshots sent by etcd and \
             {writes} live writes acknowledged"
        )];
        lines.extend(self.failed.iter().map(|title| format!("failed: {title}")));
        lines.extend(self.aborted.iter().map(|title| format!("aborted: {title}")));

        let summary = lines.join("\n  ");
        ensure!(self.failed.is_empty(), violation(summary));
        ensure!(self.aborted.is_empty(), summary);
        Ok(summary)
    }
}
