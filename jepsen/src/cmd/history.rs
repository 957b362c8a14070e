//! `kvjepsen history`: checks recorded rounds again, and exports them.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use harness::history::check::{Checker, Summary};
use harness::history::model::synthetic_history;
use harness::history::record;

use crate::crash_test::Violation;
use crate::print::progress;
use kvjepsen::export::{edn, page};

const EXAMPLES: &str = "\
Examples:
  kvjepsen mixed --history rounds                   records every round
  kvjepsen history rounds/*.jsonl                   checks them again
  kvjepsen history rounds/7.jsonl --html 7.html     writes an HTML page
  kvjepsen history rounds/7.jsonl --edn 7           for Knossos, Elle and others
  kvjepsen history --made-up 1000000                measures the checker";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct History {
    #[arg(required_unless_present = "made_up", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Check a generated history of this many calls, and print how long it takes
    #[arg(long, value_name = "CALLS", conflicts_with = "files")]
    made_up: Option<u64>,
    /// Write an HTML page with the timeline: calls, faults and violations
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the history to this folder in Jepsen's format, for other checkers
    #[arg(long, value_name = "DIR")]
    edn: Option<PathBuf>,
}

impl History {
    pub(crate) fn run(&self) -> Result<String> {
        if let Some(calls) = self.made_up {
            let round = synthetic_history(calls, 1);
            let begun = Instant::now();
            let summary = Checker::new().check_round(&round).map_err(Violation)?;
            let (took, revisions) = (begun.elapsed(), summary.revisions);
            return Ok(format!("{calls} calls, {revisions} revisions, checked in {took:.1?}"));
        }
        let is_export = self.html.is_some() || self.edn.is_some();
        ensure!(!is_export || self.files.len() == 1, "--html and --edn take one file at a time");
        let (mut total, mut violations) = (Summary::default(), Vec::new());
        for path in &self.files {
            let (before, round) = record::load(path)?;
            let checked = before.clone().check_round(&round);
            if let Some(dir) = &self.edn {
                let files = edn::save(dir, &before, &round)?;
                progress(&format!("{files} files in {}", dir.display()));
            }
            if let Some(page) = &self.html {
                let problems = checked.as_ref().err().map_or(&[][..], Vec::as_slice);
                page::save(page, &path.display().to_string(), &round, problems)?;
                progress(&format!("{} shows it", page.display()));
            }
            match checked {
                Ok(summary) => total.add(&summary),
                Err(problems) => {
                    let name = |problem| format!("{}: {problem}", path.display());
                    violations.extend(problems.into_iter().map(name));
                }
            }
        }
        if !violations.is_empty() {
            return Err(Violation(violations).into());
        }
        Ok(format!(
            "{} rounds, {} writes acknowledged, {} unanswered ({} of them happened), {} reads, {} \
             revisions",
            self.files.len(),
            total.acknowledged,
            total.unknown,
            total.unknown_found,
            total.reads,
            total.revisions
        ))
    }
}
