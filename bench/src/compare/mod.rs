//! Comparison of kvd with etcd: the same workloads in turn, on new directories of the same file
//! system.
//!
//! Within a row the servers run in the order A B B A, so that a machine that slowly becomes faster
//! or slower favours neither of them. Every figure is the mean of a server's runs, and the table
//! has the spread between them: a ratio that differs from 1 by less than the spread means nothing.
//! Rows that take long and vary little run each server once.
//!
//! The load generator runs on the same cores as the server, unlike the clients of a small machine.
//! It uses little CPU time (see `h2`), but it limits the throughput ratios. CPU time per operation
//! is not affected.
//!
//! # Caveats
//! - The device's counters include every process. No other program should run.
//! - Two short runs are few. If a result is close to its limit, run the row again with `--only`.

mod report;

pub(crate) use report::Report;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use harness::Target;

use crate::measure::{Machine, OtherProcesses};
use crate::rows::metrics::{METRICS, Metric};
use crate::rows::{self, Figures, Row, RunSize};
use crate::servers::{ServerOptions, ServerProgram};
use crate::{cli, control_plane, print, wear};
use report::{Server, Verdict};

/// Result of one run of a server in a row.
struct RunResult {
    row: Row,
    target: Target,
    figures: Figures,
}

pub(crate) fn run(options: &cli::Compare) -> Result<Report> {
    let rows = selected_rows(options)?;
    let mut kubernetes = None;
    if rows.contains(&Row::Wear) {
        let programs =
            options.kubernetes.as_ref().context("the row wear needs --kubernetes DIR")?;
        kubernetes = Some(control_plane::version(programs)?);
        wear::check_support()?;
    }
    let dir = options.dir.canonicalize().with_context(|| options.dir.display().to_string())?;
    let kvd = ServerProgram::new(Target::Kvd, &options.kvd, &dir)?;
    let etcd = ServerProgram::new(Target::Etcd, &options.etcd, &dir)?;
    let server = |program: &ServerProgram<'_>| -> Result<Server> {
        let path = program.program.display().to_string();
        Ok(Server { path, version: program.version()? })
    };
    let mut report = Report {
        command: std::env::args().collect::<Vec<_>>().join(" "),
        machine: Machine::describe(&dir)?,
        etcd: server(&etcd)?,
        kvd: server(&kvd)?,
        order: if options.quick { "A B".into() } else { "A B B A".into() },
        quick: options.quick,
        members: options.members,
        tls: options.tls,
        kubernetes,
        other_cores: 0.0,
        verdicts: Vec::new(),
        failures: Vec::new(),
    };
    let other_processes = OtherProcesses::start()?;
    let mut results = Vec::new();
    for &row in &rows {
        for (target, figures) in run_row(row, &etcd, &kvd, options) {
            let name = format!("{} {}", row.name(), target.name());
            match figures {
                Ok(figures) => results.push(RunResult { row, target, figures }),
                Err(error) => {
                    print::progress(&format!("{name}: {error:#}"));
                    report.failures.push(format!("{name}: {error:#}"));
                }
            }
        }
    }
    report.other_cores = other_processes.cores()?;
    report.verdicts = verdicts(&rows, &results, options.quick);
    Ok(report)
}

fn selected_rows(options: &cli::Compare) -> Result<Vec<Row>> {
    let is_cluster = options.members > 1;
    let mut rows = options.only.clone();
    if rows.is_empty() {
        let all = Row::value_variants().iter().copied();
        rows = all.filter(|row| row.needs_cluster() == is_cluster).collect();
        rows.retain(|row| *row != Row::Wear || options.kubernetes.is_some());
    }
    if let Some(row) = rows.iter().find(|row| row.needs_cluster() != is_cluster) {
        bail!("{} and --members {} do not go together", row.name(), options.members);
    }
    Ok(rows)
}

fn run_row(
    row: Row,
    etcd: &ServerProgram<'_>,
    kvd: &ServerProgram<'_>,
    options: &cli::Compare,
) -> Vec<(Target, Result<Figures>)> {
    let cli::Compare { members, tls, quick, .. } = *options;
    let run = |program: &ServerProgram<'_>| {
        print::progress(&format!("{} {}", row.name(), program.target.name()));
        let figures = match (row, &options.kubernetes) {
            (Row::Wear, Some(kubernetes)) => wear::run(program, kubernetes, tls, quick),
            _ => rows::run(row, program, ServerOptions::new(members, tls), &RunSize::new(quick)),
        };
        (program.target, figures)
    };
    if row == Row::Wear {
        // Each server has its own device and little work, so that both run at the same time.
        return std::thread::scope(|scope| {
            let etcd_run = scope.spawn(|| run(etcd));
            vec![run(kvd), etcd_run.join().expect("a panic ends the process")]
        });
    }
    order(row, quick).map(|is_etcd| run(if is_etcd { etcd } else { kvd })).collect()
}

/// Order of the servers in a row. True means etcd, false kvd.
fn order(row: Row, quick: bool) -> impl Iterator<Item = bool> {
    let once = quick || row.is_large() || row == Row::Idle;
    [true, false, false, true].into_iter().take(if once { 2 } else { 4 })
}

fn verdicts(rows: &[Row], results: &[RunResult], quick: bool) -> Vec<Verdict> {
    let metrics = METRICS.iter().filter(|metric| rows.contains(&metric.row));
    let judge = |metric: &Metric| {
        let figures = |target| {
            let results =
                results.iter().filter(|result| result.row == metric.row && result.target == target);
            let all = results.flat_map(|result| &result.figures);
            all.filter(|(id, _)| *id == metric.id).map(|(_, figure)| *figure).collect()
        };
        let smaller = quick && metric.row.is_large() && metric.row != Row::Bulk;
        let metric = if smaller { metric.without_limits() } else { *metric };
        Verdict::new(metric, figures(Target::Etcd), figures(Target::Kvd))
    };
    metrics.map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_grouped_by_row_target_and_metric() {
        let result =
            |row, target, figure| RunResult { row, target, figures: vec![("rss", figure)] };
        let results = [
            result(Row::Idle, Target::Etcd, 28.0),
            result(Row::Idle, Target::Kvd, 7.0),
            result(Row::Keys, Target::Kvd, 200.0),
        ];
        let verdicts = verdicts(&[Row::Idle], &results, true);
        assert_eq!(verdicts.len(), 1);
        assert_eq!(verdicts[0].ratio, Some(0.25));
        assert_eq!(verdicts[0].floor_met, Some(true));
    }

    #[test]
    fn the_order_of_the_targets_is_balanced() {
        let positions =
            |etcd| order(Row::Range, false).enumerate().filter(move |run| run.1 == etcd);
        let sum = |etcd| positions(etcd).map(|(position, _)| position).sum::<usize>();
        assert_eq!(sum(true), sum(false));
        assert_eq!(order(Row::Range, true).count(), 2);
    }
}
