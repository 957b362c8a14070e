//! Rows with operations on very many keys, and the delay that these cause for other clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Figures, RunSize};
use crate::admin;
use crate::load::{Engine, GroupStats, Limit};
use crate::scenario::{Kind, Scenario};
use crate::servers::Servers;

/// Time for which the other clients run before an operation.
const BACKGROUND_LEAD_TIME: Duration = Duration::from_millis(200);
/// Number of versions of each key before a compaction.
const VERSIONS: u32 = 10;
/// Number of times that all keys are written for kvd to write four snapshot files, of which it keeps two.
const SNAPSHOT_ROUNDS: u32 = 12;

fn small_puts() -> Scenario {
    Scenario::new(Kind::Put).keys(1000).clients(20, 2).rate(200.0)
}

fn many_puts(keys: u32) -> Scenario {
    Scenario { keys, prefix: "/registry/many/".into(), ..Scenario::new(Kind::Put) }
}

/// Result of one large operation.
pub(crate) struct BulkResult {
    pub(crate) seconds: f64,
    /// CPU time of the servers in these seconds, with that for the other clients.
    pub(crate) cpu_seconds: f64,
    pub(crate) other_clients: GroupStats,
}

impl BulkResult {
    fn figures(&self) -> Figures {
        vec![
            ("time", self.seconds),
            ("cpu", self.cpu_seconds),
            ("wait-max", self.other_clients.latencies().max),
            ("failed", self.other_clients.failed as f64),
        ]
    }
}

/// Calls `work` while other clients send 200 small puts and 50 reads a second. They go on for the
/// time `after`, so that they also meet the work that the servers have deferred.
pub(super) fn with_background_load(
    servers: &Servers<'_>,
    operation: &str,
    after: Duration,
    work: impl FnOnce() -> Result<()>,
) -> Result<BulkResult> {
    servers.wait_until_idle()?;
    let (leader, stop) = (servers.leader()?, AtomicBool::new(false));
    let small_calls = || {
        let reads = Scenario { kind: Kind::Range, ..small_puts() }.value_bytes(0).rate(50.0);
        let mut engine = Engine::new(&leader)?;
        engine.add(small_puts().group())?;
        engine.add(reads.group())?;
        engine.run(Limit::Flag(&stop))
    };
    thread::scope(|scope| {
        let clients = scope.spawn(small_calls);
        thread::sleep(BACKGROUND_LEAD_TIME);
        let measured = servers.cpu_per(operation, || {
            let start = Instant::now();
            work()?;
            Ok((start.elapsed(), 1))
        });
        thread::sleep(after);
        stop.store(true, Ordering::Relaxed);
        let all_stats = clients.join().expect("a panic ends the process");
        let (time, cpu) = measured?;
        let mut other_clients = GroupStats::new();
        all_stats?.iter().for_each(|stats| other_clients.merge(stats));
        Ok(BulkResult { seconds: time.as_secs_f64(), cpu_seconds: cpu / 1e6, other_clients })
    })
}

pub(super) fn keys(servers: &mut Servers<'_>, size: &RunSize) -> Result<Figures> {
    // Not in batches: etcd keeps a number of log entries in memory and replays them at a restart,
    // so that large entries would make its figures worse.
    Scenario::new(Kind::Put).keys(size.keys).fill(&servers.leader()?)?;
    thread::sleep(size.settle_time);
    let mut figures = vec![("rss", servers.resident_mb()?), ("restart", servers.restart()?)];
    thread::sleep(size.settle_time);
    figures.extend([("rss-restarted", servers.resident_mb()?), ("snapshot", servers.snapshot()?)]);
    Ok(figures)
}

/// Measures small puts at a low rate, while others write and delete much.
pub(super) fn overwrite_and_delete(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let (leader, url, many) = (servers.leader()?, servers.url(), many_puts(size.keys));
    many.fill_in_batches(&leader, 0, 0)?;
    servers.wait_until_idle()?;
    let mut engine = Engine::new(&leader)?;
    engine.add(small_puts().group())?;
    engine.add(many.group())?;
    let (overwriting, _) = servers.cpu_per("put", || {
        let all_stats = engine.run(Limit::Time(2 * size.measured))?;
        let puts = all_stats.iter().map(|stats| stats.operations).sum();
        Ok((all_stats, puts))
    })?;

    let mut engine = Engine::new(&leader)?;
    engine.add(small_puts().group())?;
    let (deleting, _) = servers.cpu_per("deletion of all keys", || {
        let deletion = thread::spawn(move || admin::delete(&url, &many.prefix));
        let all_stats = engine.run(Limit::Time(2 * size.measured))?;
        deletion.join().expect("a panic ends the process")?;
        Ok((all_stats, 1))
    })?;
    servers.check(overwriting.iter().chain(&deleting).map(|stats| stats.failed).sum())?;
    let latencies = overwriting[0].latencies();
    Ok(vec![
        ("overwrite-p99", latencies.p99),
        ("overwrite-max", latencies.max),
        ("delete-max", deleting[0].latencies().max),
    ])
}

