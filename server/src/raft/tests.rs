//! openraft's test suite for storage, on the real log and the real state machine in real folders.

use std::io;
use std::sync::Arc;

use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::errors::ErrorSource;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{LogState, OptionalSend, RaftLogReader, StorageError};
use proto::etcdserverpb::PutRequest;
use proto::internal::Command;
use proto::internal::command::Op;
use store::boot::{self, StatePaths};
use store::datadir::DataDir;
use store::disk::RealDisk;
use store::mvcc::StoreOptions;
use store::wal::{Wal, WalOptions};
use tempfile::TempDir;
use tokio_stream::StreamExt as _;

use super::proposals::command::Proposal;
use super::proposals::requests::CompletionQueues;
use super::types::{self, Entry, Types};
use super::{ForwardedProposals, Log, StateMachine};
use crate::auth::{Authorizer, Passwords, Tokens};
use crate::lease::Lessor;
use crate::storage::ENGINE_STALL_TIMEOUT;
use crate::storage::maintenance_waker::MaintenanceWaker;
use crate::storage::snapshots::Snapshots;
use crate::storage::space::Space;
use crate::storage::store_handle::StoreHandle;
use crate::watch::{self, Hub};

const NO_BOUND: usize = usize::MAX;

/// Removes the folder after the files in it are closed: fields are dropped in order.
struct Guard {
    wal: Wal,
    _data_dir: DataDir,
    _folder: TempDir,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.wal.close();
    }
}

/// The log, with support for logs that begin in the middle. The suite makes such logs, no member
/// does, and the real log refuses them. So the missing entries are purged first, and this is not
/// reported to the suite.
struct LogWithOffset {
    log: Log,
    missing: Option<LogIdOf<Types>>,
}

impl RaftLogStorage<Types> for LogWithOffset {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let mut state = self.log.get_log_state().await?;
        for id in [&mut state.last_purged_log_id, &mut state.last_log_id] {
            *id = id.take().filter(|id| Some(id) != self.missing.as_ref());
        }
        Ok(state)
    }

    async fn get_log_reader(&mut self) -> Log {
        self.log.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        self.log.save_vote(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if let Some(first) = entries.first().map(|entry| entry.log_id)
            && let Some(before) = first.index.checked_sub(1)
            && self.log.get_log_state().await?.last_log_id.is_none()
        {
            let id = openraft::LogId::new(first.leader_id, before);
            self.log.purge(id).await?;
            self.missing = Some(id);
        }
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, id: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.log.truncate_after(id).await
    }

    async fn purge(&mut self, id: LogIdOf<Types>) -> Result<(), io::Error> {
        self.missing = None;
        self.log.purge(id).await
    }

    async fn save_committed(&mut self, id: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.log.save_committed(id).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<Types>>, io::Error> {
        self.log.read_committed().await
    }
}

struct Builder;

impl StoreBuilder<Types, LogWithOffset, StateMachine, Guard> for Builder {
    async fn build(&self) -> Result<(Guard, LogWithOffset, StateMachine), StorageError<Types>> {
        open(NO_BOUND).map_err(|error| {
            StorageError::write(openraft::impls::BoxedErrorSource::from_error(&error))
        })
    }
}

fn open(backlog_bytes_max: usize) -> Result<(Guard, LogWithOffset, StateMachine), io::Error> {
    let folder = tempfile::tempdir()?;
    let data_dir = DataDir::open(folder.path().join("data")).map_err(io::Error::other)?;
    let fatal = |fatal: store::Fatal| panic!("{fatal}");
    let (wal, recovered) = Wal::open(Arc::new(RealDisk), &data_dir.wal(), WalOptions::new(fatal))
        .map_err(io::Error::other)?;
    let paths = StatePaths::of(&data_dir);
    let options = boot::Options {
        store: StoreOptions::default(),
        engine: Default::default(),
        stall: ENGINE_STALL_TIMEOUT,
    };
    let (store, _) = boot::open(&paths, recovered.purged, &options).map_err(io::Error::other)?;
    let space = Space::new(data_dir.path().to_owned(), wal.clone());
    let snapshots =
        Snapshots::open(paths, options, space, None, |_| Ok(())).map_err(io::Error::other)?;
    let (completion_queues, _) = CompletionQueues::new(0);
    let log =
        LogWithOffset { log: Log::new(wal.clone(), None, recovered.committed), missing: None };
    let store_handle = Arc::new(StoreHandle::new(store));
    let (waker, _) = MaintenanceWaker::new();
    let forwarded = Arc::new(ForwardedProposals::new(1));
    let machine = StateMachine {
        authorizer: Arc::new(Authorizer::new(
            store_handle.clone(),
            Tokens::None,
            Passwords::new(4),
        )),
        lessor: Arc::new(Lessor::new(store_handle.clone())),
        hub: Hub::new(
            store_handle.clone(),
            watch::Limits::default(),
            Box::new(|fatal| panic!("{fatal}")),
        ),
        history: Arc::new(crate::history::History::new(None, data_dir.member(), 1, 0)),
        store_handle,
        completion_queues,
        forwarded,
        snapshots: Arc::new(snapshots),
        waker,
        backlog_bytes_max,
        fatal_backlog_bytes: NO_BOUND,
        written_bytes: 0,
        changes: 0,
    };
    Ok((Guard { wal, _data_dir: data_dir, _folder: folder }, log, machine))
}

#[test]
#[ignore = "slow"]
fn the_storage_passes_the_test_suite_of_openraft() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.expect("a runtime").block_on(Suite::test_all(Builder));
    done.expect("the suite passes");
}

