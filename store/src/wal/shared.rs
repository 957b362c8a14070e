//! State of the log that callers, the writer thread and readers share, behind one lock.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use bytes::Bytes;

use super::cache::Cache;
use super::index::{PositionIndex, TermIndex};
use super::record::{ENTRY_HEADER, HEADER};
use super::segment::Segment;
use super::segment_pool::SegmentPool;
use super::stats::WalStats;
use crate::LogId;

/// A change that the writer thread is to write to the log.
pub(super) enum WriteOp {
    Entries(Vec<(LogId, Bytes)>, Completion),
    Vote(Bytes, Completion),
    Truncate(LogId),
    Purge(LogId),
    /// Continues in the next segment if the current one is damaged.
    LeaveDamaged,
}

impl WriteOp {
    pub(super) fn bytes(&self) -> usize {
        match self {
            WriteOp::Entries(entries, _) => {
                entries.iter().map(|(_, payload)| HEADER + ENTRY_HEADER + payload.len()).sum()
            }
            WriteOp::Vote(vote, _) => HEADER + vote.len(),
            WriteOp::Truncate(_) | WriteOp::Purge(_) => HEADER + 16,
            WriteOp::LeaveDamaged => 0,
        }
    }

    pub(super) fn complete(self, result: io::Result<()>) {
        match self {
            WriteOp::Entries(_, done) | WriteOp::Vote(_, done) => done(result),
            WriteOp::Truncate(_) | WriteOp::Purge(_) | WriteOp::LeaveDamaged => {}
        }
    }
}

pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    /// Notified when the writer thread has something to do.
    pub(super) work_available: Condvar,
    /// Notified when `flushed` changes or the log ends.
    pub(super) flushed: Condvar,
    /// Notified when `has_read_damage` is set.
    pub(super) damage_read: Condvar,
    /// Held while sectors are written, so that a reader can tell a half-written sector from a
    /// damaged one.
    pub(super) rewriting: Mutex<()>,
    pub(super) pool: SegmentPool,
}

/// Invariants: `purged <= last`; `flushed <= last.index`; entries after `flushed` are in the cache.
pub(super) struct State {
    pub(super) queue: Vec<WriteOp>,
    pub(super) queued_bytes: usize,
    /// Written with the next group, or when the log is closed.
    pub(super) committed: Option<LogId>,
    pub(super) committed_index: u64,
    pub(super) is_writer_idle: bool,
    pub(super) closing: bool,
    /// True if the commit mark is written even without other records.
    pub(super) is_mark_due: bool,
    /// True once the writer thread has ended.
    pub(super) ended: bool,
    pub(super) failed: Option<LogFailure>,
    /// True if a read has met damage, and no scrub has begun since.
    pub(super) has_read_damage: bool,

    pub(super) purged: LogId,
    pub(super) last: LogId,
    pub(super) flushed: u64,
    /// Lowest index truncated to since the writer thread took the queue. The group being written
    /// does not make entries after it durable.
    pub(super) flushed_max: u64,
    pub(super) flush_waiters: usize,

    pub(super) cache: Cache,
    pub(super) terms: TermIndex,
    pub(super) points: PositionIndex,
    /// Oldest first. New records go to the last one.
    pub(super) segments: VecDeque<Arc<Segment>>,
    /// End of the stream in the last segment.
    pub(super) position: u32,
    pub(super) stats: WalStats,
    pub(super) record_bytes: u64,
}

/// The error that ended the log, kept for later calls.
#[derive(Clone, Debug)]
pub(super) struct LogFailure {
    pub(super) kind: io::ErrorKind,
    pub(super) message: String,
}

impl LogFailure {
    pub(super) fn to_error(&self) -> io::Error {
        io::Error::new(self.kind, self.message.clone())
    }
}

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic while the log is locked is a bug and ends the process")
    }

    /// Hands segments that are not needed to the segment pool.
    pub(super) fn drop_purged(&self, purged: LogId) {
        let mut retired = Vec::new();
        let mut state = self.lock();
        while state.segments.len() > 1 && state.segments[0].index_max() <= purged.index {
            retired.extend(state.segments.pop_front());
        }
        if let Some(first) = state.segments.front() {
            let sequence = first.sequence();
            state.points.drop_segments_below(sequence);
        }
        drop(state);
        if !retired.is_empty() {
            self.pool.retire(retired);
        }
    }
}

/// Callback of an append or a vote, called once. It gets `Ok` when that record and all earlier ones
/// are durable. It runs on `kvd-log`, or on the caller's thread if the log has already ended.
pub type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;