pub(super) fn compaction(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    for _ in 0..VERSIONS {
        many_puts(size.keys / VERSIONS).fill_in_batches(&servers.leader()?, 0, 0)?;
    }
    let compact = || admin::compact(&servers.url());
    Ok(with_background_load(servers, "compaction", size.settle_time, compact)?.figures())
}

/// Writes so much that snapshot files are written and removed, and the log is purged.
pub(super) fn snapshots(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let many = many_puts(size.keys / 4).value_bytes(1024);
    let round = |_| {
        many.fill_in_batches(&servers.leader()?, 0, 0)?;
        admin::compact(&servers.url())
    };
    let rounds = || (0..SNAPSHOT_ROUNDS).try_for_each(round);
    Ok(with_background_load(servers, "run", size.settle_time, rounds)?.figures())
}

/// Revokes a lease, which is also what a leader does when a lease expires.
pub(super) fn lease_end(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let lease = admin::grant(&servers.url())?;
    many_puts(size.keys).fill_in_batches(&servers.leader()?, 0, lease)?;
    let revoke = || {
        admin::revoke(&servers.url(), lease)?;
        admin::check_deleted(&servers.url(), &many_puts(size.keys).prefix)
    };
    Ok(with_background_load(servers, "revoked lease", size.settle_time, revoke)?.figures())
}

/// Measures the three kinds of responses that can have all keys.
pub(super) fn large_responses(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let (url, many) = (servers.url(), many_puts(size.keys).value_bytes(16));
    many.fill_in_batches(&servers.leader()?, 0, 0)?;
    let (mut figures, mut failed) = (Figures::new(), 0);
    let mut measure = |id, operation, call: &dyn Fn() -> Result<usize>| -> Result<()> {
        let work = || {
            let keys = call()?;
            ensure!(keys == size.keys as usize, "the {operation} has {keys} of {} keys", size.keys);
            Ok(())
        };
        let others =
            with_background_load(servers, operation, size.settle_time, work)?.other_clients;
        figures.push((id, others.latencies().max));
        failed += others.failed;
        Ok(())
    };
    measure("list-max", "list", &|| admin::list_keys(&url, &many.prefix))?;
    let before = admin::revision(&url)?;
    measure("txn-max", "transaction", &|| admin::delete_in_txn(&url, &many.prefix))?;
    measure("watch-max", "watch response", &|| {
        admin::first_events(&url, &many.prefix, before + 1)
    })?;
    figures.push(("failed", failed as f64));
    Ok(figures)
}

/// Defragments after a tenth of the keys was overwritten and compacted.
pub(super) fn defragment(servers: &Servers<'_>, size: &RunSize) -> Result<Figures> {
    let (leader, url, stop) = (servers.leader()?, servers.url(), AtomicBool::new(false));
    for keys in [size.keys, size.keys / 10] {
        many_puts(keys).value_bytes(1024).fill_in_batches(&leader, 0, 0)?;
    }
    admin::compact(&url)?;
    let mut writer = GroupStats::new();
    let work = || {
        let mut engine = Engine::new(&leader)?;
        engine.add(many_puts(1000).value_bytes(16_000).clients(20, 1).rate(1000.0).group())?;
        thread::scope(|scope| {
            let defragmentation = scope.spawn(|| {
                let result = admin::defragment(&url);
                stop.store(true, Ordering::Relaxed);
                result
            });
            writer.merge(&engine.run(Limit::Flag(&stop))?[0]);
            defragmentation.join().expect("a panic ends the process")
        })
    };
    let mut result = with_background_load(servers, "defragmentation", Duration::ZERO, work)?;
    result.other_clients.failed += writer.failed;
    Ok([result.figures(), vec![("writer-max", writer.latencies().max)]].concat())
}
