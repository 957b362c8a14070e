//! Growth of time and memory with the number of keys, watchers and members, as Markdown tables.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use harness::Target;

use crate::cli::{self, Dimension};
use crate::measure::{Machine, OtherProcesses};
use crate::rows::RunSize;
use crate::rows::requests::{at_leader, measure};
use crate::rows::watchers::{History, WatchedKeys, watched_puts};
use crate::scenario::{Kind, Scenario};
use crate::servers::{ServerOptions, ServerProgram, Servers};
use crate::table::Unit::{self, Megabytes, Micros, PerSecond, Seconds};
use crate::table::{Align, Table, format_figure};
use crate::{admin, print};

const VALUE_BYTES: usize = 64;
/// Rate of puts beside watchers. It is lower where they would cause more events than this.
const PUTS_PER_SECOND: f64 = 500.0;
const EVENTS_PER_SECOND_MAX: f64 = 50_000.0;

/// Figures of one size, each with the name of its column.
type Cells = Vec<(&'static str, f64, Unit)>;

/// Measures one table for one server.
struct Series<'a> {
    options: &'a cli::Growth,
    program: &'a ServerProgram<'a>,
    size: RunSize,
    /// The sizes that are done. They are printed even if a larger one fails.
    lines: Vec<(u32, Cells)>,
}

pub(crate) fn run(options: &cli::Growth) -> Result<()> {
    let mut programs = vec![ServerProgram::new(Target::Kvd, &options.kvd, &options.dir)?];
    if let Some(etcd) = &options.etcd {
        programs.push(ServerProgram::new(Target::Etcd, etcd, &options.dir)?);
    }
    let (machine, other_processes) = (Machine::describe(&options.dir)?, OtherProcesses::start()?);
    let measured = Duration::from_millis(if options.quick { 500 } else { 3000 });
    let size = RunSize { measured, warm_up: measured / 5, ..RunSize::new(options.quick) };
    let dimensions =
        if options.only.is_empty() { Dimension::value_variants() } else { &options.only };
    let mut failures = Vec::new();
    for &dimension in dimensions {
        print::result(&format!("{}\n\n", dimension.description()))?;
        for program in &programs {
            let title = format!("{}: {}", program.target.name(), dimension.name());
            let mut series = Series { options, program, size, lines: Vec::new() };
            let result = match dimension {
                Dimension::Keys => series.keys(),
                Dimension::Watchers => series.watchers(),
                Dimension::Members => series.members(),
            };
            failures.extend(result.err().map(|error| format!("{title}: {error:#}")));
            print::result(&format!("{}\n", table(&title, &series.lines).markdown()))?;
        }
    }
    let quick =
        if options.quick { ", quick: short runs, watchers 10,000 revisions back" } else { "" };
    let command = std::env::args().collect::<Vec<_>>().join(" ");
    let (summary, date) = (machine.summary(other_processes.cores()?), &machine.date);
    print::result(&format!("{summary}\n\nCommand: `{command}`, {date} UTC{quick}\n"))?;
    ensure!(failures.is_empty(), "not finished: {}", failures.join("; "));
    Ok(())
}

impl Series<'_> {
    fn server_options(&self, members: u32) -> ServerOptions<'static> {
        ServerOptions {
            large_quota: true,
            ..ServerOptions::new(members as usize, self.options.tls)
        }
    }

    fn keys(&mut self) -> Result<()> {
        let largest =
            self.options.max_keys.unwrap_or(if self.options.quick { 100_000 } else { 10_000_000 });
        self.program.run(self.server_options(1), |servers| {
            let mut existing = 0;
            for keys in tenfold(10_000, largest) {
                print::progress(&format!("{keys} keys"));
                self.lines.push((keys, with_keys(existing, keys, servers, &self.size)?));
                existing = keys;
            }
            Ok(())
        })
    }

    fn watchers(&mut self) -> Result<()> {
        let largest =
            self.options.max_watchers.unwrap_or(if self.options.quick { 100 } else { 10_000 });
        for watchers in tenfold(10, largest) {
            print::progress(&format!("{watchers} watchers"));
            let measure = |servers: &mut Servers<'_>| with_watchers(watchers, servers, &self.size);
            self.lines.push((watchers, self.program.run(self.server_options(1), measure)?));
        }
        Ok(())
    }

    fn members(&mut self) -> Result<()> {
        for members in [1, 3, 5] {
            print::progress(&format!("members: {members}"));
            let measure = |servers: &mut Servers<'_>| with_members(servers, &self.size);
            self.lines.push((members, self.program.run(self.server_options(members), measure)?));
        }
        Ok(())
    }
}

/// Returns sizes from `first` on, each ten times the one before, and `last`.
fn tenfold(first: u32, last: u32) -> impl Iterator<Item = u32> {
    std::iter::successors(Some(first), move |size| (*size < last).then(|| last.min(size * 10)))
}

