//! `kvjepsen join`: a member joins a cluster that has many keys, while clients write.
//!
//! The start of the logs has been purged, so the new member gets the keys as a snapshot. No member
//! may need much more memory than before to send the snapshot, to install it or to write meanwhile,
//! and in the end all must have the same data.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use harness::history::wire::Failure;
use harness::{Client, Cluster, ClusterOptions, Members, Target};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, MemberPromoteRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

use crate::common::{CommonArgs, memory_mb, runtime, violation};
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen join                    a million keys: a release build, and 5 GB of disk
  kvjepsen join --keys 50000       a short run

Take a release build (cargo build --release): others use more memory.";

/// Number of keys that one transaction writes; etcd's limit is 128.
const KEYS_PER_TXN: u64 = 100;
/// Size of the value that is overwritten to fill the logs. It is compacted after every
/// [`PADDING_PUTS`] puts.
const PADDING_BYTES: usize = 512 << 10;
const PADDING_PUTS: usize = 256;
/// Limits the padding to 32 GiB.
const PADDING_ROUNDS_MAX: usize = 256;
const WRITERS: u64 = 10;
/// Number of entries that a member may be behind the leader and still count as caught up, as
/// clients write all the time.
const LAG_ENTRIES_MAX: u64 = 200;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Join {
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    keys: u64,
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(8..=100_000))]
    value_bytes: u64,
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(10..=100_000))]
    writes_per_second: u64,
    /// Limit for the growth of a member's memory in MB; that of the new member counts from the
    /// largest of the others before it joined
    #[arg(long, default_value_t = 128)]
    growth_max_mb: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Counters of the clients that write during the whole test.
#[derive(Debug, Default)]
struct WriteCounters {
    acknowledged: AtomicU64,
    slowest_ms: AtomicU64,
    done: AtomicBool,
}

impl Join {
    pub(crate) fn run(&self) -> Result<String> {
        let seed = self.common.seed("join");
        let mut options = ClusterOptions::new(Target::Kvd, 3).arg("--log-retention-bytes=0");
        options.links = false;
        let mut cluster = Cluster::start_with(self.common.cluster_options(options))?;
        let result = runtime()?.block_on(self.grow(&mut cluster, seed));
        if result.is_err() {
            progress(&cluster.log_tails());
            progress(&format!("logs and data are kept in {:?}", cluster.keep_dirs()));
        }
        result
    }

    async fn grow(&self, cluster: &mut Cluster, seed: u64) -> Result<String> {
        let leader = cluster.leader().await?;
        self.fill(cluster.client(leader).await?).await?;
        progress(&format!("{} keys are there", self.keys));
        purge_logs(cluster, leader).await?;
        let before =
            cluster.member_indices().map(|member| memory_mb(cluster.node(member), "VmRSS:"));
        let before = before.collect::<Result<Vec<_>>>()?;
        cluster.member_indices().try_for_each(|member| reset_peak_memory(cluster, member))?;

        let (counters, mut writers) = (Arc::new(WriteCounters::default()), JoinSet::new());
        for number in 0..WRITERS {
            let client = cluster.client(leader).await?;
            let rng = StdRng::seed_from_u64(seed ^ number);
            let pause = Duration::from_secs(WRITERS) / u32::try_from(self.writes_per_second)?;
            writers.spawn(write(client, rng, self.keys, self.value_bytes, pause, counters.clone()));
        }
        let began = Instant::now();
        let member = cluster.add_and_start(leader, true).await?;
        self.catch_up(cluster, leader, member).await?;
        let took = began.elapsed();
        promote(cluster, leader, member).await?;
        counters.done.store(true, Ordering::Relaxed);
        while let Some(done) = writers.join_next().await {
            done??;
        }
        compare_hashes(cluster, leader).await?;
        self.count(cluster.client(member).await?).await?;

        let peaks =
            cluster.member_indices().map(|member| memory_mb(cluster.node(member), "VmHWM:"));
        let peaks = peaks.collect::<Result<Vec<_>>>()?;
        let summary = format!(
            "{} keys by snapshot in {took:.1?}, {} puts meanwhile, the slowest {} ms; memory in MB: \
             {before:?} before, {peaks:?} at most; seed {seed}",
            self.keys,
            counters.acknowledged.load(Ordering::Relaxed),
            counters.slowest_ms.load(Ordering::Relaxed),
        );
        let largest = before.iter().max().copied().unwrap_or_default();
        let allowed = before.iter().chain([&largest]).map(|before| before + self.growth_max_mb);
        match allowed.zip(&peaks).all(|(allowed, peak)| *peak <= allowed) {
            true => Ok(summary),
            false => {
                bail!(violation(format!("{summary}; allowed are {} more", self.growth_max_mb)))
            }
        }
    }

