//! `kvjepsen memory`: writes much data into a small working set; the server's memory must stay
//! bounded.
//!
//! Clients overwrite random keys. One compacts like the Kubernetes API server: each time up to the
//! revision of the time before. The limit applies to the kernel's record of the highest memory use
//! of the process (`VmHWM`), so that no peak between two samples is missed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use harness::history::wire::Failure;
use harness::{Client, Node, NodeOptions, Target, WAIT_TIMEOUT};
use proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

use crate::common::{CommonArgs, memory_mb, runtime, violation};
use crate::print::progress;

const EXAMPLES: &str = "\
Examples:
  kvjepsen memory                                      5 GB, as it should be run: a release build
  kvjepsen memory --total-mb 500 --compact-every-s 2   a short run
  kvjepsen memory --target etcd                        measure etcd

Take a release build (cargo build --release): others use more memory.";

const PROGRESS_EVERY: Duration = Duration::from_secs(15);
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
/// Delay before a request is repeated that was refused because the server is busy.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Required number; a run with fewer compactions proves too little, and fails.
const COMPACTIONS_MIN: u64 = 5;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Memory {
    /// Megabytes of values to write
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..))]
    total_mb: u64,
    /// Megabytes of live values
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    working_set_mb: u64,
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u64).range(64..=1_000_000))]
    value_bytes: u64,
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=1000))]
    clients: u64,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    compact_every_s: u64,
    /// Limit for the memory of the server, in MB
    #[arg(long, default_value_t = 200)]
    rss_max_mb: u64,
    #[arg(long, default_value = "kvd")]
    target: Target,
    #[command(flatten)]
    common: CommonArgs,
}

/// State that the tasks of a run share.
#[derive(Debug, Default)]
struct RunState {
    started: AtomicU64,
    written_bytes: AtomicU64,
    busy: AtomicU64,
    revision: AtomicI64,
    compactions: AtomicU64,
    done: AtomicBool,
}

impl Memory {
    pub(crate) fn run(&self) -> Result<String> {
        let seed = self.common.seed("memory");
        let options = self.common.node_options(NodeOptions::new(self.target));
        let mut node = Node::start(options)?;
        let runtime = runtime()?;
        let started = Instant::now();
        let result = runtime.block_on(self.write_all(&node, seed));
        if result.is_err() {
            progress(&node.log_tail());
        }
        let (state, median_mb) = result?;
        let took = started.elapsed();
        let peak_mb = memory_mb(&node, "VmHWM:")?;
        node.stop()?;
        let gigabytes = state.written_bytes.load(Ordering::Relaxed) as f64 / 1e9;
        let compactions = state.compactions.load(Ordering::Relaxed);
        let summary = format!(
            "{gigabytes:.2} GB written into {} MB in {took:.0?}, {compactions} compactions, {} \
             puts had to wait; memory: median {median_mb} MB, peak {peak_mb} MB; seed {seed}",
            self.working_set_mb,
            state.busy.load(Ordering::Relaxed),
        );
        ensure!(compactions >= COMPACTIONS_MIN, "{summary}: too few compactions for a result");
        if peak_mb >= self.rss_max_mb {
            bail!(violation(format!("{summary}; allowed are {} MB", self.rss_max_mb)));
        }
        Ok(summary)
    }

