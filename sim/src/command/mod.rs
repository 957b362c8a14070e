//! The command line.

mod child;
mod mutants;
mod named;
mod search;
mod shrink;

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{ArgGroup, Parser};

use crate::run::Trace;
use child::{Case, Verdict};
use search::Search;

const EXAMPLES: &str = "\
Examples:
  kvsim --seeds 300                    300 new seeds
  kvsim --seed 81723                   replay one, with its trace
  kvsim --seed 81723 --only 2,5 -v     only two of its faults, with debug logs
  kvsim --named                        the seeds of faults that were found

Exit code 0: no fault was found. 1: a seed has shown a fault. 2: the run could not be made.";

/// The options that run more than one seed.
const SEARCHES: [&str; 4] = ["seeds", "minutes", "named", "mutants"];

/// Run whole clusters of kvd with faults in a deterministic simulation, and check them
#[derive(Debug, Parser)]
#[command(name = "kvsim", version, max_term_width = 100, after_help = EXAMPLES)]
#[command(group(ArgGroup::new("what").required(true)), arg_required_else_help = true)]
struct Cli {
    /// Replay this seed and print its trace; after a fault, find the injected faults that it needs
    #[arg(long, group = "what")]
    seed: Option<u64>,
    /// Run this many seeds
    #[arg(long, group = "what", value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Run seeds for this many minutes
    #[arg(long, group = "what", value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// Run the seeds of sim/seeds.txt
    #[arg(long, group = "what", conflicts_with = "bug")]
    named: bool,
    /// Plant each known bug, and count the seeds until it is found; needs the feature `mutants`
    #[arg(long, group = "what")]
    mutants: bool,
    /// Inject only the faults with these numbers; 0 for none
    #[arg(long, conflicts_with_all = SEARCHES, value_name = "NUMBERS", value_delimiter = ',')]
    only: Option<Vec<usize>>,
    /// Trace the debug logs and each applied entry; the run stays the same
    #[arg(short, long, conflicts_with_all = SEARCHES)]
    verbose: bool,
    /// Print only the last line of a replay
    #[arg(short, long, conflicts_with_all = SEARCHES, conflicts_with = "verbose")]
    quiet: bool,
    /// First seed [default: a random one, or 1 with --mutants]
    #[arg(long, value_name = "SEED", conflicts_with_all = ["seed", "named"])]
    from: Option<u64>,
    /// Plant this bug only; needs the feature `mutants`
    #[arg(long, value_name = "NAME", value_parser = mutants::parse_bug)]
    bug: Option<String>,
    /// Number of seeds that run at once [default: the number of processors]
    #[arg(short, long, value_name = "COUNT")]
    jobs: Option<NonZeroUsize>,
    /// Run the seed in this process, with its environment: for a debugger or a profiler
    #[arg(long, conflicts_with_all = SEARCHES, conflicts_with = "bug")]
    in_process: bool,
}

pub fn main() -> ExitCode {
    match Cli::parse().run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            // If stderr is closed, the exit code reports the error.
            let _ = writeln!(std::io::stderr(), "kvsim: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Prints a line. It is no error if the reader has closed the pipe.
fn print(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

impl Cli {
    /// Returns true if no fault was found.
    fn run(self) -> Result<bool> {
        if let Some(seed) = self.seed {
            let trace = match (self.quiet, self.verbose) {
                (true, _) => Trace::None,
                (_, true) => Trace::Verbose,
                _ => Trace::Events,
            };
            let case = Case { seed, only: self.only, bug: self.bug };
            case.check_numbers()?;
            return if self.in_process { case.run_here(trace) } else { replay(&case, trace) };
        }
        let jobs = self.jobs.map_or_else(std::thread::available_parallelism, Ok)?.get();
        if self.named {
            return named::run(jobs);
        }
        if self.mutants {
            return mutants::run(self.bug, self.from.unwrap_or(1), jobs);
        }
        let time = self.minutes.map(|minutes| Duration::from_mins(minutes.into()));
        let first = self.from.unwrap_or_else(|| rand::random::<u32>().into());
        Search { first, count: self.seeds, time, bug: self.bug, jobs }.run()
    }
}

fn replay(case: &Case, trace: Trace) -> Result<bool> {
    let verdict = case.run(trace)?;
    if let Verdict::Fault(fault) = &verdict
        && case.only.is_none()
        && trace != Trace::None
    {
        print(shrink::shrink(case, fault)?);
    }
    print(verdict.line(case.seed));
    Ok(verdict.is_ok())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        super::Cli::command().debug_assert();
    }
}
