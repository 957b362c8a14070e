//! Runs `systemctl` and other programs for the commands that set up `kvd.service`.

use std::process::Command;

use anyhow::{Context, ensure};

pub(super) fn systemctl(args: &[&str]) -> anyhow::Result<String> {
    run(base::programs::command("systemctl").args(args))
}

/// Returns a setting of `kvd.service`, such as `User`.
pub(super) fn property(name: &str) -> anyhow::Result<String> {
    let value = systemctl(&["show", &format!("--property={name}"), "--value", "kvd"])?;
    Ok(value.trim().to_owned())
}

/// Runs a program to its end, and returns its output.
pub(super) fn run(command: &mut Command) -> anyhow::Result<String> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let shown = words.map(base::text::shell_word).collect::<Vec<_>>().join(" ");
    let output = command.output().with_context(|| format!("cannot run {shown}"))?;
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{shown} failed: {}", why.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
