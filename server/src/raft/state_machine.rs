//! openraft's state machine: applies committed entries, publishes their events and answers
//! proposals.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures_core::Stream;
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftLogReader as _, RaftSnapshotBuilder, Snapshot};
use proto::internal::Command;
use store::boot::Installation;
use store::mutants::{Bug, injected};
use store::mvcc::{ApplyInput, ApplyResult, RevisionEvents, Store};
use store::{Fatal, LogId, thresholds};
use tokio::sync::OwnedMutexGuard;
use tokio_stream::StreamExt;

use super::log::Log;
use super::proposals::command::{Outcome, Proposal};
use super::proposals::forwarded::ForwardedProposals;
use super::proposals::requests::{CompletionQueues, ProposalWaiter};
use super::types::{self, Types};
use crate::auth::Authorizer;
use crate::history::History;
use crate::lease::Lessor;
use crate::memory::responses;
use crate::observer;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::snapshots::{SnapshotInfo, Snapshots};
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::slow;
use crate::watch::Hub;

/// After each mebibyte that was applied: time limit of one wait for a checkpoint to free memory,
/// and the most waits while more rows than `RECENT_PERCENT_MAX` are in memory.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(1);
const APPLY_WAITS_MAX: usize = 30;

/// A verified snapshot file. It is opened by the code that sends or installs it.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    pub path: PathBuf,
    /// The state of the file, if it was [prepared](super::peer::install).
    pub prepared: PreparedState,
}

/// The only writer of the store.
pub struct StateMachine {
    pub store_handle: Arc<StoreHandle>,
    pub hub: Arc<Hub>,
    pub history: Arc<History>,
    pub lessor: Arc<Lessor>,
    pub authorizer: Arc<Authorizer>,
    pub completion_queues: Arc<CompletionQueues>,
    pub forwarded: Arc<ForwardedProposals>,
    pub snapshots: Arc<Snapshots>,
    pub waker: MaintenanceWaker,
    /// Bytes of rows in memory above which applying waits for a checkpoint.
    pub backlog_bytes_max: usize,
    /// Bytes of rows in memory above which the member stops, if waiting has not helped.
    pub fatal_backlog_bytes: usize,
    /// Bytes of commands applied since the rows in memory were last checked. They are added up over
    /// several calls of `apply`, because members that catch up, and slow ones, get their entries a
    /// few at a time. Results of commands are not counted.
    pub written_bytes: usize,
    /// Keys that were put or deleted since applying last yielded.
    pub changes: usize,
}

/// The receiver of an entry's result.
enum Recipient {
    Responder(ApplyResponder<Types>),
    /// A client of this member whose proposal was forwarded to the leader.
    Forwarded(ProposalWaiter),
}

impl Recipient {
    fn send(self, outcome: Outcome) {
        match self {
            Self::Responder(responder) => responder.send(outcome),
            Self::Forwarded(waiter) => waiter.applied(outcome),
        }
    }
}

fn decode(id: LogId, proposal: &Proposal) -> io::Result<Command> {
    proposal.command().map_err(|error| {
        let what = format!("log entry {id} is not a command: {error}");
        io::Error::new(io::ErrorKind::InvalidData, what)
    })
}

impl StateMachine {
    /// Applies the committed entries of the log at a start. openraft would do that with 64 entries in
    /// memory at a time, whatever their size.
    pub async fn replay(&mut self, log: &mut Log) -> io::Result<()> {
        // openraft's index of an entry is the log's index of the one before.
        let unapplied = self.store_handle.load().applied().index..log.committed_index();
        if unapplied.is_empty() {
            return Ok(());
        }
        let entries = log.entries_stream(unapplied).await;
        let history = &*self.history.clone();
        let paced = entries.then(|entry| async move {
            history.wait_for_room().await;
            Ok((entry?, None))
        });
        self.apply(pin!(paced)).await
    }

