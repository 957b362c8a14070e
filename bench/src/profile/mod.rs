//! CPU time of kvd by step of a request. A row runs as in a comparison while `perf` samples all
//! members, and the measured CPU time is divided in the proportions of the samples.
//!
//! Sampling takes CPU time itself, so that the total is somewhat higher than in a comparison.

mod steps;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::Result;
use harness::Target;

use crate::measure::{Profiler, Recording, Sample};
use crate::rows::{self, RunSize};
use crate::servers::{ServerOptions, ServerProgram};
use crate::table::{Align, Table, Unit, format_figure};
use crate::{cli, print};
use steps::Step;

type SamplesByStep<'a> = BTreeMap<Step, Vec<&'a Sample>>;

pub(crate) fn run(options: &cli::Profile) -> Result<()> {
    let row = options.row;
    let kvd = ServerProgram::new(Target::Kvd, &options.kvd, &options.dir)?;
    let profiler = Profiler::new(options.frame_pointers)?;
    let members = options.members.unwrap_or(if row.needs_cluster() { 3 } else { 1 });
    let servers =
        ServerOptions { profiler: Some(&profiler), ..ServerOptions::new(members, options.tls) };
    let mut size = RunSize::new(options.quick);
    size.measured = options.duration.unwrap_or(size.measured);
    rows::run(row, &kvd, servers, &size)?;

    let tls = if options.tls || row.always_has_tls() { ", TLS" } else { "" };
    let title = format!("{}, members: {members}{tls}", row.name());
    for recording in profiler.into_recordings() {
        print::result(&report(&title, &recording, options.functions)?)?;
    }
    Ok(())
}

fn report(title: &str, recording: &Recording, functions: usize) -> Result<String> {
    let samples = recording.samples()?;
    let Recording { operation, operations, elapsed, .. } = recording;
    let scale = 1e6 / (*operations).max(1) as f64;
    let mut text = format!(
        "{title}: CPU per {operation}\n\n\
         {operations} in {:.2} s, {} samples; the load generator used {} for each\n\n",
        elapsed.as_secs_f64(),
        samples.len(),
        format_figure(recording.generator_cpu.as_secs_f64() * scale, Unit::Micros),
    );
    if samples.is_empty() {
        return Ok(text);
    }
    if !samples.iter().flat_map(|sample| &sample.stack).any(|name| name.contains("server::")) {
        print::progress("no sample has a function of kvd; use a binary that is not stripped");
    }
    if !samples.iter().any(|sample| sample.in_kernel) {
        print::progress(
            "no sample is in the kernel, so its time is spread over all steps; run as root",
        );
    }
    let mut by_step = SamplesByStep::new();
    for sample in &samples {
        by_step.entry(steps::of_sample(&sample.thread, &sample.stack)).or_default().push(sample);
    }
    let sample_us = recording.server_cpu.as_secs_f64() * scale / samples.len() as f64;
    let _ = writeln!(text, "{}", step_table(&by_step, recording.leader, sample_us).markdown());
    if functions > 0 {
        let _ = writeln!(text, "{}", function_list(&by_step, functions, sample_us));
    }
    Ok(text)
}

fn step_table(by_step: &SamplesByStep<'_>, leader: u32, sample_us: f64) -> Table {
    let all: Vec<_> = by_step.values().flatten().copied().collect();
    let has_followers = all.iter().any(|sample| sample.pid != leader);
    let columns = if has_followers { 6 } else { 4 };
    let mut head = ["step", "CPU", "share", "in the kernel", "leader", "followers"]
        .map(|name| (name, Align::Right));
    head[0].1 = Align::Left;
    let mut table = Table::new(&head[..columns]);
    let steps = by_step.iter().map(|(step, samples)| (step.label(), samples));
    for (label, samples) in steps.chain([("total", &all)]) {
        let cpu = |count: usize| format_figure(count as f64 * sample_us, Unit::Micros);
        let of_leader = samples.iter().filter(|sample| sample.pid == leader).count();
        let cells = [
            label.to_owned(),
            cpu(samples.len()),
            format!("{:.0} %", 100.0 * samples.len() as f64 / all.len() as f64),
            cpu(samples.iter().filter(|sample| sample.in_kernel).count()),
            cpu(of_leader),
            cpu(samples.len() - of_leader),
        ];
        table.row(cells.into_iter().take(columns));
    }
    table
}

/// Lists the `count` most expensive Rust functions of each step. The kernel and the C library count
/// for the function that calls them.
fn function_list(by_step: &SamplesByStep<'_>, count: usize, sample_us: f64) -> String {
    let mut text = String::new();
    for (step, samples) in by_step {
        let mut counts = BTreeMap::<_, usize>::new();
        for Sample { stack, thread, .. } in samples {
            let function = stack.iter().find(|name| name.contains("::")).or(stack.first());
            *counts.entry((function.map_or("[unknown]", String::as_str), thread)).or_default() += 1;
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, samples)| Reverse(*samples));
        let _ = writeln!(text, "- {}", step.label());
        for ((function, thread), samples) in counts.into_iter().take(count) {
            let cpu = format_figure(samples as f64 * sample_us, Unit::Micros);
            let _ = writeln!(text, "  - {cpu} {thread} `{function}`");
        }
    }
    text
}