#[test]
fn a_range_partly_in_the_log_cache_is_read_completely() {
    let (_folder, wal) = log_with_blank_entries(200);
    wal.evict(100);
    assert!(!wal.is_in_memory(11) && wal.is_in_memory(190));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut log = Log::new(wal.clone(), None, None);
    let read = runtime.block_on(log.try_get_log_entries(10..190)).expect("entries");
    assert_eq!(read.len(), 180);
    wal.close();
}

fn id(index: u64) -> store::LogId {
    store::LogId { term: 1, index }
}

/// Returns a log with this many synced entries, and its folder.
fn log_with_blank_entries(count: u64) -> (TempDir, Wal) {
    let folder = tempfile::tempdir().expect("a folder");
    let options = WalOptions::new(|fatal: store::Fatal| panic!("{fatal}"));
    let (wal, _) = Wal::open(Arc::new(RealDisk), folder.path(), options).expect("a log");
    let payload = types::encode_payload(&openraft::EntryPayload::Blank);
    for index in 1..=count {
        wal.append(vec![(id(index), payload.clone())], Box::new(|_| {}));
    }
    assert!(wal.wait_flushed(count));
    (folder, wal)
}

#[test]
fn purged_entries_are_unreadable_and_committed_ones_are_kept() {
    let (_folder, wal) = log_with_blank_entries(9);
    wal.purge(id(4));
    wal.save_committed(id(7));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let mut log = Log::new(wal.clone(), None, None);
    runtime.block_on(async {
        // Of openraft's positions, 0 to 3 are purged.
        assert_eq!(log.limited_get_log_entries(4, 9).await.expect("entries").len(), 5);
        log.limited_get_log_entries(3, 9).await.expect_err("it is purged");
        let entries: Vec<_> = log.entries_stream(4..9).await.collect().await;
        assert!(entries.len() == 5 && entries.iter().all(Result::is_ok));
        let entries: Vec<_> = log.entries_stream(3..9).await.collect().await;
        assert!(entries.len() == 1 && entries[0].is_err());
        log.truncate_after(types::openraft_log_id(id(6))).await.expect_err("committed");
        assert_eq!(log.last(), id(9));
        log.truncate_after(types::openraft_log_id(id(7))).await.expect("removed");
        assert_eq!(log.last(), id(7));
    });
    wal.close();
}

#[test]
fn an_invalid_membership_entry_is_reported_with_its_log_id() {
    let (_folder, wal) = log_with_blank_entries(0);
    // A configuration with voter 7, and no node.
    let payload = bytes::Bytes::from_static(b"\x02\x0a\x03\x0a\x01\x07");
    wal.append(vec![(id(1), payload)], Box::new(|_| {}));
    assert!(wal.wait_flushed(1));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut log = Log::new(wal.clone(), None, None);
    let error = runtime.block_on(log.try_get_log_entries(0..1)).expect_err("no entry");
    assert!(
        error.to_string().starts_with(&format!("log {}: membership entry: ", id(1))),
        "{error}"
    );
    wal.close();
}

