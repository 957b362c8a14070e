//! Handle of the log: queues writes, serves reads, starts and joins the threads.

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use bytes::Bytes;

use super::cache::Cache;
use super::read;
use super::recover::{Recovery, recover};
use super::sector::{SectorBuffer, capacity};
use super::segment::SIZE_UNIT;
use super::segment_pool::SegmentPool;
use super::shared::{Completion, Shared, State, WriteOp};
use super::stats::{RemainingSpace, WalStats};
use super::writer::{WriteGroup, Writer};
use crate::disk::Disk;
use crate::{Fatal, LogId};

pub struct WalOptions {
    pub segment_bytes: u64,
    /// Maximum size of the cache. Only entries that are not durable yet may exceed it.
    pub cache_bytes: usize,
    /// False only for measurements and for data that may be lost.
    pub fsync: bool,
    /// Called once, on `kvd-log`, before any completion gets the error.
    pub on_fatal: Box<dyn Fn(Fatal) + Send + Sync>,
}

impl WalOptions {
    pub fn new(on_fatal: impl Fn(Fatal) + Send + Sync + 'static) -> Self {
        Self {
            segment_bytes: 16 << 20,
            cache_bytes: 8 << 20,
            fsync: true,
            on_fatal: Box::new(on_fatal),
        }
    }
}

/// State of the log when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    pub vote: Option<Bytes>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    /// Bytes of an unfinished write that were removed from the end.
    pub cut_bytes: u64,
    /// True if there was no log. A member that had one before must not continue with its old ID.
    pub created: bool,
}

