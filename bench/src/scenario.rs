//! Scenario: a workload with its parameters. It is run by groups of clients against one server, and
//! measured.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::endpoint::Endpoint;
use crate::load::{Engine, GroupSpec, GroupStats, Latencies, Limit, Pace};
use crate::measure::{CounterSnapshot, Probe, Process};
use crate::workload::{
    BatchedPuts, KeySpace, List, Mixed, Order, Page, Put, Range, Txn, Values, Watchers, Workload,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Put a key
    Put,
    /// Read one key
    Range,
    /// Read all keys of the key space in one answer
    List,
    /// Read 1000 neighbouring keys of a larger key space, which was written in another order
    Page,
    /// Compare a key's mod revision, then put it, as Kubernetes writes
    Txn,
    /// Put while watchers receive every put; counts events
    Watch,
    /// Half updates by txn, the rest reads of one key and some lists of 500 keys
    Mixed,
}

impl Kind {
    /// Returns the default prefix of the keys. Each workload has its own, so that a list only
    /// returns the keys that were written for it.
    pub(crate) fn prefix(self) -> String {
        format!("/registry/{self:?}/").to_lowercase()
    }

    /// Returns the name of the operation that the workload counts.
    pub(crate) fn operation(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Range => "range",
            Self::List | Self::Page => "list",
            Self::Txn | Self::Mixed => "request",
            Self::Watch => "event",
        }
    }

    pub(crate) fn reads(self) -> bool {
        matches!(self, Self::Range | Self::List | Self::Page)
    }
}

/// Parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) kind: Kind,
    pub(crate) clients: u32,
    pub(crate) connections: u32,
    /// Calls per second of all clients; None: closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) keys: u32,
    pub(crate) order: Order,
    pub(crate) value_bytes: usize,
    pub(crate) compressible: bool,
    pub(crate) serializable: bool,
    /// Number of watchers, for `Kind::Watch` only.
    pub(crate) watchers: u32,
    pub(crate) prefix: String,
    /// True if every key is written before the reads.
    pub(crate) fill: bool,
}

/// Connected clients of a scenario, ready to run.
pub(crate) struct Load {
    engine: Engine,
    watchers: Option<(usize, u64)>,
}

/// Result of one run. Costs are per operation, in microseconds, bytes and flushes.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measured {
    pub(crate) operations: u64,
    pub(crate) per_second: f64,
    pub(crate) latency_us: Latencies,
    pub(crate) failed: u64,
    pub(crate) unsent: u64,
    pub(crate) reply_bytes: f64,
    /// CPU time of the load generator itself.
    pub(crate) generator_cpu_us: f64,
    pub(crate) server_cpu_us: Option<f64>,
    pub(crate) resident_mb: Option<f64>,
    pub(crate) resident_peak_mb: Option<f64>,
    pub(crate) device_bytes: Option<f64>,
    pub(crate) flushes: Option<f64>,
}

impl Scenario {
    pub(crate) fn new(kind: Kind) -> Self {
        Self {
            kind,
            clients: 100,
            connections: 10,
            rate: None,
            keys: 100_000,
            order: Order::Random,
            value_bytes: 256,
            compressible: false,
            serializable: false,
            watchers: 100,
            prefix: kind.prefix(),
            fill: true,
        }
    }

    /// Many streams on few connections, as API servers have them.
    pub(crate) fn streams(kind: Kind) -> Self {
        Self { value_bytes: 1024, clients: 1536, connections: 6, ..Self::new(kind) }
    }

    pub(crate) fn clients(self, clients: u32, connections: u32) -> Self {
        Self { clients, connections, ..self }
    }

    pub(crate) fn keys(self, keys: u32) -> Self {
        Self { keys, ..self }
    }

    pub(crate) fn value_bytes(self, value_bytes: usize) -> Self {
        Self { value_bytes, ..self }
    }

    pub(crate) fn rate(self, rate: f64) -> Self {
        Self { rate: Some(rate), ..self }
    }

    fn key_space(&self, order: Order) -> KeySpace {
        KeySpace::new(&self.prefix, self.keys, order)
    }

    fn values(&self) -> Values {
        Values::new(self.value_bytes, self.compressible)
    }

    fn workload(&self) -> Box<dyn Workload> {
        let keys = self.key_space(self.order);
        let (values, bytes) = (self.values(), self.value_bytes);
        match self.kind {
            Kind::Put => Box::new(Put::new(keys, values)),
            Kind::Watch => Box::new(Put::new(keys, values).stamped()),
            Kind::Range => Box::new(Range::new(keys, self.serializable, bytes)),
            Kind::List => Box::new(List::new(&self.prefix, self.serializable, self.keys, bytes)),
            Kind::Page => Box::new(Page::new(&self.prefix, self.keys, self.serializable, bytes)),
            Kind::Txn => Box::new(Txn::new(keys, self.keys, values, self.clients)),
            Kind::Mixed => Box::new(Mixed::new(self.keys, self.clients, self.compressible)),
        }
    }

    /// Returns the clients of this scenario as a group that can run beside others.
    pub(crate) fn group(&self) -> GroupSpec {
        GroupSpec {
            workload: self.workload(),
            clients: self.clients,
            connections: self.connections.min(self.clients),
            pace: self.rate.map_or(Pace::Closed, Pace::Rate),
        }
    }

