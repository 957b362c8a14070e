//! openraft's log storage on the write-ahead log: conversion and nothing else.
//!
//! Appends are only queued; the log's own thread writes, syncs and reports them. `save_vote` waits
//! for the sync of a new vote. When its candidate is elected, openraft saves the vote again, as
//! committed. That binds no member, so it is written together with the new leader's first entries.

use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use store::mutants::{Bug, injected};
use store::thresholds;
use store::wal::Wal;
use store::{Fatal, LogId};
use tokio::sync::oneshot;

use super::types::{self, Entry, Types};

/// Handle for reading and writing the log, as cheap to clone as the log itself.
#[derive(Clone)]
pub struct Log {
    wal: Wal,
    /// The newest saved vote. Its term and candidate are on disk.
    vote: Option<VoteOf<Types>>,
    /// True if that vote is committed, and the log still has to write this. It does so with the
    /// next entries.
    committed_vote_pending: bool,
    committed: Option<LogId>,
    /// The newest vote, shared by all handles. Set before the vote is written.
    newest_vote: Arc<Mutex<Option<VoteOf<Types>>>>,
}

impl Log {
    /// `vote` and `committed` are what the log held when it was opened.
    pub fn new(wal: Wal, vote: Option<VoteOf<Types>>, committed: Option<LogId>) -> Self {
        if injected(Bug::LosesNewestEntries) {
            wal.truncate_after(wal.last().map_or(0, |last| last.index.saturating_sub(3)));
        }
        // A start may continue from a snapshot file of a later term than the saved vote. This member must not
        // campaign for that term or vote in it, so it has a vote for member 0.
        let term = wal.last().map_or(0, |last| last.term);
        let is_behind = vote.map_or(0, |vote| vote.leader_id.term) < term;
        let vote = if is_behind { Some(openraft::vote::Vote::new(term, 0)) } else { vote };
        let newest_vote = Arc::new(Mutex::new(vote));
        Self { wal, vote, committed_vote_pending: false, committed, newest_vote }
    }

    /// Index up to which the log is synced.
    pub fn flushed(&self) -> u64 {
        self.wal.flushed_index()
    }

    /// Returns once the log is on the disk up to `index`, or as far as it goes if that is less.
    pub fn wait_flushed(&self, index: u64) {
        self.wal.wait_flushed(index.min(self.last().index));
    }

    /// Frees the memory of the entries up to `index`, as far as they are synced.
    pub fn evict(&self, index: u64) {
        self.wal.evict(index);
    }

    /// The newest term in which this member has voted or followed a leader.
    pub fn term(&self) -> u64 {
        self.newest_vote().map_or(0, |vote| vote.leader_id.term)
    }

    /// The leader of the newest term, if this member has followed it or was the leader itself.
    pub fn leader(&self) -> Option<u64> {
        let elected = self.newest_vote().filter(|vote| vote.is_committed());
        elected.map(|vote| vote.leader_id.voted_for)
    }

    fn newest_vote(&self) -> Option<VoteOf<Types>> {
        *self.newest_vote.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last entry. `0-0` in an empty log.
    pub fn last(&self) -> LogId {
        self.wal.last().unwrap_or_default()
    }

    /// Index up to which entries are known to be committed.
    pub fn committed_index(&self) -> u64 {
        self.wal.committed_index()
    }

    /// ID of the entry at an index. `None` if there is none, or if it was purged.
    pub fn id_at(&self, index: u64) -> Option<LogId> {
        self.wal.log_id(index).ok().flatten()
    }

    /// Reads the entries `first..end`, counted from 1: at least one, and then up to `bytes_max`.
    fn read(&self, first: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let entries = self.wal.read(first, end, bytes_max).map_err(to_io)?;
        let mut decoded = Vec::with_capacity(entries.len());
        for (id, payload) in entries {
            decoded.push(entry(id, payload)?);
        }
        Ok(decoded)
    }

    /// Like `read`. Reads from the disk on a blocking thread, so that heartbeats do not wait for it.
    async fn read_async(&self, first: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        if self.wal.is_in_memory(first) {
            return self.read(first, end, bytes_max);
        }
        let log = self.clone();
        let read = move || log.read(first, end, bytes_max);
        tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
    }

    /// Converts an openraft range to positions counted from 1, and limits it to existing entries.
    fn clamp(&self, range: impl RangeBounds<u64>) -> (u64, u64) {
        let (first, end) = positions(range);
        (first.max(self.purged_index() + 1), end.min(self.last().index + 1))
    }

    fn purged_index(&self) -> u64 {
        self.wal.purged().map_or(0, |id| id.index)
    }

    /// Like `clamp`, for readers that take the result for the whole range. Fails if the start of
    /// the range was purged.
    fn clamp_unpurged(&self, range: impl RangeBounds<u64> + Clone) -> io::Result<(u64, u64)> {
        let (requested, _) = positions(range.clone());
        let (first, end) = self.clamp(range);
        if requested < first && first < end {
            let what = format!(
                "log entry {requested} was requested, but the log is purged up to {}",
                first - 1
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, what));
        }
        Ok((first, end))
    }
}

