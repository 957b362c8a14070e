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
use crate::{cli, print, wear};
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
        kubernetes = Some(wear::kubernetes_version(programs)?);
        wear::check_support()?;
    }
    let dir = options.dir.canonicalize().with_context(|| options.dir.display().to_string())?;
    let kvd = ServerProgram::new(Target::Kvd, &options.kvd, &dir)?;
    let etcd = ServerProgram::new(Target::Etcd, &options.etcd, &dir)?;
    let server = |contender: &ServerProgram<'_>| -> Result<Server> {
        let path = contender.program.display().to_string();
        Ok(Server { path, version: contender.version()? })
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
    let others = OtherProcesses::watch()?;
    let mut turns = Vec::new();
    for &row in &rows {
        for (target, figures) in run_row(row, &etcd, &kvd, options) {
            let name = format!("{} {}", row.name(), target.name());
            match figures {
                Ok(figures) => turns.push(RunResult { row, target, figures }),
                Err(error) => {
                    print::progress(&format!("{name}: {error:#}"));
                    report.failures.push(format!("{name}: {error:#}"));
                }
            }
        }
    }
    report.other_cores = others.cores()?;
    report.verdicts = verdicts(&rows, &turns, options.quick);
    Ok(report)
}

fn selected_rows(options: &cli::Compare) -> Result<Vec<Row>> {
    let of_cluster = options.members > 1;
    let mut rows = options.only.clone();
    if rows.is_empty() {
        let all = Row::value_variants().iter().copied();
        rows = all.filter(|row| row.is_of_cluster() == of_cluster).collect();
        rows.retain(|row| *row != Row::Wear || options.kubernetes.is_some());
    }
    if let Some(row) = rows.iter().find(|row| row.is_of_cluster() != of_cluster) {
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
            let of_etcd = scope.spawn(|| run(etcd));
            vec![run(kvd), of_etcd.join().expect("a panic ends the process")]
        });
    }
    order(row, quick).map(|is_etcd| run(if is_etcd { etcd } else { kvd })).collect()
}

/// Order of the servers in a row. True means etcd, false kvd.
fn order(row: Row, quick: bool) -> impl Iterator<Item = bool> {
    let once = quick || row.is_large() || row == Row::Idle;
    [true, false, false, true].into_iter().take(if once { 2 } else { 4 })
}

fn verdicts(rows: &[Row], turns: &[RunResult], quick: bool) -> Vec<Verdict> {
    let of_rows = METRICS.iter().filter(|metric| rows.contains(&metric.row));
    let judge = |metric: &Metric| {
        let figures = |target| {
            let turns = turns.iter().filter(|turn| turn.row == metric.row && turn.target == target);
            let all = turns.flat_map(|turn| &turn.figures);
            all.filter(|(id, _)| *id == metric.id).map(|(_, figure)| *figure).collect()
        };
        let smaller = quick && metric.row.is_large() && metric.row != Row::Bulk;
        let metric = if smaller { metric.without_limits() } else { *metric };
        Verdict::new(metric, figures(Target::Etcd), figures(Target::Kvd))
    };
    of_rows.map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_grouped_by_row_target_and_metric() {
        let turn = |row, target, figure| RunResult { row, target, figures: vec![("rss", figure)] };
        let turns = [
            turn(Row::Idle, Target::Etcd, 28.0),
            turn(Row::Idle, Target::Kvd, 7.0),
            turn(Row::Keys, Target::Kvd, 200.0),
        ];
        let verdicts = verdicts(&[Row::Idle], &turns, true);
        assert_eq!(verdicts.len(), 1);
        assert_eq!(verdicts[0].ratio, Some(0.25));
        assert_eq!(verdicts[0].floor_met, Some(true));
    }

    #[test]
    fn the_order_of_the_targets_is_balanced() {
        let places = |etcd| order(Row::Range, false).enumerate().filter(move |turn| turn.1 == etcd);
        let sum = |etcd| places(etcd).map(|(place, _)| place).sum::<usize>();
        assert_eq!(sum(true), sum(false));
        assert_eq!(order(Row::Range, true).count(), 2);
    }
}