/// The log. Clones are handles to the same log; it closes when the last one is dropped.
#[derive(Clone)]
pub struct Wal {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) shared: Arc<Shared>,
    pub(super) segment_bytes: u64,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Wal {
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
    ) -> Result<(Self, Recovered), Fatal> {
        let segment_bytes = options.segment_bytes.next_multiple_of(SIZE_UNIT).max(SIZE_UNIT);
        let recovery = recover(&*disk, dir, segment_bytes)?;
        let recovered = summary(&recovery);
        let writer = assemble(disk, dir, segment_bytes, options, recovery);
        let shared = Arc::clone(&writer.shared);
        if writer.sector_buffer.position() > 0 {
            // If the last segment has no records yet, only the earlier segments hold the state.
            shared.drop_purged(writer.state.purged);
        }
        let preparer = Arc::clone(&shared);
        let threads = vec![
            spawn("kvd-log-prep", dir, move || preparer.pool.run())?,
            spawn("kvd-log", dir, move || writer.run())?,
        ];
        let inner = Inner { shared, segment_bytes, threads: Mutex::new(threads) };
        Ok((Self { inner: Arc::new(inner) }, recovered))
    }

    /// Appends entries, which must follow the last one without a gap. They can be read on return.
    pub fn append(&self, entries: Vec<(LogId, Bytes)>, done: Completion) {
        let mut state = self.lock();
        if !state.accepts() {
            return refuse(state, done);
        }
        for (id, payload) in &entries {
            let last = state.last;
            assert!(
                id.index == last.index + 1 && id.term >= last.term,
                "entry {id} does not follow {last}"
            );
            state.last = *id;
            state.terms.push(*id);
            state.cache.push(*id, payload.clone());
        }
        self.enqueue(state, WriteOp::Entries(entries, done));
    }

    pub fn save_vote(&self, vote: Bytes, done: Completion) {
        let state = self.lock();
        if !state.accepts() {
            return refuse(state, done);
        }
        self.enqueue(state, WriteOp::Vote(vote, done));
    }

    /// Writes the mark with the next group or when the log is closed. Never causes a write by
    /// itself.
    pub fn save_committed(&self, id: LogId) {
        let mut state = self.lock();
        (state.committed, state.committed_index) = (Some(id), id.index);
    }

    /// Writes the last mark of [`Self::save_committed`] soon, unless it has been written.
    pub fn write_committed(&self) {
        let mut state = self.lock();
        state.is_mark_due = state.committed.is_some();
        drop(state);
        self.inner.shared.work_available.notify_one();
    }

    /// Index up to which entries are known to be committed.
    pub fn committed_index(&self) -> u64 {
        self.lock().committed_index
    }

    /// Removes the entries after `index`. Purged entries stay purged.
    pub fn truncate_after(&self, index: u64) {
        let mut state = self.lock();
        let index = index.max(state.purged.index);
        if index >= state.last.index || !state.accepts() {
            return;
        }
        let id = state
            .log_id(index)
            .expect("the log has the term of every entry from the purged one on");
        state.last = id;
        state.cache.truncate_after(index);
        state.terms.truncate_after(index);
        state.points.truncate_after(index);
        state.flushed = state.flushed.min(index);
        state.flushed_max = state.flushed_max.min(index);
        self.enqueue(state, WriteOp::Truncate(id));
    }

    /// Removes the entries up to `upto`, inclusive. If that is beyond the last entry, the log
    /// continues after `upto`. Files are removed in the background, once the purge itself is
    /// durable.
    pub fn purge(&self, upto: LogId) {
        let mut state = self.lock();
        if upto.index <= state.purged.index || !state.accepts() {
            return;
        }
        state.purged = upto;
        state.cache.purge(upto.index);
        if upto.index >= state.last.index {
            state.last = upto;
            state.terms.clear();
        } else {
            state.terms.purge(upto.index);
        }
        self.enqueue(state, WriteOp::Purge(upto));
    }

    /// Frees the memory of the durable entries up to `index`. They can still be read from the disk.
    pub fn evict(&self, index: u64) {
        let mut state = self.lock();
        let upto = index.min(state.flushed);
        state.cache.purge(upto);
    }

    /// True if [`Self::read`] from `first` on needs no disk access.
    pub fn is_in_memory(&self, first: u64) -> bool {
        self.lock().cache.first().is_some_and(|cached| cached <= first)
    }

    /// Returns entries from `first` to before `end`: as many as fit into `max_bytes`, but at least
    /// one if there is any. It can return fewer, for example where the cache begins. Reading purged
    /// entries is an error.
    pub fn read(
        &self,
        first: u64,
        end: u64,
        max_bytes: usize,
    ) -> Result<Vec<(LogId, Bytes)>, Fatal> {
        read::read(&self.inner.shared, first, end, max_bytes).inspect_err(|error| {
            if matches!(error, Fatal::Damaged { .. }) || error.is_media_error() {
                self.lock().has_read_damage = true;
                self.inner.shared.damage_read.notify_all();
            }
        })
    }

    /// Returns the ID of an entry without disk access. The last purged entry has one, earlier ones
    /// have not.
    pub fn log_id(&self, index: u64) -> Result<Option<LogId>, Fatal> {
        Ok(self.lock().log_id(index).filter(|id| id.index > 0))
    }

    pub fn purged(&self) -> Option<LogId> {
        none_if_zero(self.lock().purged)
    }

    /// Returns the last entry, or the last purged one if no entry follows it.
    pub fn last(&self) -> Option<LogId> {
        none_if_zero(self.lock().last)
    }

    /// Index up to which entries are durable.
    pub fn flushed_index(&self) -> u64 {
        self.lock().flushed
    }

    /// Blocks until entries up to `index` are durable. Returns false if the log ends before.
    pub fn wait_flushed(&self, index: u64) -> bool {
        let mut state = self.lock();
        state.flush_waiters += 1;
        let condvar = &self.inner.shared.flushed;
        while state.flushed < index && !state.ended() {
            state = condvar.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.flush_waiters -= 1;
        state.flushed >= index
    }

    /// Random number that identifies this log.
    pub fn id(&self) -> u64 {
        self.inner.shared.pool.salt()
    }

    /// Tries again to prepare the next segment after a failure. To be called when disk space may
    /// have been freed.
    pub fn retry_spare(&self) {
        self.inner.shared.pool.retry();
    }

    /// Prepares the next segment. Blocks until it exists and purged files are gone, or until it has
    /// failed. Returns true if the segment exists.
    pub fn wait_spare(&self) -> bool {
        self.inner.shared.pool.prepare();
        self.inner.shared.pool.wait_idle();
        self.inner.shared.pool.ready()
    }

    /// Writes and syncs everything queued, and ends the threads. Later writes are refused.
    pub fn close(&self) {
        self.inner.close();
    }

    pub(super) fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.inner.shared.lock()
    }

    pub(super) fn enqueue(&self, mut state: std::sync::MutexGuard<'_, State>, op: WriteOp) {
        state.queued_bytes += op.bytes();
        state.queue.push(op);
        let wake = std::mem::take(&mut state.is_writer_idle);
        drop(state);
        if wake {
            self.inner.shared.work_available.notify_one();
        }
    }
}

