//! Gives a cluster of a real etcd a random past, and then switches it to kvd.
//!
//! 1. [`plan`] draws the past and the order of the switch from a seed.
//! 2. [`past`] takes etcd through it.
//! 3. [`oracle`] records what etcd answers. There is no model of the data.
//! 4. [`switch`] replaces etcd by kvd while [`clients`] run, and compares kvd's answers.
//!
//! Only an error in step 4 is a [`Violation`]. An earlier one is a failure of etcd or of this
//! generator, and aborts the seed. No seed is tried twice.

mod clients;
mod cluster;
mod oracle;
mod past;
mod plan;
mod release;
mod session;
mod switch;

use std::path::Path;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use harness::history::cluster_test::Violation;

use self::oracle::Oracle;
pub(crate) use self::plan::Plan;
pub(crate) use self::release::Release;

/// Figures of a seed that has passed.
pub(crate) struct Report {
    /// Raft snapshots that the remaining members have received from etcd.
    pub(crate) snapshots_sent: usize,
    pub(crate) acknowledged_writes: usize,
}

/// Runs one seed. After an error, its logs and data directories are kept.
pub(crate) async fn run(plan: &Plan, kvd: &Path) -> Result<Report> {
    let prefix = format!("etcd-{}-seed-{}-", plan.release, plan.seed);
    let dir = tempfile::Builder::new().prefix(&prefix).tempdir()?;
    let result = run_in(dir.path(), plan, kvd).await;
    result.with_context(|| format!("logs and data are in {}", dir.keep().display()))
}

async fn run_in(dir: &Path, plan: &Plan, kvd: &Path) -> Result<Report> {
    let mut cluster = past::age(plan, dir).await?;
    let oracle = Oracle::record(&cluster).await.context("record etcd's answers")?;
    let logs = cluster.members.values().map(|member| member.node.log());
    let snapshots_sent = logs.map(|log| log.matches("\"applied snapshot\"").count()).sum();

    let switched = switch::run(&mut cluster, &plan.switch, &oracle, kvd).await;
    let acknowledged_writes = switched.map_err(Violation::of)?;
    Ok(Report { snapshots_sent, acknowledged_writes })
}

/// Turns a program's failure into an error with all that it has printed.
fn require_success(command: &str, output: &Output) -> Result<()> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command} ended with {}:\n{stdout}{stderr}", output.status);
    Ok(())
}
