//! `check perf|datascale`: measures with puts of its own whether a cluster is fast and large
//! enough. The puts come from concurrent clients. Each client waits for the response before its
//! next put.

mod datascale;
mod perf;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::suggest::kvctl;
use base::text;
use clap::{Args, Subcommand};
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    RangeRequest,
};
use tokio::task::JoinSet;

use crate::failure::{Exit, Failure, connection_error, server_text};
use crate::go;
use crate::keys::{Keys, prefix_end};
use crate::operations::lease::Signals;
use crate::options::{GlobalArgs, Options};
use crate::print::{self, Progress, Unit};
use crate::session::{CallKind, Connection, Session};

#[derive(Args, Debug)]
#[command(
    infer_subcommands = true,
    after_help = "A check writes its keys under its own prefix, and deletes them at the end.

Examples:
  kvctl check perf                       150 puts per second for a minute
  kvctl check perf --load m --duration 10s
  kvctl check datascale --auto-compact   memory for 10,000 keys"
)]
pub(crate) struct Check {
    #[command(subcommand)]
    command: Option<CheckCommand>,
}

#[derive(Subcommand, Debug)]
enum CheckCommand {
    /// Check the performance of the cluster
    ///
    /// The check passes if no put fails, the rate is above 90 % of the planned one, no put takes
    /// longer than 500 ms, and the standard deviation is at most 100 ms.
    Perf(perf::Perf),
    /// Measure the memory that an endpoint needs for a set of keys
    ///
    /// The memory is read from the page /metrics of the first endpoint.
    Datascale(datascale::Datascale),
}

impl Check {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        match self.command {
            None => super::help::group("check"),
            Some(CheckCommand::Perf(perf)) => perf.run(globals).await,
            Some(CheckCommand::Datascale(datascale)) => datascale.run(globals).await,
        }
    }
}

/// Size of a check's workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadSize {
    Small,
    Medium,
    Large,
    ExtraLarge,
}

/// Options of both checks.
#[derive(Args, Debug)]
struct CheckArgs {
    /// Size of the workload: s(small), m(medium), l(large), xl(xLarge)
    #[arg(long, default_value = "s", value_name = "SIZE")]
    load: String,
    /// Compact the history when the check is over
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the endpoints when the check is over
    #[arg(long)]
    auto_defrag: bool,
}

impl CheckArgs {
    fn size(&self) -> Result<LoadSize, Failure> {
        match self.load.as_str() {
            "s" | "small" => Ok(LoadSize::Small),
            "m" | "medium" => Ok(LoadSize::Medium),
            "l" | "large" => Ok(LoadSize::Large),
            "xl" | "xLarge" => Ok(LoadSize::ExtraLarge),
            other => {
                let message = format!("unknown load option {other}; pass --load s, m, l or xl");
                Err(Failure::new(Exit::BadFeature, message))
            }
        }
    }

    /// Compacts and defragments after the check's keys are deleted, if the options say so.
    async fn compact_and_defrag(
        &self,
        session: &mut Session,
        options: &Options,
        deleted: &DeleteRangeResponse,
    ) -> Result<(), Failure> {
        if self.auto_compact {
            let revision = deleted.header.as_ref().map_or(0, |header| header.revision);
            let request = CompactionRequest { revision, physical: true };
            let call = session
                .call(CallKind::UnboundedWrite, |to| async move { to.kv().compact(request).await });
            call.await?;
            print::line(&format!("Compacted with revision {revision}"))?;
        }
        if self.auto_defrag {
            for endpoint in &options.endpoints {
                let shown = go::quote(endpoint.as_bytes());
                print::line(&format!("Defragmenting {shown}"))?;
                let mut session = Session::open(options.for_endpoint(endpoint)).await?;
                let call = session.call(CallKind::UnboundedWrite, |to| async move {
                    to.maintenance().defragment(DefragmentRequest {}).await
                });
                call.await?;
                print::line(&format!("Defragmented {shown}"))?;
            }
        }
        Ok(())
    }
}

/// Fails if the prefix has keys, because the check would count and delete them.
async fn check_prefix_is_unused(
    session: &mut Session,
    prefix: &str,
    quote: &str,
) -> Result<(), Failure> {
    let keys = Keys::of(&[prefix.into()], true, false)?;
    let request =
        RangeRequest { key: keys.key, range_end: keys.range_end, limit: 1, ..Default::default() };
    if session.range(request).await?.kvs.is_empty() {
        return Ok(());
    }
    let shown = go::quote(prefix.as_bytes());
    let has = format!("prefix {shown} has keys");
    let prefix = text::shell_word(prefix);
    let delete = kvctl(format!("del --prefix {prefix}"));
    let message = format!("{has}; pass another --prefix, or '{delete}' first");
    let words = format!("{has}. Delete with {quote}etcdctl del --prefix {prefix}{quote} first");
    Err(Failure::new(Exit::InvalidInput, message).etcdctl(words))
}