    /// Puts every key once, each in its own revision.
    pub(crate) fn fill(&self, server: &Endpoint) -> Result<()> {
        let workload = Box::new(Put::new(self.key_space(Order::Scattered), self.values()));
        // Servers refuse writes if too many bytes are in flight.
        let clients = if self.value_bytes <= 4096 { 600 } else { 100 };
        fill(server, GroupSpec { workload, clients, connections: 6, pace: Pace::Closed }, self.keys)
    }

    /// Puts every key from the number `first` on once, many in each revision. The keys are attached
    /// to `lease` unless it is 0.
    pub(crate) fn fill_in_batches(&self, server: &Endpoint, first: u32, lease: i64) -> Result<()> {
        let workload =
            Box::new(BatchedPuts::new(&self.prefix, first..self.keys, self.values(), lease));
        let calls = workload.calls();
        fill(server, GroupSpec { workload, clients: 16, connections: 2, pace: Pace::Closed }, calls)
    }

    /// Connects all clients. The keys to read are written and the watchers are created before this
    /// returns.
    pub(crate) fn prepare(&self, server: &Endpoint) -> Result<Load> {
        if self.fill && self.kind.reads() {
            self.fill(server)?;
        }
        self.connect(server)
    }

    /// Like [`Self::prepare`], but writes no keys.
    pub(crate) fn connect(&self, server: &Endpoint) -> Result<Load> {
        let mut engine = Engine::new(server)?;
        engine.add(self.group())?;
        let watchers = match self.kind {
            Kind::Watch => Some((
                engine.add(Watchers::of_prefixes([self.prefix.as_str()]).group(self.watchers))?,
                u64::from(self.watchers),
            )),
            _ => None,
        };
        engine.open_streams()?;
        Ok(Load { engine, watchers })
    }
}

fn fill(server: &Endpoint, writers: GroupSpec, calls: u32) -> Result<()> {
    let mut engine = Engine::new(server)?;
    engine.add(writers)?;
    let failed = engine.run(Limit::Calls(u64::from(calls)))?[0].failed;
    ensure!(failed == 0, "{failed} of {calls} puts failed while keys were filled in");
    Ok(())
}

impl Load {
    /// Runs for `time`. Operations are the events received if there are watchers, else the calls.
    pub(crate) fn run(&mut self, time: Duration) -> Result<GroupStats> {
        let mut all_stats = self.engine.run(Limit::Time(time))?;
        let Some((group, watchers)) = self.watchers else { return Ok(all_stats.swap_remove(0)) };
        let mut events = all_stats.swap_remove(group);
        let puts = &all_stats[0];
        self.engine.wait_for_operations(group, puts.operations * watchers, &mut events)?;
        events.failed += puts.failed;
        events.unsent += puts.unsent;
        Ok(events)
    }

    /// Runs for `time`, and measures the costs of the server if there is a probe.
    pub(crate) fn measure(&mut self, time: Duration, probe: Option<&Probe>) -> Result<Measured> {
        let before = probe.map(Probe::counters).transpose()?;
        let generator = Process::this();
        let generator_before = generator.cpu()?;
        let stats = self.run(time)?;
        let generator_cpu = generator.cpu()? - generator_before;
        let mut measured = Measured::new(&stats, generator_cpu);
        if let Some((probe, before)) = probe.zip(before) {
            measured.add_costs(probe, &before)?;
        }
        Ok(measured)
    }
}

impl Measured {
    fn new(stats: &GroupStats, generator_cpu: Duration) -> Self {
        let operations = stats.operations.max(1) as f64;
        Self {
            operations: stats.operations,
            per_second: stats.per_second(),
            latency_us: stats.latencies(),
            failed: stats.failed,
            unsent: stats.unsent,
            reply_bytes: stats.bytes as f64 / operations,
            generator_cpu_us: generator_cpu.as_secs_f64() * 1e6 / operations,
            server_cpu_us: None,
            resident_mb: None,
            resident_peak_mb: None,
            device_bytes: None,
            flushes: None,
        }
    }

    fn add_costs(&mut self, probe: &Probe, before: &CounterSnapshot) -> Result<()> {
        let operations = self.operations.max(1) as f64;
        let cpu = probe.cpu_since(before)?;
        self.server_cpu_us = Some(cpu.as_secs_f64() * 1e6 / operations);
        let memory = probe.memory()?;
        self.resident_mb = Some(memory.resident as f64 / 1e6);
        self.resident_peak_mb = Some(memory.peak as f64 / 1e6);
        let written = probe.written_since(before)?;
        self.device_bytes = written.map(|written| written.bytes as f64 / operations);
        self.flushes = written.map(|written| written.flushes as f64 / operations);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_per_operation() {
        let mut stats = GroupStats::new();
        stats.operations = 200;
        stats.bytes = 1000;
        stats.elapsed = Duration::from_secs(2);
        let measured = Measured::new(&stats, Duration::from_millis(1));
        assert_eq!(measured.per_second, 100.0);
        assert_eq!(measured.reply_bytes, 5.0);
        assert_eq!(measured.generator_cpu_us, 5.0);
    }
}