/// Grows the store from `existing` keys to `keys`, and measures it.
fn with_keys(existing: u32, keys: u32, servers: &mut Servers<'_>, size: &RunSize) -> Result<Cells> {
    let puts = Scenario::streams(Kind::Put).keys(keys).value_bytes(VALUE_BYTES);
    if existing > 0 {
        // Removes the history of the puts that were measured at the size before.
        admin::compact(&servers.url())?;
    }
    puts.fill_in_batches(&servers.leader()?, existing, 0)?;
    servers.wait_until_idle()?;
    servers.load_into_page_cache()?;
    let read = at_leader(&Scenario { kind: Kind::Range, ..puts.clone() }, servers, size)?;
    servers.load_into_page_cache()?;
    let lists = Scenario { kind: Kind::Page, ..puts.clone() }.clients(10, 10);
    let list = at_leader(&lists, servers, size)?;
    let (rss, restart) = (servers.resident_mb()?, servers.restart()?);
    servers.wait_until_idle()?;
    let (rss_restarted, snapshot) = (servers.resident_mb()?, servers.snapshot()?);

    puts.fill_in_batches(&servers.leader()?, keys - keys / 10, 0)?;
    servers.wait_until_idle()?;
    let start = Instant::now();
    admin::compact(&servers.url())?;
    let compaction = start.elapsed().as_secs_f64();
    servers.wait_until_idle()?;
    Ok(vec![
        ("CPU per put", at_leader(&puts, servers, size)?.cpu, Micros),
        ("per read", read.cpu, Micros),
        ("per list", list.cpu, Micros),
        ("RSS", rss, Megabytes),
        ("restart", restart, Seconds),
        ("RSS after it", rss_restarted, Megabytes),
        ("snapshot", snapshot, Seconds),
        ("compaction", compaction, Seconds),
    ])
}

fn with_watchers(watchers: u32, servers: &Servers<'_>, size: &RunSize) -> Result<Cells> {
    let rate = PUTS_PER_SECOND.min(EVENTS_PER_SECOND_MAX / f64::from(watchers));
    let mut load =
        Scenario { watchers, ..watched_puts() }.rate(rate).connect(&servers.leader()?)?;
    let events = measure(&mut load, "event", servers, size)?;
    let rss = servers.resident_mb()?;
    drop(load);
    let history = History::write(servers, size)?;
    let keys = history.resume(watchers, WatchedKeys::One, servers, size)?;
    let prefixes = history.resume(watchers, WatchedKeys::Prefix, servers, size)?;
    let wait = keys.other_clients.latencies().max.max(prefixes.other_clients.latencies().max);
    Ok(vec![
        ("CPU per event", events.cpu, Micros),
        ("RSS", rss, Megabytes),
        ("resume keys", keys.seconds, Seconds),
        ("its CPU", keys.cpu_seconds, Seconds),
        ("resume prefixes", prefixes.seconds, Seconds),
        ("its CPU", prefixes.cpu_seconds, Seconds),
        ("longest wait of others", wait, Micros),
    ])
}

fn with_members(servers: &Servers<'_>, size: &RunSize) -> Result<Cells> {
    let idle_rss = servers.resident_mb()?;
    let reads = Scenario::streams(Kind::Range).keys(10_000);
    let puts = Scenario { kind: Kind::Put, ..reads.clone() };
    reads.fill(&servers.leader()?)?;
    servers.wait_until_idle()?;
    let read = at_leader(&reads, servers, size)?;
    let single = at_leader(&puts.clone().clients(1, 1), servers, size)?;
    let put = at_leader(&puts, servers, size)?;
    Ok(vec![
        ("puts", put.stats.per_second(), PerSecond),
        ("CPU per put", put.cpu, Micros),
        ("reads", read.stats.per_second(), PerSecond),
        ("CPU per read", read.cpu, Micros),
        ("put of 1 client, p50", single.stats.latencies().p50, Micros),
        ("RSS at the start", idle_rss, Megabytes),
        ("after the puts", servers.resident_mb()?, Megabytes),
    ])
}

fn table(title: &str, lines: &[(u32, Cells)]) -> Table {
    let names = lines.iter().take(1).flat_map(|(_, cells)| cells).map(|cell| cell.0);
    let header: Vec<_> =
        [title].into_iter().chain(names).map(|name| (name, Align::Right)).collect();
    let mut table = Table::new(&header);
    for (size, cells) in lines {
        let figures = cells.iter().map(|(_, figure, unit)| format_figure(*figure, *unit));
        table.row([with_commas(*size)].into_iter().chain(figures));
    }
    table
}

fn with_commas(number: u32) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1000), number % 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_grow_tenfold_up_to_the_last() {
        let sizes: Vec<_> = tenfold(10_000, 3_000_000).map(with_commas).collect();
        assert_eq!(sizes, ["10,000", "100,000", "1,000,000", "3,000,000"]);
        assert_eq!(tenfold(10, 10).count(), 1);
    }
}
