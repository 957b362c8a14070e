//! `kvjepsen shrink`: removes faults from a schedule as long as it still causes a violation.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use kvjepsen::shrink::remove_unneeded;

use crate::fault::{ClusterCapabilities, ScheduledFault, load_steps, save_steps};
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen shrink mixed /tmp/kvjepsen-mixed-42.schedule
  kvjepsen shrink leases 42.schedule --tries 5 -- --members 5 --tls
  kvjepsen mixed --schedule 42.schedule.small";

/// Commands that take a schedule.
const COMMANDS: [&str; 5] = ["append", "auth", "kubernetes", "leases", "mixed"];

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Shrink {
    /// Command that has found a violation
    #[arg(value_name = "COMMAND", value_parser = COMMANDS)]
    command: String,
    /// Schedule that the command has left; the reduced one is written to FILE.small
    #[arg(value_name = "FILE")]
    schedule: PathBuf,
    /// Minutes that a schedule may take to cause a violation; each has several rounds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    tries: u64,
    /// Additional flags for the command
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

impl Shrink {
    pub(crate) fn run(&self) -> Result<String> {
        let steps = load_steps(&self.schedule, ClusterCapabilities::ANY)?;
        let before = steps.len();
        let small = PathBuf::from(format!("{}.small", self.schedule.display()));
        save_steps(&small, &steps)?;
        let reproduces = self.finds_violation(&small)?;
        ensure!(
            reproduces,
            "{} causes no failure: try again with more --tries",
            self.schedule.display()
        );
        let steps = remove_unneeded(steps, |fewer, left_out| {
            save_steps(&small, fewer)?;
            let fails = self.finds_violation(&small)?;
            let verdict = if fails { "not needed" } else { "needed" };
            progress(&format!("{verdict}: {:?}", left_out.fault));
            Ok(fails)
        })?;
        save_steps(&small, &steps)?;
        Ok(format!(
            "{} of {before} faults are enough: {}, in {}",
            steps.len(),
            names(&steps),
            small.display()
        ))
    }

    /// Returns true if a run with this schedule finds a violation.
    fn finds_violation(&self, schedule: &Path) -> Result<bool> {
        // The files that this run leaves are deleted: those of the original run are enough.
        let scratch = tempfile::tempdir()?;
        let Output { status, stderr, .. } = Command::new(env::current_exe()?)
            .env("TMPDIR", scratch.path())
            .args([&self.command, "--minutes", &self.tries.to_string(), "--schedule"])
            .arg(schedule)
            .args(&self.flags)
            .output()
            .context("start a run")?;
        match status.code() {
            Some(0) => Ok(false),
            Some(1) => Ok(true),
            _ => {
                bail!("the run could not be made ({status}):\n{}", String::from_utf8_lossy(&stderr))
            }
        }
    }
}

fn names(steps: &[ScheduledFault]) -> String {
    let names: Vec<String> = steps.iter().map(|step| format!("{:?}", step.fault)).collect();
    if names.is_empty() { "none at all".to_owned() } else { names.join(", ") }
}