impl Inner {
    fn close(&self) {
        let mut state = self.shared.lock();
        state.closing = true;
        state.is_writer_idle = false;
        drop(state);
        self.shared.work_available.notify_one();
        self.shared.pool.stop();
        let threads =
            std::mem::take(&mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            // A completion may drop the last handle. Then this is the writer thread, which cannot
            // join itself.
            if thread.thread().id() != thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    pub(super) fn accepts(&self) -> bool {
        self.failed.is_none() && !self.closing
    }

    fn log_id(&self, index: u64) -> Option<LogId> {
        if index == self.purged.index {
            return Some(self.purged);
        }
        let known = index > self.purged.index && index <= self.last.index;
        known.then(|| self.terms.get(index).map(|term| LogId { term, index })).flatten()
    }

    /// True if no further entry becomes durable.
    fn ended(&self) -> bool {
        self.failed.is_some() || self.ended
    }
}

fn refuse(state: std::sync::MutexGuard<'_, State>, done: Completion) {
    let error = match &state.failed {
        Some(failed) => failed.to_error(),
        None => io::Error::other("the log is closed"),
    };
    drop(state);
    done(Err(error));
}

fn none_if_zero(id: LogId) -> Option<LogId> {
    (id.index > 0).then_some(id)
}

fn spawn(
    name: &str,
    dir: &Path,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, Fatal> {
    let builder = thread::Builder::new().name(name.into()).stack_size(256 << 10);
    builder.spawn(run).map_err(|error| Fatal::io("start the log's thread for", dir, error))
}

fn summary(recovery: &Recovery) -> Recovered {
    let state = &recovery.replay.state;
    Recovered {
        vote: state.vote.clone().map(Bytes::from),
        committed: none_if_zero(state.committed),
        purged: none_if_zero(state.purged),
        last: none_if_zero(state.last),
        cut_bytes: recovery.cut_bytes,
        created: recovery.created,
    }
}

fn assemble(
    disk: Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
    options: WalOptions,
    recovery: Recovery,
) -> Writer {
    let segment = Arc::clone(recovery.segments.back().expect("a log has a segment"));
    let replay = recovery.replay;
    let pool = SegmentPool::new(
        disk,
        dir.to_owned(),
        recovery.salt,
        segment_bytes,
        segment.sequence() + 1,
        recovery.spare,
        recovery.recycled,
    );
    let state = State {
        queue: Vec::new(),
        queued_bytes: 0,
        committed: None,
        committed_index: replay.state.committed.index,
        is_writer_idle: false,
        closing: false,
        is_mark_due: false,
        ended: false,
        failed: None,
        has_read_damage: false,
        purged: replay.state.purged,
        last: replay.state.last,
        flushed: replay.state.last.index,
        flushed_max: u64::MAX,
        flush_waiters: 0,
        cache: Cache::new(options.cache_bytes),
        terms: replay.terms,
        points: replay.points,
        segments: recovery.segments,
        position: recovery.position,
        stats: WalStats::default(),
        record_bytes: 0,
    };
    let shared = Shared {
        state: Mutex::new(state),
        work_available: Condvar::new(),
        flushed: Condvar::new(),
        damage_read: Condvar::new(),
        rewriting: Mutex::new(()),
        pool,
    };
    Writer {
        shared: Arc::new(shared),
        segment,
        sector_buffer: SectorBuffer::resume(recovery.position, &recovery.tail),
        state: replay.state,
        chain: replay.chain,
        segment_groups: 0,
        segment_start: recovery.position,
        fsync: options.fsync,
        on_fatal: options.on_fatal,
        group: WriteGroup::after(replay.point_sampler, recovery.position),
    }
}

impl Wal {
    /// Bytes of records since the log was opened.
    pub fn bytes_written(&self) -> u64 {
        self.lock().record_bytes
    }

    /// Approximate bytes of records in the segments that are kept. Closed segments count with their
    /// full size.
    pub fn retained_bytes(&self) -> u64 {
        let state = self.lock();
        let closed = state.segments.len().saturating_sub(1);
        state.segments.range(..closed).map(|segment| segment.bytes).sum::<u64>()
            + u64::from(state.position)
    }

    /// Returns the last indexed entry that is at least `bytes` of the log before the entry at
    /// `index`, unused ends of segments included; 0 if less is kept.
    pub fn entry_before(&self, index: u64, bytes: u64) -> u64 {
        let segment_bytes = self.segment_bytes();
        self.lock().points.before(index, bytes, segment_bytes).unwrap_or(0)
    }

    /// Returns the approximate bytes of the log after the entry at `index`, or of the whole log if
    /// that entry is not kept. The result is up to 64 KiB too high and includes unused ends of
    /// segments.
    pub fn bytes_after(&self, index: u64) -> u64 {
        let segment_bytes = self.segment_bytes();
        let state = self.lock();
        let end = state.segments.back().map_or(0, |last| {
            u64::from(last.sequence()) * segment_bytes + u64::from(state.position)
        });
        state.points.position_of(index, segment_bytes).map_or(0, |start| end.saturating_sub(start))
    }

    /// Bytes queued and not yet taken by the writer thread.
    pub fn queued_bytes(&self) -> usize {
        self.lock().queued_bytes
    }

    pub fn stats(&self) -> WalStats {
        self.lock().stats.clone()
    }

    pub fn remaining_space(&self) -> RemainingSpace {
        let pool = &self.inner.shared.pool;
        let (spare_ready, spare_failure) = (pool.ready(), pool.failure());
        let state = self.lock();
        let bytes = state.segments.back().map_or(0, |segment| capacity(segment.bytes));
        let left = u64::from(bytes.saturating_sub(state.position));
        RemainingSpace { bytes_left_in_segment: left, spare_ready, spare_failure }
    }

    pub fn segment_bytes(&self) -> u64 {
        self.inner.segment_bytes
    }
}