    /// Applies an entry, and adds its results to the batch.
    async fn apply_entry(
        &mut self,
        store: &Arc<Store>,
        (entry, responder): EntryResponder<Types>,
        batch: &mut ApplyBatch,
    ) -> io::Result<()> {
        let id = types::log_id(&entry.log_id);
        batch.began.get_or_insert_with(Instant::now);
        let proposal = match &entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal),
            _ => None,
        };
        let applied = match &entry.payload {
            EntryPayload::Normal(proposal) => {
                // The leader has a responder for a forwarded proposal too, but not its client.
                let has_client = match proposal.origin() {
                    Some((origin, number)) => self.forwarded.has_waiter(origin, number),
                    None => responder.is_some(),
                };
                let response_bytes_max = has_client.then(responses::bytes_max);
                self.apply_command(store, id, decode(id, proposal)?, response_bytes_max).await?
            }
            EntryPayload::Membership(membership) => {
                let membership = types::membership_message(membership);
                store.apply(id, ApplyInput::Membership(&membership)).map_err(io::Error::other)?
            }
            EntryPayload::Blank => store.apply(id, ApplyInput::Blank).map_err(io::Error::other)?,
        };
        if let Some(observer) = observer::get() {
            observer.applied(id, proposal.map_or(&[], Proposal::command_bytes), &applied, store);
        }
        batch.changes += applied.events.iter().map(|it| it.events.len()).sum::<usize>();
        batch.events.extend(applied.events);
        batch.written_bytes += proposal.map_or(0, Proposal::command_len);
        let forwarded = || self.forwarded.take(proposal?).map(Recipient::Forwarded);
        if let Some(recipient) = responder.map(Recipient::Responder).or_else(forwarded) {
            let outcome = Outcome(applied.has_all_rows.then_some(applied.outcome));
            batch.answer_bytes += outcome.held_bytes();
            batch.answers.push((recipient, outcome));
        }
        Ok(())
    }

    async fn apply_command(
        &self,
        store: &Arc<Store>,
        id: LogId,
        mut command: Command,
        response_bytes_max: Option<usize>,
    ) -> io::Result<ApplyResult> {
        let began = Instant::now();
        let applied;
        if store.apply_would_block(&command) {
            (command, applied) =
                apply_on_blocking_thread(store.clone(), id, command, response_bytes_max).await?;
        } else {
            applied = store.apply_within(id, ApplyInput::Command(&command), response_bytes_max);
        }
        let (applied, took) = (applied.map_err(io::Error::other)?, began.elapsed());
        METRICS.count_command(&command, &applied, took);
        slow::log_slow_command(&command, &applied, took);
        self.lessor.applied(&command, &applied.outcome);
        self.authorizer.applied(id, &command, &applied.outcome);
        self.history.applied(store, command, applied.events.as_ref());
        Ok(applied)
    }
}

/// Results of applied entries, which are published and answered together.
#[derive(Default)]
struct ApplyBatch {
    events: Vec<Arc<RevisionEvents>>,
    answers: Vec<(Recipient, Outcome)>,
    /// Number of keys that were put or deleted.
    changes: usize,
    /// Size of the commands.
    written_bytes: usize,
    answer_bytes: usize,
    began: Option<Instant>,
}

