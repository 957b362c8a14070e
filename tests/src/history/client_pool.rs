//! Clients that write, read, watch and compact, and record every answer for the
//! [`Checker`](crate::history::check::Checker).

mod clients;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::WAIT_TIMEOUT;
use crate::history::data::Round;
use crate::history::wire::Failure;
use crate::history::write_generator::{ClientOptions, WriteGenerator};
use crate::workload::{self, ClientContext, Reconnect, client_rng};
use clients::{Compactor, MemberWatcher, RangeWatcher, Reader, Writer};

/// Range of the clients' timeouts, in ms.
const TIMEOUT_MS: std::ops::Range<u64> = 300..4000;
/// Timeout of half of the calls of readers that use one member only: longer than a member may be
/// silent.
const BOUND_READER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the watches to receive the last write.
const WATCH_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for the watch of a killed member to end.
const LINGER: Duration = Duration::from_secs(3);

/// A set of running clients.
pub struct ClientPool {
    shared: Shared,
    workers: workload::ClientPool<ClientHistory>,
    /// The watches of whole members, which continue after the other clients.
    watches: workload::ClientPool<ClientHistory>,
    fence: watch::Sender<i64>,
}

/// The history of the clients.
#[derive(Debug, Default)]
pub struct ClientHistory {
    pub round: Round,
    /// Calls to a single member that failed before [`ClientPool::announce_fault`].
    pub failures: Vec<String>,
}

/// State that all clients of a pool share.
#[derive(Clone)]
struct Shared {
    revisions: Arc<SharedState>,
    options: ClientOptions,
    /// First revision that no client has seen before the round.
    from: i64,
    calls: Arc<CallCounters>,
    /// Revision at which the watches of members end.
    fence: watch::Receiver<i64>,
}

struct CallCounters {
    /// True if calls may fail.
    expects_failures: AtomicBool,
    /// Times at which each acknowledged write was sent and acknowledged.
    acknowledged: Mutex<Vec<(Instant, Instant)>>,
    write_acknowledged: Notify,
    /// Number of writes refused for lack of space.
    no_space: AtomicU64,
    /// Last revision that the watch of each member has received.
    watched: Vec<AtomicI64>,
    /// Number of reads that each member has answered.
    read: Vec<watch::Sender<u64>>,
}

impl ClientPool {
    /// Starts all clients. Must be called inside of a runtime. `from` is the first revision that no
    /// client has seen yet.
    pub fn start(
        endpoints: Vec<String>,
        options: ClientOptions,
        seed: u64,
        from: i64,
        revisions: &Arc<SharedState>,
    ) -> Self {
        revisions.observe_revision(from - 1);
        let calls = CallCounters {
            expects_failures: AtomicBool::new(!options.is_single_member),
            acknowledged: Mutex::default(),
            write_acknowledged: Notify::new(),
            no_space: AtomicU64::new(0),
            watched: endpoints.iter().map(|_| AtomicI64::new(from - 1)).collect(),
            read: endpoints.iter().map(|_| watch::channel(0).0).collect(),
        };
        let (fence_sender, fence) = watch::channel(i64::MAX);
        let (revisions, calls) = (revisions.clone(), Arc::new(calls));
        let shared = Shared { revisions, options, from, calls, fence };
        let watches = workload::ClientPool::new(endpoints.clone(), Arc::default());
        let workers = workload::ClientPool::new(endpoints, Arc::default());
        let mut pool = Self { shared, workers, watches, fence: fence_sender };
        pool.start_watches(seed);
        pool.start_workers(seed);
        pool
    }

    fn start_watches(&mut self, seed: u64) {
        // A single member that fails was killed.
        let reconnect = match self.shared.options.is_single_member {
            true => Reconnect::Never,
            false => Reconnect::ToSameMember,
        };
        for member in self.workers.members() {
            let recorder = self.recorder(&self.watches, seed, 500);
            self.watches.start(member, reconnect, MemberWatcher::new(recorder, member));
            let recorder = self.recorder(&self.workers, seed, 400 + member as u64);
            self.workers.start(member, Reconnect::ToSameMember, RangeWatcher(recorder));
        }
    }