    async fn fill(&self, mut client: Client) -> Result<()> {
        let value = vec![b'v'; usize::try_from(self.value_bytes)?];
        for first in (0..self.keys).step_by(usize::try_from(KEYS_PER_TXN)?) {
            let put = |number| {
                let put =
                    PutRequest { key: key(number), value: value.clone(), ..Default::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            };
            let success = (first..self.keys.min(first + KEYS_PER_TXN)).map(put).collect();
            client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        }
        Ok(())
    }

    /// Waits until the new member has installed a snapshot, and has applied all but the newest
    /// writes.
    async fn catch_up(&self, cluster: &Cluster, leader: usize, member: usize) -> Result<()> {
        let caught_up = async || {
            let applied = cluster.status(member).await?.raft_applied_index;
            let last = cluster.status(leader).await?.raft_index;
            (applied + LAG_ENTRIES_MAX >= last).then_some(())
        };
        cluster.wait("it catches up", caught_up).await?;
        let installed = cluster.snapshots_installed(member);
        ensure!(installed > 0, "it needed no snapshot, so this run has no result");
        Ok(())
    }

    async fn count(&self, mut client: Client) -> Result<()> {
        let (key, range_end) = (b"/registry/".to_vec(), b"/registry0".to_vec());
        let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let found = client.kv.range(count).await?.into_inner().count;
        match u64::try_from(found)? == self.keys {
            true => Ok(()),
            false => bail!(violation(format!("the new member has {found} keys"))),
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("/registry/things/{number:08}").into_bytes()
}

/// Overwrites one key, and compacts, until no log begins early enough for a new member.
async fn purge_logs(cluster: &Cluster, leader: usize) -> Result<()> {
    let last = cluster.status(leader).await.context("the leader answers")?.raft_index;
    let mut client = cluster.client(leader).await?;
    for _ in 0..PADDING_ROUNDS_MAX {
        if cluster.member_indices().all(|member| cluster.purged(member) >= last) {
            return Ok(());
        }
        let mut revision = 0;
        for _ in 0..PADDING_PUTS {
            let (key, value) = (b"padding".to_vec(), vec![b'v'; PADDING_BYTES]);
            let answer = client.kv.put(PutRequest { key, value, ..Default::default() }).await?;
            revision = answer.into_inner().header.context("an answer has a header")?.revision;
        }
        client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    }
    bail!(violation(format!("the logs are not purged up to index {last}")))
}

/// Resets the peak memory use of a member's process, `VmHWM:`.
fn reset_peak_memory(cluster: &Cluster, member: usize) -> Result<()> {
    let pid = cluster.node(member).pid().context("the server runs")?;
    let path = format!("/proc/{pid}/clear_refs");
    fs::write(&path, "5").with_context(|| format!("write to {path}"))
}

/// Overwrites random keys, one after the other.
async fn write(
    mut client: Client,
    mut rng: StdRng,
    keys: u64,
    value_bytes: u64,
    pause: Duration,
    counters: Arc<WriteCounters>,
) -> Result<()> {
    let mut ticks = tokio::time::interval(pause);
    while !counters.done.load(Ordering::Relaxed) {
        ticks.tick().await;
        let (key, value) =
            (key(rng.random_range(0..keys)), vec![b'w'; usize::try_from(value_bytes)?]);
        let began = Instant::now();
        let put = PutRequest { key, value, ..PutRequest::default() };
        client
            .kv
            .put(put)
            .await
            .map_err(|status| violation(format!("a put failed: {}", Failure::from(status))))?;
        counters.acknowledged.fetch_add(1, Ordering::Relaxed);
        let took = u64::try_from(began.elapsed().as_millis())?;
        counters.slowest_ms.fetch_max(took, Ordering::Relaxed);
    }
    Ok(())
}

/// Promotes the member. Repeats the request, as the leader may not have seen yet that the member
/// has caught up.
async fn promote(cluster: &Cluster, leader: usize, member: usize) -> Result<()> {
    let id = cluster.id(member).await?;
    let promoted = async || {
        let mut client = cluster.client(leader).await.ok()?;
        client.cluster.member_promote(MemberPromoteRequest { id }).await.ok().map(drop)
    };
    cluster.wait("the promotion", promoted).await
}

/// Checks that all members have the same hash of all keys. That takes seconds, and no client may
/// write meanwhile.
async fn compare_hashes(cluster: &Cluster, leader: usize) -> Result<()> {
    let mut hashes = Vec::new();
    let revision = cluster.hash_kv(leader, 0).await?.hash_revision;
    for member in cluster.member_indices() {
        let applied = async || {
            let header = cluster.status(member).await?.header?;
            (header.revision == revision).then_some(())
        };
        cluster.wait("it has applied all", applied).await?;
        hashes.push(cluster.hash_kv(member, revision).await?.hash);
    }
    match hashes.iter().all(|hash| *hash == hashes[0]) {
        true => Ok(()),
        false => bail!(violation(format!("the members differ at {revision}: {hashes:x?}"))),
    }
}