    /// Writes all data. Returns the counters, and the median of the memory in use in MB.
    async fn write_all(&self, node: &Node, seed: u64) -> Result<(Arc<RunState>, u64)> {
        let state = Arc::new(RunState::default());
        let keys = (self.working_set_mb * 1_000_000).div_ceil(self.value_bytes);
        let puts = (self.total_mb * 1_000_000).div_ceil(self.value_bytes).max(keys);
        let mut writers = JoinSet::new();
        for number in 0..self.clients {
            let client = Client::connect(&node.endpoint()).await?;
            let rng = StdRng::seed_from_u64(seed ^ number);
            let options = WriterOptions { keys, puts, value_bytes: self.value_bytes as usize };
            writers.spawn(write(client, rng, options, state.clone()));
        }
        let client = Client::connect(&node.endpoint()).await?;
        let interval = Duration::from_secs(self.compact_every_s);
        let compactor = tokio::spawn(compact(client, interval, state.clone()));
        let (mut samples, mut reported) = (Vec::new(), Instant::now());
        while !writers.is_empty() {
            tokio::select! {
                Some(done) = writers.join_next() => done??,
                () = tokio::time::sleep(SAMPLE_EVERY) => samples.push(memory_mb(node, "VmRSS:")?),
            }
            if reported.elapsed() > PROGRESS_EVERY {
                reported = Instant::now();
                progress(&format!(
                    "{} MB written, memory {} MB",
                    state.written_bytes.load(Ordering::Relaxed) / 1_000_000,
                    memory_mb(node, "VmRSS:")?
                ));
            }
        }
        state.done.store(true, Ordering::Relaxed);
        compactor.await??;
        let mut client = Client::connect(&node.endpoint()).await?;
        let found = client.kv.range(count_all()).await?.into_inner().count;
        if found != i64::try_from(keys)? {
            bail!(violation(format!("{found} keys are there, {keys} were written")));
        }
        samples.sort_unstable();
        Ok((state, samples.get(samples.len() / 2).copied().unwrap_or_default()))
    }
}

#[derive(Clone, Copy)]
struct WriterOptions {
    keys: u64,
    puts: u64,
    value_bytes: usize,
}

/// Writes every key once, in order and shared among the writers, then random ones.
async fn write(
    mut client: Client,
    mut rng: StdRng,
    options: WriterOptions,
    state: Arc<RunState>,
) -> Result<()> {
    let mut value = vec![0; options.value_bytes];
    rng.fill(&mut value[..]);
    loop {
        let number = state.started.fetch_add(1, Ordering::Relaxed);
        if number >= options.puts {
            return Ok(());
        }
        let key = if number < options.keys { number } else { rng.random_range(0..options.keys) };
        value[..8].copy_from_slice(&number.to_le_bytes());
        let request = PutRequest {
            key: format!("/registry/things/{key:08}").into(),
            value: value.clone(),
            ..PutRequest::default()
        };
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match client.kv.put(request.clone()).await.map_err(Failure::from) {
                Ok(answer) => {
                    let header = answer.into_inner().header.context("an answer has a header")?;
                    state.revision.fetch_max(header.revision, Ordering::Relaxed);
                    break;
                }
                Err(refusal) if refusal.is_busy() && Instant::now() < deadline => {
                    state.busy.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                Err(failure) => return Err(violation(format!("a put failed: {failure}"))),
            }
        }
        state.written_bytes.fetch_add(options.value_bytes as u64, Ordering::Relaxed);
    }
}

async fn compact(mut client: Client, interval: Duration, state: Arc<RunState>) -> Result<()> {
    let (mut revision, mut last_compaction) = (0, Instant::now());
    while !state.done.load(Ordering::Relaxed) {
        tokio::time::sleep(SAMPLE_EVERY).await;
        if last_compaction.elapsed() < interval {
            continue;
        }
        last_compaction = Instant::now();
        let before = std::mem::replace(&mut revision, state.revision.load(Ordering::Relaxed));
        if before > 0 {
            let request = CompactionRequest { revision: before, physical: false };
            match client.kv.compact(request).await.map_err(Failure::from) {
                Ok(_) => _ = state.compactions.fetch_add(1, Ordering::Relaxed),
                Err(refusal) if refusal.is_busy() || refusal.is_compacted() => {}
                Err(failure) => return Err(violation(format!("a compaction failed: {failure}"))),
            }
        }
    }
    Ok(())
}

fn count_all() -> RangeRequest {
    RangeRequest {
        key: b"/registry/".to_vec(),
        range_end: b"/registry0".to_vec(),
        count_only: true,
        ..RangeRequest::default()
    }
}