    fn start_workers(&mut self, seed: u64) {
        let (options, reconnect) = (self.shared.options, Reconnect::ToNextMember);
        for number in 0..options.writers {
            let recorder = self.recorder(&self.workers, seed, number);
            let generator = WriteGenerator::new(options, client_rng(seed, number + 50));
            self.workers.start(number as usize, reconnect, Writer { recorder, generator });
        }
        for number in 0..options.readers {
            let recorder = self.recorder(&self.workers, seed, 100 + number);
            self.workers.start(number as usize, reconnect, Reader(recorder));
        }
        let (member, count) = options.bound_readers;
        for number in 0..count {
            let recorder = self.recorder(&self.workers, seed, 300 + number);
            let reader = Reader(Recorder { is_bound: true, ..recorder });
            self.workers.start(member, Reconnect::ToSameMember, reader);
        }
        if options.compact {
            let recorder = self.recorder(&self.workers, seed, 200);
            self.workers.start(0, reconnect, Compactor(recorder));
        }
    }

    fn recorder(
        &self,
        clients: &workload::ClientPool<ClientHistory>,
        seed: u64,
        number: u64,
    ) -> Recorder {
        let (context, shared) = (clients.context().clone(), self.shared.clone());
        Recorder { context, shared, rng: client_rng(seed, number), is_bound: false }
    }

    /// Waits until `count` writes that were sent after `moment` are acknowledged. Returns the time
    /// from `moment` to the first of these acknowledgements.
    ///
    /// # Errors
    /// If that takes longer than [`WAIT_TIMEOUT`].
    pub async fn wait_writes(&self, count: usize, moment: Instant) -> Result<Duration> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            let write_acknowledged = self.shared.calls.write_acknowledged.notified();
            let times = self.times();
            let mut later = times.iter().filter(|(sent, _)| *sent > moment).map(|(_, at)| *at);
            if later.clone().count() >= count
                && let Some(first) = later.next()
            {
                return Ok(later.fold(first, Instant::min) - moment);
            }
            let is_in_time = tokio::time::timeout_at(deadline, write_acknowledged).await.is_ok();
            ensure!(is_in_time, "{count} writes are not acknowledged within {WAIT_TIMEOUT:?}");
        }
    }

    /// Returns the longest time after `moment` without an acknowledged write: its start, relative
    /// to `moment`, and its length.
    pub fn longest_gap(&self, moment: Instant) -> (Duration, Duration) {
        let mut times: Vec<Instant> = self.times().iter().map(|(_, at)| *at).collect();
        times.retain(|at| *at >= moment);
        times.sort_unstable();
        times.insert(0, moment);
        let gaps = times.windows(2).map(|pair| (pair[0] - moment, pair[1] - pair[0]));
        gaps.max_by_key(|(_, gap)| *gap).unwrap_or_default()
    }

    /// Waits until a member has answered `count` more reads.
    ///
    /// # Errors
    /// If that takes longer than [`WAIT_TIMEOUT`].
    pub async fn wait_reads(&self, member: usize, count: u64) -> Result<()> {
        let mut read = self.shared.calls.read[member].subscribe();
        let target = *read.borrow() + count;
        let answered = timeout(WAIT_TIMEOUT, read.wait_for(|read| *read >= target));
        ensure!(answered.await.is_ok(), "{count} reads are not answered within {WAIT_TIMEOUT:?}");
        Ok(())
    }

    /// Returns how many writes were refused for lack of space.
    pub fn no_space(&self) -> u64 {
        self.shared.calls.no_space.load(Ordering::SeqCst)
    }

    fn times(&self) -> Vec<(Instant, Instant)> {
        self.shared.calls.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Announces a fault of a single member: calls that fail after this are not reported.
    pub fn announce_fault(&self) {
        self.shared.calls.expects_failures.store(true, Ordering::SeqCst);
    }

    /// Ends the writers and readers after their present calls. The watches continue.
    pub async fn stop_workers(&mut self) -> Round {
        self.workers.stop().await;
        std::mem::take(&mut self.workers.context().history().round)
    }

    /// Ends the watches when they have received everything up to the round's fence.
    pub async fn stop_watches(mut self, round: &mut Round) {
        self.fence.send_replace(round.fence);
        // The checker reports the missing revisions.
        self.watches.wait_ended(WATCH_WITHIN).await;
        self.add_watches(round);
    }

    /// Ends all clients of a single member, which is alive, and returns their history.
    pub async fn finish(mut self) -> ClientHistory {
        self.workers.stop().await;
        self.watches.stop().await;
        let mut history = std::mem::take(&mut *self.workers.context().history());
        history.failures.append(&mut self.watches.context().history().failures);
        self.add_watches(&mut history.round);
        history.round.watched.iter_mut().for_each(|watched| watched.is_cut_short = true);
        history
    }

    /// Returns the history after the single member was killed. The watch ends when it has read what
    /// was left in its connection.
    pub async fn collect_after_crash(mut self) -> ClientHistory {
        self.watches.wait_ended(LINGER).await;
        self.finish().await
    }

    fn add_watches(&self, round: &mut Round) {
        let mut watches = self.watches.context().history();
        round.watched.append(&mut watches.round.watched);
        round.findings.append(&mut watches.round.findings);
    }
}

