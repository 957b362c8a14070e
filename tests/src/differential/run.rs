//! Sends the steps to both servers and compares the answers. Stops at the first difference.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest,
};

use super::Step;
use super::generate::{Generator, ServerState};
use super::server::ComparedServer;
use super::step::shrink;
use super::watcher::{Change, ExpectedStream, ExpectedWatcher};
use crate::Target;

/// Number of the run's own stream. Its only watcher watches all keys from the beginning.
pub(crate) const ALL_KEYS_STREAM: usize = 1000;
/// Number of the stream for short-lived watchers, which show that all older watchers have caught
/// up.
const CANARY_STREAM: usize = 1001;
/// Limits the number of steps between two comparisons of all streams.
const COMPARE_EVERY: usize = 200;

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub left: Target,
    pub right: Target,
    /// Additional flags of the right server.
    pub right_args: Vec<String>,
    pub seed: u64,
    pub steps: usize,
    /// Limits the replays that look for a shorter list of steps. 0 keeps the list as it is.
    pub shrink_runs_max: usize,
    /// Called with the number of steps done, every 1000 steps.
    pub progress: fn(usize),
}

/// The first difference between the servers.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The steps up to the difference, or a shorter list that shows it as well.
    pub steps: Vec<Step>,
    /// Index of the step in the original run.
    pub at: usize,
    pub what: String,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "difference at step {}, shown by these {}:", self.at, self.steps.len())?;
        for step in &self.steps {
            writeln!(f, "{step}")?;
        }
        write!(f, "{}", self.what)
    }
}

/// Number of comparisons of each kind of answer. Shows if a run has compared hardly anything but
/// errors.
pub type Compared = BTreeMap<String, usize>;

/// Runs the plan.
///
/// # Errors
/// If the run itself fails: a server does not start, or ends.
pub fn run(plan: &Plan) -> Result<Result<Compared, Difference>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut pair = ServerPair::start(plan).await?;
        let mut generator = Generator::new(plan.seed);
        let mut steps = Vec::new();
        for index in 0..plan.steps {
            let step = generator.next(pair.view());
            steps.push(step.clone());
            let last = index + 1 == plan.steps;
            if let Err(difference) = pair.step(index, &step, last).await {
                pair.check_alive()?;
                drop(pair);
                let what = format!("{difference:#}");
                let difference = Difference { steps, at: index, what };
                return Ok(Err(shrink(plan, difference).await?));
            }
            if (index + 1) % 1000 == 0 {
                (plan.progress)(index + 1);
            }
        }
        Ok(Ok(pair.compared))
    })
}

/// Runs a given list of steps. The inner result has the difference.
pub(crate) async fn replay(plan: &Plan, steps: &[Step]) -> Result<Result<()>> {
    let mut pair = ServerPair::start(plan).await?;
    for (index, step) in steps.iter().enumerate() {
        let outcome = pair.step(index, step, index + 1 == steps.len()).await;
        if outcome.is_err() {
            return Ok(outcome);
        }
    }
    Ok(Ok(()))
}

/// The two servers, and the state on which they agree.
struct ServerPair {
    left: ComparedServer,
    right: ComparedServer,
    revision: i64,
    compacted: i64,
    /// True if a compaction may still run in the background.
    compacting: bool,
    streams: BTreeMap<usize, ExpectedStream>,
    history: Vec<Change>,
    compared: Compared,
}

impl ServerPair {
    async fn start(plan: &Plan) -> Result<Self> {
        let left = ComparedServer::start("left", plan.left, &[]).await?;
        let right = ComparedServer::start("right", plan.right, &plan.right_args).await?;
        let mut pair = Self {
            left,
            right,
            revision: 1,
            compacted: -1,
            compacting: false,
            streams: BTreeMap::new(),
            history: Vec::new(),
            compared: Compared::new(),
        };
        let zero = b"\0".to_vec();
        let request = WatchCreateRequest {
            key: zero.clone(),
            range_end: zero,
            prev_kv: true,
            ..Default::default()
        };
        pair.watch_create(ALL_KEYS_STREAM, &request).await?;
        Ok(pair)
    }

    fn view(&self) -> ServerState {
        let own = |stream: &usize| *stream < ALL_KEYS_STREAM;
        let watchers = self
            .streams
            .iter()
            .filter(|(stream, _)| own(stream))
            .flat_map(|(stream, expected)| expected.watchers.keys().map(|id| (*stream, *id)));
        let watchers = watchers.collect();
        ServerState { revision: self.revision, compacted: self.compacted, watchers }
    }

    fn check_alive(&mut self) -> Result<()> {
        for side in [&mut self.left, &mut self.right] {
            let (name, tail) = (side.name.clone(), side.node.log_tail());
            ensure!(side.node.is_running(), "{name} has ended:\n{tail}");
        }
        Ok(())
    }

