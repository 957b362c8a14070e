//! The row with the requests, watchers and compactions of two Kubernetes API servers: first at the
//! rate of a cluster with 100 nodes, then as fast as the servers answer.

use anyhow::Result;

use super::{Figures, RunSize};
use crate::admin;
use crate::load::{Engine, GroupSpec, Limit, Pace};
use crate::servers::Servers;
use crate::workload::{Compactor, KubernetesMix, Watchers};

const CLIENTS: u32 = 100;
const API_SERVERS: u32 = 2;
/// 100 writes and 100 reads.
const CALLS_PER_SECOND: f64 = 200.0;
/// A compaction has two calls, so that there is one in 4 s. An API server waits 5 minutes, which is
/// longer than the run.
const COMPACTOR_CALLS_PER_SECOND: f64 = 0.5;

pub(super) fn mix(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let workload = Box::new(KubernetesMix::new(CLIENTS, admin::grant(&servers.url())?));
    let (initial_calls, prefixes) = (workload.initial_calls(), workload.prefixes());
    let mut engine = Engine::new(&servers.leader()?)?;
    let calls =
        engine.add(GroupSpec { workload, clients: CLIENTS, connections: 6, pace: Pace::Closed })?;
    servers.check(engine.run(Limit::Calls(initial_calls))?[calls].failed)?;
    servers.wait_until_idle()?;

    let streams = API_SERVERS * u32::try_from(prefixes.len())?;
    let watchers = engine.add(Watchers::of_prefixes(prefixes).like_watch_cache().group(streams))?;
    let (workload, pace) = (Box::new(Compactor::default()), Pace::Rate(COMPACTOR_CALLS_PER_SECOND));
    engine.add(GroupSpec { workload, clients: 1, connections: 1, pace })?;
    engine.open_streams()?;

    let mut measure = |pace, operation| {
        engine.set_pace(calls, pace);
        let warm = engine.run(Limit::Time(size.warm_up))?;
        servers.cpu_per(operation, || {
            let all_stats = engine.run(Limit::Time(2 * size.measured))?;
            servers.check(warm.iter().chain(&all_stats).map(|stats| stats.failed).sum())?;
            let operations = all_stats[calls].operations;
            Ok((all_stats, operations))
        })
    };
    let (paced, paced_cpu) = measure(Pace::Rate(CALLS_PER_SECOND), "request at 200/s")?;
    let paced_rss = servers.resident_mb()?;
    let (fast, cpu) = measure(Pace::Closed, "request")?;
    Ok(vec![
        ("rate", fast[calls].per_second()),
        ("cpu", cpu),
        ("paced-cpu", paced_cpu),
        ("paced-p99", paced[calls].latencies().p99),
        ("event-p99", paced[watchers].latencies().p99),
        ("paced-rss", paced_rss),
    ])
}