impl CallCounters {
    fn acknowledge(&self, sent: Instant) {
        let now = Instant::now();
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).push((sent, now));
        self.write_acknowledged.notify_waiters();
    }
}

/// What a client needs to make calls and to record them.
struct Recorder {
    context: ClientContext<ClientHistory>,
    shared: Shared,
    rng: StdRng,
    /// True for a reader that uses one member only.
    is_bound: bool,
}

impl Recorder {
    async fn pause(&self) {
        if !self.shared.options.pause.is_zero() {
            sleep(self.shared.options.pause).await;
        }
    }

    /// Returns the result of a call. Clients of a cluster wait for a random time at most.
    async fn call<T>(
        &mut self,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if self.shared.options.is_single_member {
            return call.await;
        }
        let within = match self.is_bound && self.rng.random_bool(0.5) {
            true => BOUND_READER_TIMEOUT,
            false => Duration::from_millis(self.rng.random_range(TIMEOUT_MS)),
        };
        timeout(within, call).await.unwrap_or_else(|_| Err(Failure::no_response("no answer")))
    }

    /// Records the failure of a call, unless calls may fail, and returns it.
    fn report(&self, call: &str, failure: Failure) -> anyhow::Error {
        if !self.shared.calls.expects_failures.load(Ordering::SeqCst) {
            self.context.history().failures.push(format!("{call} failed: {failure}"));
        }
        failure.into()
    }
}

/// State that all clients of a run share, from which each derives what its next answer may be.
#[derive(Debug, Default)]
pub struct SharedState {
    pub next_id: AtomicU64,
    /// Newest revision that any client has received.
    pub floor: watch::Sender<i64>,
    /// Newest revision for which a client has requested a compaction.
    pub compaction: AtomicI64,
}

impl SharedState {
    pub fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub fn floor(&self) -> i64 {
        *self.floor.borrow()
    }

    /// Must be called before a compaction is requested.
    pub fn announce_compaction(&self, revision: i64) {
        self.compaction.fetch_max(revision, Ordering::SeqCst);
    }

    pub fn observe_revision(&self, revision: i64) {
        self.floor
            .send_if_modified(|floor| revision > std::mem::replace(floor, revision.max(*floor)));
    }

    /// Returns when any client has received `revision`.
    pub async fn wait_revision(&self, revision: i64) {
        let reached = self.floor.subscribe().wait_for(|floor| *floor >= revision).await.is_ok();
        assert!(reached, "the sender lives as long as this");
    }
}
