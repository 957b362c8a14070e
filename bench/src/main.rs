//! kvbench: load generator for servers of etcd's v3 API, and comparison of kvd with etcd.
//!
//! `kvbench run` runs one workload against a running server. `kvbench compare` starts kvd and etcd
//! in turn, runs the same workloads against both, and prints one table of ratios. `kvbench profile`
//! divides kvd's CPU time in one of these workloads by step. `kvbench growth` measures with more
//! and more keys, watchers and members. `kvbench kubernetes` times a real control plane on each store.

mod h2;
mod load;
mod stats;
mod workload;

mod measure;
mod scenario;

mod admin;
mod child;
mod console;
mod control_plane;
mod endpoint;
mod servers;
mod snapshot;

mod rows;
mod wear;

mod compare;
mod growth;
mod history;
mod kubernetes;
mod profile;

mod cli;
mod print;
mod table;
mod undelete;
mod undo;

use std::fs;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use base::panics;
use clap::Parser;

use cli::{Cli, Command};
use measure::{Probe, Process};

fn main() -> ExitCode {
    panics::abort_on_panic();
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print::progress(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<()> {
    match &cli.command {
        Command::Run(options) => single(options),
        Command::Compare(options) => compare(options),
        Command::Kubernetes(options) => kubernetes::run(options),
        Command::History(options) => history::run(options),
        Command::Undo(options) => undo::run(options),
        Command::Undelete(options) => undelete::run(options),
        Command::Console(options) => console::run(options),
        Command::Profile(options) => profile::run(options),
        Command::Growth(options) => growth::run(options),
    }
}

fn single(options: &cli::Run) -> Result<()> {
    let scenario = options.scenario();
    let probe = options
        .pid
        .map(|pid| Probe::new(vec![Process::new(pid)], options.data_dir.as_deref()))
        .transpose()?;
    let mut load = scenario.prepare(&options.server()?)?;
    load.run(options.warm_up)?;
    let measured = load.measure(options.duration, probe.as_ref())?;
    let text = match options.json {
        true => serde_json::to_string_pretty(&measured)? + "\n",
        false => print::measured(&measured),
    };
    print::result(&text)?;
    ensure!(
        measured.failed == 0,
        "{} calls failed: {}",
        measured.failed,
        admin::failure_reason(&url(&options.endpoint)),
    );
    Ok(())
}

fn compare(options: &cli::Compare) -> Result<()> {
    let report = compare::run(options)?;
    let markdown = report.markdown();
    print::result(&markdown)?;
    for (path, text) in [(&options.json, report.json()), (&options.markdown, markdown)] {
        if let Some(path) = path {
            fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
        }
    }
    anyhow::ensure!(
        report.failures.is_empty(),
        "not all runs have finished; the report has the reasons"
    );
    Ok(())
}

/// Converts an endpoint to a URL, which the general client requires.
fn url(endpoint: &str) -> String {
    match endpoint.contains("://") {
        true => endpoint.to_owned(),
        false => format!("http://{endpoint}"),
    }
}
