//! Runs a cluster with clients and the checker, in rounds during which faults are injected. Counts
//! the calls and events of a run, to show how much a check has covered.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::history::check::{Checker, Summary};
use crate::history::client_pool::{ClientPool, SharedState};
use crate::history::data::{Fault, Moment, Operation, Read, Round, Write};
use crate::history::inspect::inspect;
use crate::history::record;
use crate::history::wire::{self, Query, is_failure};
use crate::history::write_generator::ClientOptions;
use crate::{Cluster, Members, WAIT_TIMEOUT};

/// Log messages of a member that serves clients before it has caught up with the others. Its
/// answers may then be older than before.
const EARLY_SERVING_MESSAGES: [&str; 2] =
    ["requests wait for it", "serializable reads may return stale data"];
/// Limits the problems in a message. Thousands may have one cause.
const SHOWN_MAX: usize = 12;
/// Pause after a member has failed to return the history.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A broken guarantee, as opposed to a test that could not run.
#[derive(Debug)]
pub struct Violation(pub Vec<String>);

impl Violation {
    /// Wraps the error of a call that must not fail.
    #[expect(clippy::needless_pass_by_value, reason = "it stands where errors are mapped")]
    pub fn of(error: anyhow::Error) -> Self {
        Self(vec![format!("{error:#}")])
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = &self.0[..self.0.len().min(SHOWN_MAX)];
        write!(f, "{}", shown.join("\n  "))?;
        match self.0.len() - shown.len() {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

impl std::error::Error for Violation {}

/// A cluster with its history over all rounds. Must be used inside of a runtime: a multi-threaded
/// one if the cluster blocks while it starts a member.
pub struct ClusterTest<C = Cluster> {
    pub cluster: C,
    shared_state: Arc<SharedState>,
    checker: Checker,
    client_pool: Option<ClientPool>,
    rng: StdRng,
    faults: Vec<Fault>,
    /// Number of messages in [`EARLY_SERVING_MESSAGES`] that each member has logged.
    early_serving_counts: BTreeMap<usize, usize>,
    last: Option<(Checker, Round)>,
    /// Calls and events of all checked rounds.
    pub tally: Tally,
}

impl<C: Members> ClusterTest<C> {
    /// Wraps a cluster without data.
    pub fn new(cluster: C, seed: u64) -> Self {
        Self {
            cluster,
            shared_state: Arc::default(),
            checker: Checker::for_cluster(),
            client_pool: None,
            rng: StdRng::seed_from_u64(seed),
            faults: Vec::new(),
            early_serving_counts: BTreeMap::new(),
            last: None,
            tally: Tally::new(),
        }
    }

    /// Starts the clients of a round.
    pub fn start_clients(&mut self, options: ClientOptions) {
        let (endpoints, seed) = (self.cluster.endpoints(), self.rng.random());
        let client_pool = ClientPool::start(
            endpoints,
            options,
            seed,
            self.checker.upto() + 1,
            &self.shared_state,
        );
        self.client_pool = Some(client_pool);
    }

    /// The running clients.
    ///
    /// # Panics
    /// If no clients are running.
    pub fn client_pool(&self) -> &ClientPool {
        self.client_pool.as_ref().expect("clients are running")
    }

    /// Adds faults to the record of the round. A fault without an end lasts until
    /// [`Self::end_faults`] is called.
    pub fn add_faults(&mut self, faults: Vec<Fault>) {
        self.faults.extend(faults);
    }

    /// Records that all faults have ended.
    pub fn end_faults(&mut self) {
        let now = Some(Moment::now());
        self.faults.iter_mut().for_each(|fault| fault.until = fault.until.or(now));
    }

    /// Ends the round, after all faults have ended, and checks that all members have everything
    /// that was acknowledged or received by a watch.
    ///
    /// # Errors
    /// A [`Violation`] if a guarantee was broken.
    pub async fn check(&mut self) -> Result<Summary> {
        let mut client_pool = self.client_pool.take().context("clients were running")?;
        let mut round = client_pool.stop_workers().await;
        round.faults = std::mem::take(&mut self.faults);
        let mut inspected = self.read_history(&mut round).await;
        client_pool.stop_watches(&mut round).await;
        if inspected.is_ok() {
            inspected = self.defer_late_revisions(&mut round).await;
        }
        self.ignore_early_reads(&mut round);
        let (_, round) = self.last.insert((self.checker.clone(), round));
        inspected?;
        let summary = self.checker.check_round(round).map_err(Violation)?;
        round.count(&mut self.tally);
        self.cluster.wait_converged().await.map_err(Violation::of)?;
        Ok(summary)
    }

    /// Ends the present round, if there is one, without a check, so that it can be recorded.
    pub async fn abandon(&mut self) {
        let Some(mut client_pool) = self.client_pool.take() else { return };
        let mut round = client_pool.stop_workers().await;
        round.faults = std::mem::take(&mut self.faults);
        round.fence = self.checker.upto();
        client_pool.stop_watches(&mut round).await;
        self.last = Some((self.checker.clone(), round));
    }

    /// Moves late revisions to the next round. A write whose client has given up may be applied
    /// after the fence. It belongs to the next round if the cluster still has its revision.
    async fn defer_late_revisions(&self, round: &mut Round) -> Result<()> {
        let seen = round.watched.iter().filter_map(|watched| watched.revisions.last());
        let newest = seen.map(|revision| revision.number).max().unwrap_or(0);
        if newest <= round.fence {
            return Ok(());
        }
        let now = self.cluster.wait("a read", async || {
            let mut client = self.cluster.any_client().await.ok()?;
            Some(wire::read(&mut client, Query::newest()).await.ok()?.0.revision)
        });
        if now.await.map_err(Violation::of)? >= newest {
            for watched in &mut round.watched {
                watched.revisions.retain(|revision| revision.number <= round.fence);
            }
        }
        Ok(())
    }

    fn ignore_early_reads(&mut self, round: &mut Round) {
        for member in self.cluster.member_indices() {
            let log = self.cluster.log(member);
            let count = EARLY_SERVING_MESSAGES.iter().map(|early| log.matches(early).count()).sum();
            if self.early_serving_counts.insert(member, count).unwrap_or(0) != count {
                let reads = round.reads.iter_mut().filter(|read| read.member == Some(member));
                reads.for_each(|read| read.member = None);
                self.checker.remove_reads_before_base(round);
            }
        }
    }

    /// Saves the last round to a file, whether or not its check has passed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn record(&self, path: &Path) -> Result<()> {
        let (before, round) = self.last.as_ref().context("no round was checked yet")?;
        record::save(path, before, round)
    }

    /// Reads the whole history from random members, until one returns all of it.
    async fn read_history(&mut self, round: &mut Round) -> Result<()> {
        self.cluster.leader().await.map_err(Violation::of)?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let members: Vec<usize> = self.cluster.member_indices().collect();
            let member = *members.choose(&mut self.rng).context("there are members")?;
            let endpoint = self.cluster.endpoint(member);
            round.replayed.clear();
            round.compacted = 0;
            match inspect(&endpoint, round, &self.shared_state, &mut self.rng).await {
                // If a call was applied after the fence, another fence is needed.
                Ok(()) if is_fenced(round) || Instant::now() > deadline => return Ok(()),
                Ok(()) => {}
                // There may be no leader or a new one, or the member restarts.
                Err(error) if is_failure(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    let what = anyhow!("member {} does not answer correctly", member + 1);
                    bail!(Violation::of(error.context(what)));
                }
            }
        }
    }
}

/// Returns true if no answer is newer than the fence.
fn is_fenced(round: &Round) -> bool {
    round.reads.iter().all(|read| read.at.is_some() || read.revision <= round.fence)
}

/// Number of calls and events of each kind.
pub type Tally = BTreeMap<&'static str, u64>;

impl Round {
    /// Adds the calls and events of this round.
    pub fn count(&self, tally: &mut Tally) {
        let watches = self.watched.iter().map(|watched| &watched.revisions);
        let watches = watches.chain(self.range_watches.iter().map(|watch| &watch.seen));
        let events = watches.clone().flatten().map(|revision| revision.events.len() as u64).sum();
        let counts = [("compactions", self.compactions.len() as u64), ("events", events)];
        let calls =
            self.writes.iter().map(kind_of_write).chain(self.reads.iter().map(kind_of_read));
        let calls = calls.chain(watches.map(|_| "watches"));
        for (kind, count) in calls.map(|kind| (kind, 1)).chain(counts) {
            *tally.entry(kind).or_default() += count;
        }
    }
}

fn kind_of_write(write: &Write) -> &'static str {
    match (write.guard, write.operations.as_slice()) {
        (None, [Operation::Put { .. }]) => "puts",
        (None, [Operation::Delete { .. }]) => "deletions",
        (None, _) => "transactions",
        (Some(_), _) => "guarded writes",
    }
}

fn kind_of_read(read: &Read) -> &'static str {
    match (read.at, read.is_linearizable) {
        (Some(_), _) => "reads of the past",
        (None, true) => "reads",
        (None, false) => "serializable reads",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::model::synthetic_history;

    #[tokio::test]
    async fn a_refused_connection_is_a_failed_call_and_no_violation() {
        let endpoint = format!("http://127.0.0.1:{}", crate::free_port());
        let (mut round, mut rng) = (Round::default(), StdRng::seed_from_u64(1));
        let inspected = inspect(&endpoint, &mut round, &SharedState::default(), &mut rng).await;
        assert!(is_failure(&inspected.unwrap_err()));
    }

    #[test]
    fn every_call_is_counted_once() {
        let (round, mut tally) = (synthetic_history(1000, 1), Tally::new());
        round.count(&mut tally);
        assert_eq!(tally.values().sum::<u64>(), 1000, "{tally:?}");
    }
}
