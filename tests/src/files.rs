//! Checks the files that a killed member leaves in its data directory.

use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::history::cluster_test::Violation;
use crate::{Node, Target, workspace_binary};

/// Expected condition of these files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedFiles {
    /// No file is damaged.
    Undamaged,
    /// Some files are damaged, or the disk has failed, but the member can replace all lost data.
    Recoverable,
}

#[derive(Debug, Deserialize)]
struct Report {
    findings: Vec<Finding>,
}

/// A problem that `kvutl check` reports.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub what: String,
    /// True if all data of the damaged part also exists elsewhere.
    pub is_lossless: bool,
}

/// Returns the problems in the log, snapshots and engine of a stopped member, and between them.
///
/// # Errors
/// If `kvutl check` gives no report.
pub fn findings(node: &Node) -> Result<Vec<Finding>> {
    let dir = node.data_dir();
    let mut check = Command::new(workspace_binary("kvutl")?);
    let Output { status, stdout, stderr } =
        check.args(["check", "-w", "json"]).arg(dir).output()?;
    let Report { findings } = serde_json::from_slice(&stdout).with_context(|| {
        format!("kvutl check: {status}: {}", String::from_utf8_lossy(&stderr).trim())
    })?;
    ensure!(status.success() == findings.is_empty(), "kvutl check: {status}, and {findings:?}");
    Ok(findings)
}

/// Checks the files of a killed member.
///
/// # Errors
/// A [`Violation`] that lists the problems.
pub fn check_files(node: &Node, files: ExpectedFiles) -> Result<()> {
    if node.options().target == Target::Etcd {
        return Ok(());
    }
    let mut problems = findings(node).map_err(Violation::of)?;
    problems.retain(|finding| files == ExpectedFiles::Undamaged || !finding.is_lossless);
    let what = problems.into_iter().map(|finding| format!("kvutl check: {}", finding.what));
    let what: Vec<String> = what.collect();
    ensure!(what.is_empty(), Violation(what));
    Ok(())
}