/// Converts an openraft range, which counts from 0, to positions counted from 1.
fn positions(range: impl RangeBounds<u64>) -> (u64, u64) {
    let first = match range.start_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => index.saturating_add(2),
        Bound::Unbounded => 1,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(2),
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => u64::MAX,
    };
    (first, end)
}

fn entry(id: LogId, payload: bytes::Bytes) -> io::Result<Entry> {
    let payload = types::decode_payload(payload)
        .map_err(|what| io::Error::new(io::ErrorKind::InvalidData, format!("log {id}: {what}")))?;
    let raft_id = types::openraft_log_id(id).expect("the log has no entry before 1");
    Ok(Entry::new(raft_id, payload))
}

fn to_io(fatal: Fatal) -> io::Error {
    io::Error::other(fatal)
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> Result<Vec<Entry>, io::Error>
    where
        R: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        let (first, end) = self.clamp(range);
        let mut entries = Vec::new();
        // One read ends where the entries in memory begin, and openraft needs the whole range.
        let mut next = first;
        while next < end {
            let group = self.read(next, end, usize::MAX)?;
            if group.is_empty() {
                break;
            }
            next += group.len() as u64;
            entries.extend(group);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let (first, end) = positions(start..end);
        self.read_async(first, end, thresholds().append_bytes).await
    }

    /// Reads lazily, so that the replay of a long log holds one group of entries in memory at a
    /// time.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl futures_core::Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        let unread = (self.clone(), self.clamp_unpurged(range));
        let groups = stream::try_unfold(unread, async |(log, range)| {
            let (first, end) = range?;
            if first >= end {
                return Ok(None);
            }
            let group = log.read_async(first, end, thresholds().apply_read_bytes).await?;
            let rest = (log, Ok((first + group.len() as u64, end)));
            let has_entries = !group.is_empty();
            io::Result::Ok(has_entries.then(|| (stream::iter(group).map(Ok), rest)))
        });
        groups.try_flatten()
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(self.vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let purged = self.wal.purged().and_then(types::openraft_log_id);
        let last = self.wal.last().and_then(types::openraft_log_id).or(purged);
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        *self.newest_vote.lock().unwrap_or_else(PoisonError::into_inner) = Some(*vote);
        let is_saved = self.vote.is_some_and(|saved| saved.leader_id() == vote.leader_id());
        if is_saved && vote.is_committed() {
            // Term and candidate are on disk, and nothing else binds this member.
            self.committed_vote_pending |= self.vote.replace(*vote) != Some(*vote);
            return Ok(());
        }
        let (done, saved) = oneshot::channel();
        let completion = Box::new(move |result| {
            // The receiver is dropped only when openraft's core has stopped, and then the vote is
            // not used.
            let _ = done.send(result);
        });
        self.wal.save_vote(types::encode_vote(vote), completion);
        saved.await.map_err(|_| io::Error::other("the log stopped"))??;
        (self.vote, self.committed_vote_pending) = (Some(*vote), false);
        Ok(())
    }

    async fn save_committed(&mut self, id: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        let Some(id) = id.as_ref().map(types::log_id) else { return Ok(()) };
        self.committed = Some(id);
        self.wal.save_committed(id);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<Types>>, io::Error> {
        Ok(self.committed.and_then(types::openraft_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries
            .into_iter()
            .map(|entry| (types::log_id(&entry.log_id()), types::encode_payload(&entry.payload)))
            .collect();
        if std::mem::take(&mut self.committed_vote_pending)
            && let Some(vote) = &self.vote
        {
            // The entries are not reported before this is synced.
            self.wal.save_vote(types::encode_vote(vote), Box::new(|_| {}));
        }
        if injected(Bug::AcknowledgesBeforeWriting) {
            callback.io_completed(Ok(()));
            self.wal.append(records, Box::new(|_| {}));
            return Ok(());
        }
        self.wal.append(records, Box::new(move |result| callback.io_completed(result)));
        Ok(())
    }

    /// Fails for committed entries. openraft would remove them for a leader with a different log.
    async fn truncate_after(&mut self, id: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        let (index, committed) =
            (id.map_or(0, |id| types::log_id(&id).index), self.committed_index());
        if index < committed {
            let what = format!("cannot truncate the log after {index}: {committed} is committed");
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        self.wal.truncate_after(index);
        Ok(())
    }

    async fn purge(&mut self, id: LogIdOf<Types>) -> Result<(), io::Error> {
        let id = types::log_id(&id);
        tracing::info!(index = id.index, "log purged");
        self.wal.purge(id);
        Ok(())
    }
}