async fn delete_keys(session: &mut Session, prefix: &str) -> Result<DeleteRangeResponse, Failure> {
    let (key, range_end) = (prefix.as_bytes().to_vec(), prefix_end(prefix.as_bytes()));
    let request = DeleteRangeRequest { key, range_end, prev_kv: false };
    let call = session.call(CallKind::UnboundedWrite, |to| {
        let request = request.clone();
        async move { to.kv().delete_range(request).await }
    });
    call.await
}

/// Maximum number of connections. More clients share them.
const CONNECTIONS_MAX: usize = 50;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Times at which puts are due, in order, until `None`.
trait Schedule: Send + 'static {
    fn next(&mut self) -> Option<Instant>;
    /// Number of puts to come.
    fn count(&self) -> u64;
}

/// Rows whose keys have a common prefix and random bytes behind it, as in etcdctl.
#[derive(Clone)]
struct RowGenerator {
    prefix: String,
    key_length: usize,
    value_length: usize,
}

impl RowGenerator {
    fn put(&self) -> PutRequest {
        let mut key = self.prefix.clone().into_bytes();
        key.extend_from_slice(&rand::random::<u64>().to_be_bytes());
        key.resize(self.prefix.len() + self.key_length, 0);
        PutRequest { key, value: vec![0; self.value_length], ..PutRequest::default() }
    }
}

/// Latency of each successful put, and the number of failed ones by error.
#[derive(Default)]
struct LoadResult {
    latencies: Vec<Duration>,
    errors: BTreeMap<String, usize>,
    took: Duration,
}

/// Opens connections for so many clients, spread over the endpoints.
async fn open_connections(options: &Options, clients: usize) -> Result<Vec<Connection>, Failure> {
    let mut connections = Vec::new();
    for index in 0..clients.min(CONNECTIONS_MAX) {
        let mut options = options.clone();
        let count = options.endpoints.len().max(1);
        options.endpoints.rotate_left(index % count);
        connections.push(Session::open(options).await?.connection().clone());
    }
    Ok(connections)
}

/// Makes all puts of a schedule.
async fn run_clients(
    connections: &[Connection],
    clients: usize,
    rows: &RowGenerator,
    schedule: impl Schedule,
) -> LoadResult {
    let begun = Instant::now();
    let all = schedule.count();
    let schedule = Arc::new(Mutex::new(schedule));
    let done = Arc::new(AtomicU64::new(0));
    let mut workers = JoinSet::new();
    for index in 0..clients {
        let connection = connections[index % connections.len()].clone();
        workers.spawn(work(connection, rows.clone(), schedule.clone(), done.clone()));
    }
    let mut progress = Progress::new("writing", Unit::Keys);
    let mut outcome = LoadResult::default();
    loop {
        let worker = tokio::select! {
            worker = workers.join_next() => worker,
            () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                progress.update(done.load(Ordering::Relaxed), all);
                continue;
            }
        };
        let Some(worker) = worker else { break };
        let worker = worker.expect("no task panics: that ends the process");
        outcome.latencies.extend(worker.latencies);
        for (error, count) in worker.errors {
            *outcome.errors.entry(error).or_default() += count;
        }
    }
    outcome.took = begun.elapsed();
    outcome
}

async fn work(
    connection: Connection,
    rows: RowGenerator,
    schedule: Arc<Mutex<impl Schedule>>,
    done: Arc<AtomicU64>,
) -> LoadResult {
    let mut outcome = LoadResult::default();
    let next = || schedule.lock().unwrap_or_else(PoisonError::into_inner).next();
    while let Some(due) = next() {
        tokio::time::sleep_until(due.into()).await;
        let begun = Instant::now();
        match connection.kv().put(rows.put()).await {
            Ok(_) => outcome.latencies.push(begun.elapsed()),
            Err(status) => {
                let why = connection_error(&status).unwrap_or_else(|| server_text(&status));
                *outcome.errors.entry(why).or_default() += 1;
            }
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
    outcome
}

/// Returns the error of a check that a signal has ended.
fn interrupted() -> Failure {
    Failure::new(Exit::Error, "interrupted; the check has no result, and its keys are deleted")
}

/// Runs a step of the cleanup, which has no time limit, until a signal arrives.
async fn until_signal<T>(
    signals: &mut Signals,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        result = step => result,
        () = signals.next() => {
            Err(Failure::new(Exit::Error, "interrupted; keys of the check may be left"))
        }
    }
}
