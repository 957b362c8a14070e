//! Rows: the measurements that `compare` and `profile` run, each on new servers. `growth` uses
//! their parts.

pub(crate) mod bulk;
mod kubernetes;
pub(crate) mod metrics;
mod names;
pub(crate) mod requests;
pub(crate) mod watchers;

use std::time::Duration;

use anyhow::{Result, bail};

pub(crate) use names::Row;

use crate::scenario::{Kind, Scenario};
use crate::servers::{ServerOptions, ServerProgram, Servers};

/// Durations of the runs, and number of keys.
#[derive(Clone, Copy)]
pub(crate) struct RunSize {
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    pub(crate) keys: u32,
    /// Pause after a load, until the memory usage is stable.
    pub(crate) settle_time: Duration,
    pub(crate) idle: Duration,
}

impl RunSize {
    const FULL: Self = Self {
        warm_up: Duration::from_secs(1),
        measured: Duration::from_secs(5),
        keys: 1_000_000,
        settle_time: Duration::from_secs(5),
        idle: Duration::from_secs(10),
    };
    const QUICK: Self = Self {
        warm_up: Duration::from_millis(500),
        measured: Duration::from_secs(2),
        keys: 100_000,
        settle_time: Duration::from_secs(2),
        idle: Duration::from_secs(4),
    };

    pub(crate) fn new(quick: bool) -> Self {
        if quick { Self::QUICK } else { Self::FULL }
    }
}

/// Results of one measurement: IDs of metrics with their values.
pub(crate) type Figures = Vec<(&'static str, f64)>;

/// Starts the servers of a row, and measures it.
pub(crate) fn run(
    row: Row,
    program: &ServerProgram<'_>,
    mut options: ServerOptions<'_>,
    size: &RunSize,
) -> Result<Figures> {
    options.tls |= row.always_has_tls();
    options.slow_disk = matches!(row, Row::SlowDisk | Row::ClusterSlowDisk);
    options.large_quota = row == Row::LargeReads;
    if row == Row::Idle {
        program.evict_from_page_cache()?;
    }
    program.run(options, |servers| measure(row, servers, size))
}

fn measure(row: Row, servers: &mut Servers<'_>, size: &RunSize) -> Result<Figures> {
    use Kind::{List, Page, Put, Range};
    let new = Scenario::new;
    let scenario = match row {
        Row::Put1 | Row::ClusterPut1 | Row::ClusterSlowDisk => new(Put).clients(1, 1),
        Row::Put100 | Row::ClusterPut100 | Row::FollowerPut100 => new(Put),
        Row::Put1000 => new(Put).clients(1000, 100),
        Row::Range | Row::ClusterRange | Row::FollowerRange => new(Range).keys(10_000),
        Row::ClusterRange1 | Row::FollowerRange1 => new(Range).keys(1000).clients(1, 1),
        Row::List => new(List).keys(1000).clients(10, 10),
        Row::Page => new(Page).value_bytes(1024).clients(10, 10),
        Row::SmallPage => new(Page).keys(45_000).clients(10, 10),
        Row::StreamsRange | Row::ClusterStreamsRange => Scenario::streams(Range),
        Row::StreamsPut | Row::ClusterStreamsPut => Scenario::streams(Put),
        Row::ClusterTlsPut1 => new(Put).value_bytes(1024).clients(1, 1),
        Row::ClusterTlsPut1000 => new(Put).value_bytes(1024).clients(1000, 100),
        Row::ClusterTlsRange1000 => new(Range).keys(1).value_bytes(1024).clients(1000, 100),
        Row::ClusterLone => return requests::lone(servers, size),
        Row::LargeReads => return requests::large_reads(servers, size),
        Row::SlowDisk => return requests::slow_disk(servers, size),
        Row::Kubernetes | Row::ClusterKubernetes => return kubernetes::mix(servers, size),
        Row::Watch => return watchers::fan_out(servers, size),
        Row::Progress => return watchers::progress(servers, size),
        Row::Resume => return watchers::resume(servers, size),
        Row::Keys => return bulk::keys(servers, size),
        Row::Bulk => return bulk::overwrite_and_delete(servers, size),
        Row::Compaction => return bulk::compaction(servers, size),
        Row::LeaseEnd => return bulk::lease_end(servers, size),
        Row::LargeResponses => return bulk::large_responses(servers, size),
        Row::Defragment => return bulk::defragment(servers, size),
        Row::Snapshots => return bulk::snapshots(servers, size),
        Row::Idle => {
            requests::idle_cpu(servers, size)?;
            return Ok(vec![("rss", servers.resident_mb()?)]);
        }
        Row::Wear => bail!("the row wear measures the disk; run it with `kvbench compare`"),
    };
    requests::one_workload(row, &scenario, servers, size)
}
