//! Rows with many watchers: of current puts, of their progress, and from a past revision.

use anyhow::{Result, ensure};

use super::bulk::{BulkResult, with_background_load};
use super::requests::{at_leader, measure};
use super::{Figures, RunSize};
use crate::admin;
use crate::load::{Engine, GroupStats, Limit};
use crate::scenario::{Kind, Scenario};
use crate::servers::Servers;
use crate::workload::{KeySpace, Order, Watchers};

const ASKING_STREAMS: u32 = 100;
const RESUMING_WATCHERS: u32 = 1000;
const HISTORY_PREFIX: &str = "/registry/history/";
const HISTORY_KEYS: u32 = 10_000;

/// Returns 10 writers, and 100 watchers of all their puts.
pub(crate) fn watched_puts() -> Scenario {
    Scenario::new(Kind::Watch).keys(1000).clients(10, 2)
}

pub(super) fn fan_out(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let fast = at_leader(&watched_puts(), servers, size)?;
    let mut paced = watched_puts().rate(500.0).connect(&servers.leader()?)?;
    let paced = measure(&mut paced, "event at 500 puts/s", servers, size)?;
    Ok(vec![
        ("rate", fast.stats.per_second()),
        ("cpu", fast.cpu),
        ("p50", paced.stats.latencies().p50),
        ("p99", paced.stats.latencies().p99),
        ("paced-cpu", paced.cpu),
    ])
}

pub(super) fn progress(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let mut engine = Engine::new(&servers.leader()?)?;
    let puts = engine.add(Scenario::new(Kind::Put).rate(5000.0).group())?;
    let measure = |engine: &mut Engine, operation| {
        engine.run(Limit::Time(size.warm_up))?;
        servers.cpu_per(operation, || {
            let all_stats = engine.run(Limit::Time(size.measured))?;
            servers.check(all_stats.iter().map(|stats| stats.failed).sum())?;
            let answered = all_stats[puts].operations;
            Ok((all_stats, answered))
        })
    };
    let (_, cpu_alone) = measure(&mut engine, "put")?;
    let quiet = Watchers::of_prefixes(["/registry/quiet/"]).like_watch_cache();
    let streams = engine.add(quiet.group(ASKING_STREAMS))?;
    engine.open_streams()?;
    let (all_stats, cpu) = measure(&mut engine, "put beside the streams")?;
    let notifications = all_stats[streams].notifications as f64 / f64::from(ASKING_STREAMS);
    Ok(vec![
        ("cpu-alone", cpu_alone),
        ("cpu", cpu),
        ("rate", all_stats[puts].per_second()),
        ("notifications", notifications / size.measured.as_secs_f64()),
    ])
}

/// Keys of one watcher.
#[derive(Clone, Copy)]
pub(crate) enum WatchedKeys {
    One,
    /// Ten keys that differ in their last digit.
    Prefix,
}

/// Past revisions with one put each, in which all keys have the same number of versions.
pub(crate) struct History {
    first_revision: i64,
    versions: u32,
}

impl History {
    /// Writes 100,000 revisions, or a tenth of them in a quick run.
    pub(crate) fn write(servers: &Servers<'_>, size: &RunSize) -> Result<Self> {
        let first_revision = admin::revision(&servers.url())? + 1;
        let versions = size.keys / 10 / HISTORY_KEYS;
        let puts = Scenario { prefix: HISTORY_PREFIX.into(), ..Scenario::new(Kind::Put) };
        let puts = puts.keys(HISTORY_KEYS);
        for _ in 0..versions {
            puts.fill(&servers.leader()?)?;
        }
        Ok(Self { first_revision, versions })
    }

    /// Starts watchers at the first revision, all at once, and measures until each has its events.
    pub(crate) fn resume(
        &self,
        watchers: u32,
        watched: WatchedKeys,
        servers: &Servers<'_>,
        size: &RunSize,
    ) -> Result<BulkResult> {
        let mut keys = KeySpace::new(HISTORY_PREFIX, HISTORY_KEYS, Order::Sequential);
        let keys = (0..watchers).map(|watcher| {
            let mut key = Vec::new();
            keys.write(watcher * HISTORY_KEYS / watchers, &mut key);
            key
        });
        let (workload, keys_each, operation) = match watched {
            WatchedKeys::One => (Watchers::of_keys(keys), 1, "resumption of all watchers of keys"),
            WatchedKeys::Prefix => {
                let prefixes = keys.map(|key| key[..key.len() - 1].to_vec());
                (Watchers::of_prefixes(prefixes), 10, "resumption of all watchers of prefixes")
            }
        };
        let expected = u64::from(watchers * keys_each * self.versions);
        let mut engine = Engine::new(&servers.leader()?)?;
        let group = engine.add(workload.starting_at(self.first_revision).group(watchers))?;
        let mut events = GroupStats::new();
        let result = with_background_load(servers, operation, size.warm_up, || {
            engine.open_streams()?;
            engine.wait_for_operations(group, expected, &mut events)
        })?;
        let received = events.operations;
        ensure!(received == expected, "the watchers received {received} events, not {expected}");
        servers.check(result.other_clients.failed)?;
        Ok(result)
    }
}

pub(super) fn resume(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let history = History::write(servers, size)?;
    let keys = history.resume(RESUMING_WATCHERS, WatchedKeys::One, servers, size)?;
    let prefixes = history.resume(RESUMING_WATCHERS, WatchedKeys::Prefix, servers, size)?;
    servers.evict_from_page_cache()?;
    let cold = history.resume(RESUMING_WATCHERS, WatchedKeys::One, servers, size)?;
    Ok(vec![
        ("time", keys.seconds),
        ("cpu", keys.cpu_seconds),
        ("wait-max", keys.other_clients.latencies().max),
        ("prefix-time", prefixes.seconds),
        ("prefix-cpu", prefixes.cpu_seconds),
        ("prefix-wait-max", prefixes.other_clients.latencies().max),
        ("cold-time", cold.seconds),
        ("cold-wait-max", cold.other_clients.latencies().max),
    ])
}