    /// Runs one step. The error describes the difference.
    async fn step(&mut self, index: usize, step: &Step, last: bool) -> Result<()> {
        match step {
            Step::Compact(request) => {
                self.wait_compaction().await?;
                self.compare_streams().await?;
                self.wait_watchers_synced().await?;
                if self.has_deleted_and_put(request.revision) {
                    return Ok(());
                }
                let answer = self.call(index, step).await?;
                if !answer.starts_with("error") {
                    self.compacted = request.revision;
                    self.compacting = !request.physical;
                }
            }
            Step::ScriptCommand(line) => {
                if line.starts_with("alarm activate corrupt") {
                    // With this alarm, the end of a compaction cannot be observed.
                    self.wait_compaction().await?;
                }
                self.call(index, step).await?;
                // An election's response has the header of an earlier call than its last one, so a
                // read gets the current revision.
                let key = b"nothing".to_vec();
                let read = Step::Range(RangeRequest { key, ..RangeRequest::default() });
                self.call(index, &read).await?;
            }
            Step::HashKv(_) => {
                self.wait_compaction().await?;
                self.call(index, step).await?;
            }
            Step::WatchCreate { stream, request } => {
                let expected = self.streams.entry(*stream).or_default();
                if !expected.canceled_by_compaction.contains(&request.watch_id) {
                    self.watch_create(*stream, request).await?;
                }
            }
            Step::WatchCancel { stream, id } => self.watch_cancel(*stream, *id).await?,
            Step::WatchProgress { stream } => self.progress(*stream).await?,
            Step::WatchClose { stream } => {
                self.compare_streams().await?;
                // Events that are not expected would arrive before the progress report.
                self.progress(*stream).await?;
                self.streams.remove(stream);
                self.left.streams.remove(stream);
                self.right.streams.remove(stream);
            }
            _ => {
                self.call(index, step).await?;
            }
        }
        if last || index % COMPARE_EVERY == COMPARE_EVERY - 1 {
            self.compare_streams().await?;
        }
        if last {
            self.progress_of_all().await?;
        }
        Ok(())
    }

    /// Returns true if the transaction of a revision has both deleted and put a key.
    fn has_deleted_and_put(&self, revision: i64) -> bool {
        let since = self.history.iter().rev().take_while(|change| change.revision >= revision);
        let changes: Vec<_> = since.filter(|change| change.revision == revision).collect();
        let put = |key: &[u8]| changes.iter().any(|change| !change.deleted && change.key == key);
        changes.iter().any(|change| change.deleted && put(&change.key))
    }

    /// Sends the same call to both servers. Returns the answer, which must be the same.
    async fn call(&mut self, index: usize, step: &Step) -> Result<String> {
        let (left, right) = (self.left.call(index, step), self.right.call(index, step));
        let ((left, revision), (right, _)) = tokio::join!(left, right);
        self.revision = self.revision.max(revision);
        self.ensure_equal(&left, &right)?;
        // Count errors by their text, and other answers by the name of the call.
        let error = left.starts_with("error");
        let kind = if error { &left } else { left.split(' ').next().unwrap_or_default() };
        self.count(kind, 1);
        Ok(left)
    }

    fn count(&mut self, kind: &str, times: usize) {
        *self.compared.entry(kind.to_owned()).or_default() += times;
    }

    fn ensure_equal(&self, left: &str, right: &str) -> Result<()> {
        let (a, b) = (&self.left.name, &self.right.name);
        ensure!(left == right, "--- {a}\n{left}\n--- {b}\n{right}");
        Ok(())
    }

    async fn watch_create(&mut self, stream: usize, request: &WatchCreateRequest) -> Result<()> {
        let now = self.revision;
        let left = self.left.create(stream, request, now);
        let right = self.right.create(stream, request, now);
        let (left, right) = tokio::join!(left, right);
        let ((id, left), (_, right)) = (left?, right?);
        self.ensure_equal(&left, &right)?;
        self.count(if id == -1 { "watchers refused" } else { "watchers" }, 1);
        let from = if request.start_revision == 0 { now + 1 } else { request.start_revision };
        let expected = self.streams.entry(stream).or_default();
        if id == -1 {
            return Ok(());
        }
        if from < self.compacted {
            expected.canceled_by_compaction.insert(id);
            self.wait_canceled(stream, id).await?;
            return self.compare_watcher(stream, id);
        }
        expected.watchers.insert(id, ExpectedWatcher { request: request.clone(), from });
        Ok(())
    }

    async fn watch_cancel(&mut self, stream: usize, id: i64) -> Result<()> {
        let expected = self.streams.entry(stream).or_default();
        if expected.canceled_by_compaction.contains(&id) {
            return Ok(());
        }
        let known = expected.watchers.contains_key(&id);
        // Wait for all earlier events, so that they arrive before the cancellation.
        if known {
            self.compare_streams().await?;
        }
        for side in [&mut self.left, &mut self.right] {
            let request = WatchCancelRequest { watch_id: id };
            side.stream(stream).stream.send(Some(RequestUnion::CancelRequest(request)))?;
        }
        if known {
            self.wait_canceled(stream, id).await?;
            self.compare_watcher(stream, id)?;
            self.streams.entry(stream).or_default().watchers.remove(&id);
        }
        Ok(())
    }

