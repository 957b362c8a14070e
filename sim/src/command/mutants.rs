//! `--mutants`: plants known bugs, one after the other. A simulation that finds none of them proves
//! nothing.

use std::ops::ControlFlow;

use anyhow::{Result, ensure};
use store::mutants::Bug;

use super::child::{Case, Verdict};
use super::print;
use super::search::{Search, progress_bar, run_all};
use crate::run::Trace;

/// Number of seeds in which a bug must be found.
const SEEDS_MAX: u64 = 2000;
/// Maximum number of characters of a finding in the table.
const FINDING_CHARS: usize = 80;

fn names() -> Vec<String> {
    Bug::ALL.iter().map(|bug| format!("{bug:?}")).collect()
}

fn expect_feature() -> Result<()> {
    ensure!(
        cfg!(feature = "mutants"),
        "this build has no planted bugs; run it with: cargo run --release -p kvsim -F mutants"
    );
    Ok(())
}

pub fn parse_bug(name: &str) -> Result<String> {
    expect_feature()?;
    ensure!(names().iter().any(|it| it == name), "the bugs are {}", names().join(", "));
    Ok(name.to_owned())
}

/// Prints a table of the bugs. Returns true if each was found.
pub fn run(only: Option<String>, first: u64, jobs: usize) -> Result<bool> {
    expect_feature()?;
    let (bugs, mut found) = (only.map_or_else(names, |name| vec![name]), 0);
    print(format_args!("{:30} {:>5}  finding", "bug", "seeds"));
    for bug in &bugs {
        let search =
            Search { first, count: Some(SEEDS_MAX), time: None, bug: Some(bug.clone()), jobs };
        let Some((seed, finding)) = first_finding(&search)? else {
            print(format_args!("{bug:30} {SEEDS_MAX:5}  NOT FOUND"));
            continue;
        };
        let without = Case { seed, only: None, bug: None }.run(Trace::None)?;
        ensure!(without.is_ok(), "without a planted bug, {}", without.line(seed));
        let finding: String = finding.chars().take(FINDING_CHARS).collect();
        print(format_args!("{bug:30} {:5}  {finding}", seed.wrapping_sub(first) + 1));
        found += 1;
    }
    print(format_args!("{found} of {} bugs were found", bugs.len()));
    Ok(found == bugs.len())
}

/// Returns the lowest seed with a fault, and its finding.
fn first_finding(search: &Search) -> Result<Option<(u64, String)>> {
    let name = search.bug.as_deref().unwrap_or_default();
    let (bar, mut findings) =
        (progress_bar(search.count).with_message(format!("{name}: ")), vec![]);
    run_all(search.cases(), search.jobs, |case, verdict| {
        bar.inc(1);
        let Verdict::Fault(finding) = verdict else { return ControlFlow::Continue(()) };
        findings.push((case.seed, finding));
        ControlFlow::Break(())
    })?;
    bar.finish_and_clear();
    Ok(findings.into_iter().min())
}
