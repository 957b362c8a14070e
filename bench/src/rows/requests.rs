//! Rows that measure the rate, latency and cost of puts, reads and lists.

use anyhow::Result;

use super::{Figures, Row, RunSize};
use crate::load::{Engine, GroupStats, Limit};
use crate::scenario::{Kind, Load, Scenario};
use crate::servers::Servers;

/// Result of one workload.
pub(crate) struct LoadResult {
    pub(crate) stats: GroupStats,
    /// CPU time of all members per operation, in microseconds.
    pub(crate) cpu: f64,
    warm_up_operations: u64,
}

/// Runs connected clients, first to warm up and then measured.
pub(crate) fn measure(
    load: &mut Load,
    operation: &str,
    servers: &Servers<'_>,
    size: &RunSize,
) -> Result<LoadResult> {
    let warm = load.run(size.warm_up)?;
    let (stats, cpu) = servers.cpu_per(operation, || {
        let stats = load.run(size.measured)?;
        let operations = stats.operations;
        Ok((stats, operations))
    })?;
    servers.check(warm.failed + stats.failed)?;
    Ok(LoadResult { stats, cpu, warm_up_operations: warm.operations })
}

/// Measures a scenario at the leader. The keys to read must exist.
pub(crate) fn at_leader(
    scenario: &Scenario,
    servers: &Servers<'_>,
    size: &RunSize,
) -> Result<LoadResult> {
    measure(&mut scenario.connect(&servers.leader()?)?, scenario.kind.operation(), servers, size)
}

/// Measures a row of one workload. The device's counters are read before the first call and after
/// the server has stopped, so that deferred work is attributed to the calls that caused it.
pub(super) fn one_workload(
    row: Row,
    scenario: &Scenario,
    servers: &mut Servers<'_>,
    size: &RunSize,
) -> Result<Figures> {
    let server = match row {
        Row::FollowerPut100 | Row::FollowerRange | Row::FollowerRange1 => servers.follower()?,
        _ => servers.leader()?,
    };
    if scenario.kind.reads() {
        scenario.fill(&server)?;
        servers.wait_until_idle()?;
    }
    let probe = servers.probe()?;
    let before = probe.counters()?;
    let mut load = scenario.connect(&server)?;
    let LoadResult { stats, cpu, warm_up_operations } =
        measure(&mut load, scenario.kind.operation(), servers, size)?;
    let mut figures = vec![
        ("rate", stats.per_second()),
        ("p50", stats.latencies().p50),
        ("p99", stats.latencies().p99),
        ("cpu", cpu),
        ("rss", servers.resident_mb()?),
    ];
    drop(load);
    if row.has_metric("rss-later") {
        std::thread::sleep(size.settle_time);
        figures.push(("rss-later", servers.resident_mb()?));
    }
    if row.has_metric("bytes") {
        servers.stop()?;
        if let Some(written) = probe.written_since(&before)? {
            let operations = (warm_up_operations + stats.operations) as f64;
            figures.push(("bytes", written.bytes as f64 / operations));
            figures.push(("flushes", written.flushes as f64 / operations));
        }
    }
    Ok(figures)
}

pub(super) fn large_reads(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let reads = Scenario::streams(Kind::Range).keys(size.keys);
    reads.fill_in_batches(&servers.leader()?, 0, 0)?;
    servers.wait_until_idle()?;
    servers.load_into_page_cache()?;
    let read = at_leader(&reads, servers, size)?;
    servers.load_into_page_cache()?;
    let list = at_leader(&Scenario { kind: Kind::Page, ..reads }.clients(10, 10), servers, size)?;
    Ok(vec![
        ("rate", read.stats.per_second()),
        ("cpu", read.cpu),
        ("list-rate", list.stats.per_second()),
        ("list-cpu", list.cpu),
    ])
}

pub(super) fn slow_disk(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let one = at_leader(&Scenario::new(Kind::Put).clients(1, 1), servers, size)?;

    let leader = servers.leader()?;
    let reads = Scenario::new(Kind::Range).keys(100).clients(10, 2).rate(200.0);
    reads.fill(&leader)?;
    let mut engine = Engine::new(&leader)?;
    let puts = engine.add(Scenario::new(Kind::Put).group())?;
    let reads = engine.add(reads.group())?;
    engine.run(Limit::Time(size.warm_up))?;
    let all_stats = engine.run(Limit::Time(size.measured))?;
    servers.check(all_stats.iter().map(|stats| stats.failed).sum())?;
    Ok(vec![
        ("rate-1", one.stats.per_second()),
        ("rate-100", all_stats[puts].per_second()),
        ("read-p99", all_stats[reads].latencies().p99),
    ])
}

/// Returns the microseconds of CPU time that all members use in a second without requests.
pub(super) fn idle_cpu(servers: &Servers<'_>, size: &RunSize) -> Result<f64> {
    let wait = || {
        std::thread::sleep(size.idle);
        Ok(((), size.idle.as_secs()))
    };
    Ok(servers.cpu_per("idle second", wait)?.1)
}

pub(super) fn lone(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let lone = |kind| Scenario::new(kind).keys(100).value_bytes(1024).clients(1, 1);
    let (leader, follower) = (servers.leader()?, servers.follower()?);
    lone(Kind::Range).fill(&leader)?;
    std::thread::sleep(size.settle_time);
    let mut figures = vec![("idle", idle_cpu(servers, size)?)];
    for (id, kind, server) in [
        ("leader-put", Kind::Put, &leader),
        ("follower-put", Kind::Put, &follower),
        ("leader-read", Kind::Range, &leader),
        ("follower-read", Kind::Range, &follower),
    ] {
        figures.push((id, measure(&mut lone(kind).connect(server)?, id, servers, size)?.cpu));
    }
    Ok(figures)
}
