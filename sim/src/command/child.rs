//! Runs a seed in a process of its own, with an empty environment. The last line of its output is
//! the verdict.

use std::fmt;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

use super::print;
use crate::plan::Plan;
use crate::run::{self, Trace};

/// Processor time after which a run counts as an endless loop. It is over ten times that of the longest runs.
const CPU_SECONDS_MAX: u64 = if cfg!(debug_assertions) { 300 } else { 30 };

/// All that decides a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    pub seed: u64,
    /// Numbers of the faults that are injected; `None` for all.
    pub only: Option<Vec<usize>>,
    pub bug: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// With the hash of the run.
    Ok(String),
    /// With the first line of the finding.
    Fault(String),
}

impl Verdict {
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Ok(_))
    }

    pub fn line(&self, seed: u64) -> String {
        match self {
            Self::Ok(hash) => format!("seed {seed}: ok {hash}"),
            Self::Fault(fault) => format!("seed {seed}: FAULT {fault}"),
        }
    }

    fn parse(line: &str, seed: u64) -> Option<Self> {
        match line.strip_prefix(&format!("seed {seed}: "))?.split_once(' ')? {
            ("ok", hash) => Some(Self::Ok(hash.to_owned())),
            ("FAULT", fault) => Some(Self::Fault(fault.to_owned())),
            _ => None,
        }
    }
}

impl Case {
    pub fn plan(&self) -> Plan {
        let mut plan = Plan::draw(self.seed);
        self.only.iter().for_each(|numbers| plan.keep_only(numbers));
        plan
    }

    /// Fails if the plan has no fault with one of the numbers.
    pub fn check_numbers(&self) -> Result<()> {
        let count = Plan::draw(self.seed).faults.len();
        match self.only.iter().flatten().find(|number| **number > count) {
            Some(number) => {
                bail!("seed {} has no fault {number}; give --only numbers up to {count}", self.seed)
            }
            None => Ok(()),
        }
    }

    /// Runs the case in this process, and prints the verdict.
    pub fn run_here(&self, trace: Trace) -> Result<bool> {
        let verdict = match run::run(self.plan(), trace)? {
            Ok(hash) => Verdict::Ok(format!("{hash:016x}")),
            Err(fault) => Verdict::Fault(fault.lines().next().unwrap_or_default().to_owned()),
        };
        print(verdict.line(self.seed));
        Ok(verdict.is_ok())
    }

    /// Runs the case in another process, and prints its trace.
    pub fn run(&self, trace: Trace) -> Result<Verdict> {
        let mut command = Command::new(std::env::current_exe()?);
        command.env_clear().envs(self.bug.iter().map(|bug| ("MUTANT", bug)));
        command.args(self.arguments()).arg("--in-process").args(match trace {
            Trace::None => Some("--quiet"),
            Trace::Events => None,
            Trace::Verbose => Some("--verbose"),
        });
        let mut child = command.stdout(Stdio::piped()).spawn().context("cannot start a run")?;
        let limit = Rlimit { current: Some(CPU_SECONDS_MAX), maximum: Some(CPU_SECONDS_MAX) };
        prlimit(Some(Pid::from_child(&child)), Resource::Cpu, limit)
            .context("cannot limit the processor time of a run")?;
        let mut verdict = None;
        for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
            let line = line.context("cannot read the output of a run")?;
            verdict = Verdict::parse(&line, self.seed);
            if verdict.is_none() {
                print(line);
            }
        }
        match (verdict, child.wait()?) {
            (Some(verdict), _) => Ok(verdict),
            (None, status) if status.code() == Some(2) => bail!("seed {} was not run", self.seed),
            (None, status) if status.signal() == Some(Signal::KILL.as_raw()) => Ok(Verdict::Fault(
                format!("a thread loops: the run has used up {CPU_SECONDS_MAX} s or all memory"),
            )),
            (None, status) => Ok(Verdict::Fault(format!("the simulation has crashed ({status})"))),
        }
    }

    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--seed".to_owned(), self.seed.to_string()];
        if let Some(numbers) = &self.only {
            let numbers: Vec<String> = numbers.iter().map(usize::to_string).collect();
            let list = if numbers.is_empty() { "0".to_owned() } else { numbers.join(",") };
            arguments.extend(["--only".to_owned(), list]);
        }
        arguments
    }
}

/// The command that replays the case.
impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = self.arguments().join(" ");
        match &self.bug {
            None => write!(f, "cargo run --release -p kvsim -- {arguments}"),
            Some(bug) => {
                write!(f, "cargo run --release -p kvsim -F mutants -- {arguments} --bug {bug}")
            }
        }
    }
}