    async fn wait_canceled(&mut self, stream: usize, id: i64) -> Result<()> {
        let now = self.revision;
        for side in [&mut self.left, &mut self.right] {
            side.wait(stream, now, "a cancellation", |log| {
                log.watchers.get(&id).is_some_and(|watcher| watcher.canceled)
            })
            .await?;
        }
        Ok(())
    }

    /// Compares the progress reports of a stream, if etcd sends any for it.
    async fn progress(&mut self, stream: usize) -> Result<()> {
        let now = self.revision;
        if self.streams.get(&stream).is_some_and(|expected| expected.reports_progress(now)) {
            for side in [&mut self.left, &mut self.right] {
                side.progress(stream, now).await?;
            }
            // All events up to the reported revision have arrived.
            self.compare_everything().await?;
            self.compare_stream(stream)?;
        }
        Ok(())
    }

    /// Waits until every watcher has received all of its events, and compares them.
    async fn compare_streams(&mut self) -> Result<()> {
        self.compare_everything().await?;
        let streams: Vec<usize> = self.streams.keys().copied().collect();
        for number in streams {
            let expected = self.streams.get(&number).cloned().unwrap_or_default();
            for (id, watched) in &expected.watchers {
                let Some(last) = watched.last_expected(&self.history) else { continue };
                let what = format!("the event of revision {last} for watcher {id}");
                for side in [&mut self.left, &mut self.right] {
                    side.wait(number, self.revision, &what, |log| {
                        log.watchers.get(id).is_some_and(|watcher| watcher.has_revision(last))
                    })
                    .await?;
                }
            }
            self.compare_stream(number)?;
        }
        Ok(())
    }

    /// Compares the run's own watcher, and adds its events to the history.
    async fn compare_everything(&mut self) -> Result<()> {
        let now = self.revision;
        for side in [&mut self.left, &mut self.right] {
            side.wait(ALL_KEYS_STREAM, now, "an event of the watcher of everything", |log| {
                now == 1 || log.watchers.values().all(|watcher| watcher.has_revision(now))
            })
            .await?;
        }
        let changes = std::mem::take(&mut self.left.stream(ALL_KEYS_STREAM).log.changes);
        self.right.stream(ALL_KEYS_STREAM).log.changes.clear();
        self.history.extend(changes);
        self.compare_stream(ALL_KEYS_STREAM)
    }

    fn compare_stream(&mut self, number: usize) -> Result<()> {
        let ids: Vec<i64> = self.left.stream(number).log.watchers.keys().copied().collect();
        ids.into_iter().try_for_each(|id| self.compare_watcher(number, id))
    }

    /// Compares what a watcher has received on both servers, and then drops it.
    fn compare_watcher(&mut self, number: usize, id: i64) -> Result<()> {
        let mut received = [&mut self.left, &mut self.right].map(|side| {
            let watcher = side.stream(number).log.watchers.get_mut(&id);
            watcher.map(|log| std::mem::take(&mut log.items)).unwrap_or_default()
        });
        if received[0] == received[1] {
            let kind = if number == ALL_KEYS_STREAM { "changes" } else { "watch events" };
            self.count(kind, received[0].len());
            return Ok(());
        }
        let same = received[0].iter().zip(&received[1]).take_while(|(a, b)| a == b).count();
        for items in &mut received {
            items.drain(..same);
        }
        let mut what = format!("watcher {id} of stream s{number} receives");
        for (side, items) in [&self.left, &self.right].iter().zip(&received) {
            let _ =
                write!(what, "\n--- {}, after {same} the same\n{}", side.name, items.join("\n"));
        }
        anyhow::bail!(what)
    }

    /// Waits until no watcher is behind. A younger watcher that has caught up shows that.
    async fn wait_watchers_synced(&mut self) -> Result<()> {
        if self.revision == 1 {
            return Ok(());
        }
        let start_revision = self.revision;
        let zero = b"\0".to_vec();
        let request = WatchCreateRequest {
            key: zero.clone(),
            range_end: zero,
            start_revision,
            ..Default::default()
        };
        self.watch_create(CANARY_STREAM, &request).await?;
        self.compare_streams().await?;
        let canary =
            self.streams.get(&CANARY_STREAM).and_then(|expected| expected.watchers.keys().next());
        let id = *canary.context("the canary was just created")?;
        self.watch_cancel(CANARY_STREAM, id).await?;
        self.progress_of_all().await
    }

    async fn progress_of_all(&mut self) -> Result<()> {
        let streams: Vec<usize> = self.streams.keys().copied().collect();
        for stream in streams {
            self.progress(stream).await?;
        }
        Ok(())
    }

    /// Waits until a compaction has also ended in the background: the same compaction is sent again
    /// as a physical one, which the servers refuse, but only after that end.
    async fn wait_compaction(&mut self) -> Result<()> {
        if std::mem::take(&mut self.compacting) {
            let request = CompactionRequest { revision: self.compacted, physical: true };
            self.call(0, &Step::Compact(request)).await?;
        }
        Ok(())
    }
}
