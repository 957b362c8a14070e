//! `kvbench kubernetes`: what a user of Kubernetes waits for, with a real control plane on each store.
//!
//! Each store runs once, with its default options and without TLS, on the cores of the control plane.

mod outages;
mod pauses;
mod stalls;
mod steps;
mod store;

use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::Target;

use crate::cli::{self, DiskSpeed};
use crate::control_plane::{self, ApiClient, ControlPlane, Nodes};
use crate::measure::{Machine, OtherProcesses};
use crate::print;
use crate::servers::{ServerOptions, ServerProgram};
use crate::table::{Align, Table, Unit, format_figure};
use store::{Kine, Store};

/// Time in which the controllers finish their start, and remove the taints of new nodes.
const SETTLE_TIME: Duration = Duration::from_secs(6);

const KINE_NOTE: &str = " kine uses SQLite, and does not sync each write.";

/// The result of a store in one row.
struct Figure {
    row: String,
    value: f64,
    unit: Unit,
}

impl Figure {
    fn new(row: impl Into<String>, value: f64, unit: Unit) -> Self {
        Self { row: row.into(), value, unit }
    }

    fn seconds(row: &str, time: Duration) -> Self {
        Self::new(row, time.as_secs_f64(), Unit::Seconds)
    }
}

/// The name of a store, and its figures. All stores have the same rows.
type Column = (&'static str, Vec<Figure>);

pub(crate) fn run(options: &cli::Kubernetes) -> Result<()> {
    let kubernetes = control_plane::version(&options.kubernetes)?;
    let dir = options.dir.canonicalize().with_context(|| options.dir.display().to_string())?;
    let etcd = ServerProgram::new(Target::Etcd, &options.etcd, &dir)?;
    let kvd = ServerProgram::new(Target::Kvd, &options.kvd, &dir)?;
    let (machine, other_processes) = (Machine::describe(&dir)?, OtherProcesses::start()?);
    let etcd_version = etcd.version()?;
    let kvd_version = kvd.version()?;
    let kine = if options.kine.is_some() { KINE_NOTE } else { "" };
    print::result(&format!(
        "{kubernetes} on kvd {kvd_version} and etcd {etcd_version}, {} UTC\n\
         The costs are those of all members together.{kine}\n",
        machine.date
    ))?;
    for disk in options.disks.iter().filter(|_| !options.only_outages) {
        for members in &options.members {
            let slow_disk = *disk == DiskSpeed::Slow;
            let servers = ServerOptions { slow_disk, ..ServerOptions::new(*members, false) };
            let table = compare([&etcd, &kvd], servers, &kubernetes, options)?;
            print::result(&format!("\n{}", table.markdown()))?;
        }
    }
    let has_cluster = options.members.iter().any(|members| *members >= outages::MEMBERS);
    if has_cluster && !options.quick && !options.no_outages {
        for compare in [stalls::compare, outages::compare] {
            let table = compare([&etcd, &kvd], &options.kubernetes)?;
            print::result(&format!("\n{}", table.markdown()))?;
        }
    }
    print::result(&format!("\n{}\n", machine.summary(other_processes.cores()?)))
}

/// Measures clusters of one size on one disk. kine has no replication, so it is compared with single members only.
fn compare(
    programs: [&ServerProgram<'_>; 2],
    servers: ServerOptions<'_>,
    version: &str,
    options: &cli::Kubernetes,
) -> Result<Table> {
    let disk = if servers.slow_disk { "syncs of 20 ms" } else { "plain disk" };
    let title = match servers.members {
        1 => format!("1 member, {disk}"),
        members => format!("{members} members, {disk}"),
    };
    let mut columns = Vec::new();
    let mut add = |name, store: &dyn Store| {
        print::progress(&format!("{title}: {name}"));
        columns.push((name, measure(store, version, options).context(name)?));
        Ok(())
    };

    if let Some(kine) = options.kine.as_ref().filter(|_| servers.members == 1) {
        add("kine", &Kine::start(kine, &options.dir, servers.slow_disk)?)?;
    }
    for program in programs {
        program.run(servers, |servers| add(program.target.name(), servers))?;
    }
    Ok(table(&title, &columns))
}

fn measure(store: &dyn Store, version: &str, options: &cli::Kubernetes) -> Result<Vec<Figure>> {
    let mut plane = ControlPlane::start(&options.kubernetes, store.flags(version))?;
    let probe = store.probe()?;
    let mut figures = with_nodes(plane.api(), || {
        std::thread::sleep(SETTLE_TIME);
        let mut figures = if options.quick { Vec::new() } else { steps::idle(&probe)? };
        figures.push(steps::apply(&plane)?);
        figures.extend(steps::requests(plane.api())?);
        if !options.quick {
            figures.extend(steps::deployments(plane.api(), &probe)?);
        }
        Ok(figures)
    })?;
    plane.check_running()?;
    if !options.quick {
        figures.push(steps::start_on_many_objects(&mut plane, store)?);
        figures.push(steps::memory(&probe)?);
    }
    Ok(figures)
}

/// Calls `work` while three nodes renew their leases.
fn with_nodes<T>(api: &ApiClient, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let mut nodes = Nodes::register(api)?;
    beside(|| nodes.run(Duration::from_millis(100)), work)
}

/// Calls `work`, and meanwhile `repeated` again and again on another thread.
fn beside<T>(
    mut repeated: impl FnMut() -> Result<()> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (working, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
                repeated()?;
            }
            Ok(())
        });
        let result = work();
        drop(working);
        thread.join().expect("a panic ends the process").and(result)
    })
}

/// The last column is that of kvd.
fn table(title: &str, columns: &[Column]) -> Table {
    let [rivals @ .., (_, kvd)] = columns else { unreachable!("kvd is always measured") };
    let ratio_titles: Vec<String> =
        rivals.iter().map(|(name, _)| format!("kvd / {name}")).collect();
    let mut header = vec![(title, Align::Left)];
    header.extend(columns.iter().map(|(name, _)| (*name, Align::Right)));
    header.extend(ratio_titles.iter().map(|title| (title.as_str(), Align::Right)));

    let mut table = Table::new(&header);
    for (index, Figure { row, value, unit }) in kvd.iter().enumerate() {
        let cells = columns.iter().map(|(_, figures)| format_figure(figures[index].value, *unit));
        let ratios = rivals.iter().map(|(_, figures)| format_ratio(value / figures[index].value));
        table.row([row.clone()].into_iter().chain(cells).chain(ratios));
    }
    table
}

fn format_ratio(ratio: f64) -> String {
    if ratio.is_finite() { format!("{ratio:.2}x") } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratios_are_those_of_kvd_to_each_rival() {
        let column = |name, value| (name, vec![Figure::new("apply", value, Unit::Seconds)]);
        let text = table("disk", &[column("kine", 9.0), column("etcd", 8.0), column("kvd", 2.0)]);
        let text = text.markdown();
        assert!(
            text.starts_with("| disk  |   kine |   etcd |    kvd | kvd / kine | kvd / etcd |"),
            "{text}"
        );
        assert!(
            text.ends_with("| apply | 9.00 s | 8.00 s | 2.00 s |      0.22x |      0.25x |\n"),
            "{text}"
        );
    }
}