impl ApplyBatch {
    fn is_full(&self) -> bool {
        self.answers.len() >= thresholds().apply_batch_entries
            || self.events.len() >= thresholds().apply_batch_entries
            || self.written_bytes + self.answer_bytes >= thresholds().apply_batch_bytes
            || self.changes >= thresholds().changes_per_turn
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        let store = self.store_handle.load();
        let membership = types::stored_membership(store.membership());
        Ok((types::openraft_log_id(store.applied()), membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let (store, mut batch) = (self.store_handle.load(), ApplyBatch::default());
        while let Some(committed) = entries.try_next().await? {
            self.apply_entry(&store, committed, &mut batch).await?;
            if batch.is_full() {
                self.finish_batch(std::mem::take(&mut batch)).await?;
            }
        }
        self.finish_batch(batch).await?;
        self.store_handle.notify_applied();
        if store.checkpoint_due() {
            self.waker.wake();
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            store_handle: self.store_handle.clone(),
            snapshots: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        let SnapshotFile { path, prepared } = snapshot;
        let prepared = prepared.take();
        let must_wait = prepared.is_none();
        let PreparedInstallation { installation, install_guard } = match prepared {
            Some(prepared) => prepared,
            None => {
                let (snapshots, path) = (self.snapshots.clone(), path.clone());
                let install_guard = snapshots.installing().await;
                let prepare = move || snapshots.prepare_installation(&path);
                let prepared = tokio::task::spawn_blocking(prepare).await;
                let installation = prepared.map_err(io::Error::other)?.map_err(io::Error::other)?;
                PreparedInstallation { installation, install_guard }
            }
        };
        let old_store = self.replace_store(path, installation.store().clone());
        let snapshots = self.snapshots.clone();
        let finished = tokio::task::spawn_blocking(move || {
            if let Err(fatal) = snapshots.finish_installation(installation, &old_store) {
                crate::stop::fatal(&fatal);
            }
            drop((old_store, install_guard));
        });
        if must_wait {
            finished.await.map_err(io::Error::other)?;
        }
        METRICS.raft.snapshot_installs.add(1);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, SnapshotFile>>, io::Error> {
        let applied = self.store_handle.load().applied();
        Ok(self.snapshots.newest(applied).map(|newest| snapshot(&newest)))
    }
}

impl StateMachine {
    /// Replaces the store by the state of a snapshot file. Returns the old store.
    fn replace_store(&self, path: PathBuf, store: Arc<Store>) -> Arc<Store> {
        let revision = store.revision();
        if store.auth().revision() != self.store_handle.load().auth().revision() {
            self.authorizer.tokens.on_auth_changes_skipped();
        }
        self.forwarded.on_snapshot_installed();
        self.snapshots.installed(path, &store);
        self.history.skip_to(revision);
        let old_store = self.store_handle.replace(store);
        self.history.purge_soon();
        self.authorizer.refresh();
        if !injected(Bug::SnapshotSkipsEvents) {
            self.hub.reset_to_revision(revision);
        }
        self.store_handle.notify_applied();
        old_store
    }

    async fn finish_batch(&mut self, batch: ApplyBatch) -> io::Result<()> {
        self.written_bytes += batch.written_bytes;
        self.changes += batch.changes;
        let ends_turn = self.changes >= thresholds().changes_per_turn;
        let should_check_backlog = ends_turn
            || batch.events.len() >= thresholds().apply_batch_entries
            || self.written_bytes >= thresholds().apply_batch_bytes;
        self.publish_results(batch);
        if ends_turn {
            self.changes = 0;
            self.store_handle.notify_applied();
            tokio::task::yield_now().await;
        }
        if should_check_backlog {
            self.written_bytes = 0;
            self.wait_for_checkpoint().await?;
        }
        Ok(())
    }

    /// Waits while too many rows are in memory: a member that catches up applies faster than its
    /// disk takes rows, and nothing else keeps the leader from sending more. After some rounds of
    /// the maintenance thread, applying continues even if the rows could not be written, as on a
    /// full disk: later entries may free space.
    async fn wait_for_checkpoint(&self) -> io::Result<()> {
        let mut rounds = self.store_handle.rounds();
        for _ in 0..APPLY_WAITS_MAX {
            if self.store_handle.load().backlog_bytes() <= self.backlog_bytes_max {
                return Ok(());
            }
            self.store_handle.notify_applied();
            self.waker.wake();
            let _ = tokio::time::timeout(APPLY_WAIT_MAX, rounds.changed()).await;
        }
        match self.store_handle.load().backlog_bytes() {
            bytes if bytes > self.fatal_backlog_bytes => Err(io::Error::other(format!(
                "{} MiB of changes wait in memory, because the disk of the data directory is full \
                 or too slow for a checkpoint; free space on it, or replace it",
                bytes >> 20
            ))),
            _ => Ok(()),
        }
    }

    /// Publishes the events before it answers the proposals: a client that has the answer to a
    /// write may expect the event to be on its way.
    fn publish_results(&self, batch: ApplyBatch) {
        if !batch.events.is_empty() {
            self.hub.publish(batch.events);
        }
        for (recipient, outcome) in batch.answers {
            recipient.send(outcome);
        }
        self.completion_queues.flush();
        if let Some(began) = batch.began {
            METRICS.disk.runs.record(began.elapsed());
        }
    }
}

/// Applies a command on another thread. It needs rows that are not in memory or deletes many keys, so
/// heartbeats would be late. The caller must apply nothing else meanwhile.
async fn apply_on_blocking_thread(
    store: Arc<Store>,
    id: LogId,
    command: Command,
    response_bytes_max: Option<usize>,
) -> Result<(Command, Result<ApplyResult, Fatal>), io::Error> {
    let work = move || {
        let applied = store.apply_within(id, ApplyInput::Command(&command), response_bytes_max);
        (command, applied)
    };
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

/// Writes a snapshot file of the current state.
pub struct SnapshotBuilder {
    store_handle: Arc<StoreHandle>,
    snapshots: Arc<Snapshots>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, SnapshotFile>, io::Error> {
        let store = self.store_handle.load();
        let snapshots = self.snapshots.clone();
        let built = tokio::task::spawn_blocking(move || snapshots.build(&store));
        let info = built.await.map_err(io::Error::other)?.map_err(io::Error::other)?;
        Ok(snapshot(&info))
    }
}

fn snapshot(info: &SnapshotInfo) -> SnapshotOf<Types, SnapshotFile> {
    Snapshot {
        meta: types::snapshot_meta(info),
        snapshot: SnapshotFile { path: info.path.clone(), prepared: PreparedState::default() },
    }
}

/// The state of a snapshot file, open and not in use yet.
pub struct PreparedInstallation {
    pub installation: Installation,
    /// Allows one installation at a time. Held until the engine's files are in place.
    pub install_guard: OwnedMutexGuard<()>,
}

/// Passes a prepared state to the state machine. Empty for a snapshot file that openraft got from
/// this member's own files.
#[derive(Clone, Default)]
pub struct PreparedState(pub Arc<Mutex<Option<PreparedInstallation>>>);

impl PreparedState {
    pub fn take(&self) -> Option<PreparedInstallation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl fmt::Debug for PreparedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PreparedState")
    }
}
