//! `--named`: runs the seeds that have shown faults.

use std::ops::ControlFlow;

use anyhow::{Context, Result, ensure};

use super::child::Case;
use super::{print, search};

const SEEDS: &str = include_str!("../../seeds.txt");

/// Returns the seeds with their names.
fn seeds() -> Result<Vec<(u64, &'static str)>> {
    let parse = |line: &'static str| {
        let (seed, name) = line.split_once(' ')?;
        Some((seed.parse().ok()?, name.trim()))
    };
    let lines = SEEDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let error_text =
        |line| format!("sim/seeds.txt: write a seed and its name in place of {line:?}");
    lines.map(|line| parse(line).with_context(|| error_text(line))).collect()
}

/// Returns true if no seed shows a fault.
pub fn run(jobs: usize) -> Result<bool> {
    let (seeds, mut are_ok) = (seeds()?, true);
    ensure!(!seeds.is_empty(), "sim/seeds.txt has no seed");
    let cases = seeds.iter().map(|(seed, _)| Case { seed: *seed, only: None, bug: None });
    search::run_all(cases, jobs, |case, verdict| {
        let names = seeds.iter().filter(|(seed, _)| *seed == case.seed);
        names.for_each(|(seed, name)| print(format_args!("{} ({name})", verdict.line(*seed))));
        are_ok &= verdict.is_ok();
        ControlFlow::Continue(())
    })?;
    Ok(are_ok)
}