#[test]
fn a_committed_vote_is_written_with_the_first_entries() {
    let folder = tempfile::tempdir().expect("a folder");
    let open = || {
        let options = WalOptions::new(|fatal: store::Fatal| panic!("{fatal}"));
        Wal::open(Arc::new(RealDisk), folder.path(), options).expect("a log")
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let vote: VoteOf<Types> = openraft::vote::Vote::new(3, 7);
    let elected: VoteOf<Types> = openraft::vote::Vote::new_committed(3, 7);
    let (wal, _) = open();
    let mut log = Log::new(wal.clone(), None, None);
    runtime.block_on(log.save_vote(&vote)).expect("written");
    let before = wal.stats().groups;
    runtime.block_on(log.save_vote(&elected)).expect("remembered");
    assert_eq!(runtime.block_on(log.read_vote()).expect("a vote"), Some(elected));
    assert_eq!(wal.stats().groups, before, "it waits for the first entries");
    let entry = Entry::new(
        types::openraft_log_id(store::LogId { term: 3, index: 1 }).expect("a position"),
        openraft::EntryPayload::Blank,
    );
    runtime.block_on(log.append([entry], IOFlushed::noop())).expect("queued");
    assert!(wal.wait_flushed(1));
    wal.close();
    let (wal, recovered) = open();
    let recovered = recovered.vote.map(|vote| types::decode_vote(&vote).expect("a vote"));
    assert_eq!(recovered, Some(elected));
    wal.close();
    // A committed vote for a candidate that this member did not vote for is written at once.
    let (wal, _) = open();
    let mut log = Log::new(wal.clone(), Some(elected), None);
    let before = wal.stats().groups;
    let other: VoteOf<Types> = openraft::vote::Vote::new_committed(4, 8);
    runtime.block_on(log.save_vote(&other)).expect("written");
    assert_eq!(wal.stats().groups, before + 1);
    wal.close();
}

#[test]
fn single_entries_respect_the_apply_backpressure() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("a runtime");
    let _entered = runtime.enter();
    let (_guard, _log, mut machine) = open(0).expect("a machine");
    let store_handle = machine.store_handle.clone();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let mut applied_bytes = 0;
    let value = vec![7; 300 << 10];
    for index in 1..=12 {
        let put = PutRequest { key: b"k".to_vec(), value: value.clone(), ..Default::default() };
        let proposal = Proposal::new(&Command::from(Op::Put(put)));
        let id = types::openraft_log_id(store::LogId { term: 1, index }).expect("a position");
        let entry = Entry::new(id, openraft::EntryPayload::Normal(proposal));
        let mut apply = std::pin::pin!(machine.apply(tokio_stream::iter([Ok((entry, None))])));
        applied_bytes += value.len();
        if applied_bytes < 1 << 20 {
            assert!(apply.as_mut().poll(&mut context).is_ready(), "entry {index}");
            continue;
        }
        applied_bytes = 0;
        for _ in 0..3 {
            assert!(apply.as_mut().poll(&mut context).is_pending(), "entry {index} waits");
            store_handle.on_maintenance_done();
        }
        store_handle.load().checkpoint().expect("written");
        store_handle.on_maintenance_done();
        assert!(apply.as_mut().poll(&mut context).is_ready(), "entry {index} has room");
    }
}

#[tokio::test]
async fn applying_fails_if_no_checkpoint_frees_the_memory() {
    let (_guard, _log, mut machine) = open(0).expect("a machine");
    machine.fatal_backlog_bytes = 4 << 20;
    let store_handle = machine.store_handle.clone();
    // On a full disk, each round of the maintenance thread ends without a checkpoint.
    tokio::spawn(async move {
        loop {
            store_handle.on_maintenance_done();
            tokio::task::yield_now().await;
        }
    });
    for index in 1..=5 {
        let put = PutRequest { key: b"k".to_vec(), value: vec![7; 1 << 20], ..Default::default() };
        let proposal = Proposal::new(&Command::from(Op::Put(put)));
        let id = types::openraft_log_id(store::LogId { term: 1, index }).expect("a position");
        let entry = Entry::new(id, openraft::EntryPayload::Normal(proposal));
        // The largest revision does not count.
        match machine.apply(tokio_stream::iter([Ok((entry, None))])).await {
            Ok(()) => assert!(index < 5),
            Err(error) => {
                assert!(index == 5 && error.to_string().contains("free space"), "{error}")
            }
        }
    }
}

#[tokio::test]
async fn applying_yields_between_commands_that_delete_many_keys() {
    const GROUPS: usize = 8;
    const GROUP_KEYS: usize = 2048;
    let (_guard, _log, mut machine) = open(NO_BOUND).expect("a machine");
    let store = machine.store_handle.load();
    for number in 0..GROUPS * GROUP_KEYS {
        let key = format!("{}/{number}", number % GROUPS).into();
        let put = Command::from(Op::Put(PutRequest { key, ..Default::default() }));
        let id = store::LogId { term: 1, index: store.applied().index + 1 };
        store.apply(id, store::mvcc::ApplyInput::Command(&put)).expect("applied");
    }
    machine.hub.reset_to_revision(store.revision());
    let first = store.applied().index + 1;
    let deletions = (0..GROUPS as u64).map(|group| {
        let (key, range_end) = (format!("{group}/").into(), format!("{group}0").into());
        let delete = proto::etcdserverpb::DeleteRangeRequest { key, range_end, prev_kv: false };
        let delete = Command::from(Op::DeleteRange(delete));
        assert!(!store.apply_would_block(&delete));
        let id = store::LogId { term: 1, index: first + group };
        let id = types::openraft_log_id(id).expect("a position");
        Ok((Entry::new(id, openraft::EntryPayload::Normal(Proposal::new(&delete))), None))
    });
    let apply = machine.apply(tokio_stream::iter(deletions));
    assert!(futures_util::FutureExt::now_or_never(apply).is_none());
    assert_eq!(store.applied().index, first + 1);
}
