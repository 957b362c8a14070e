//! The thread `kvd-log`: takes everything queued, writes it as a whole, syncs once, and calls
//! the completions, newest first. It stops at the first error.

use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::mutants::{Bug, injected};
use crate::{Fatal, LogId};

use super::index::{IndexPoint, PointSampler};
use super::record::{HEADER, Record, SEAL, State};
use super::sector::{LastSector, PAYLOAD, SECTOR, SectorBuffer};
use super::segment::{Fill, SIZE_UNIT, Segment};
use super::shared::{LogFailure, Shared, WriteOp};
use crate::thresholds;

/// The next segment is made once a 16th of the current one is used.
const USED_BEFORE_NEXT: u32 = 16;
/// Maximum size of the buffer. A larger group is written in pieces.
const BUFFER_BYTES_MAX: usize = 4 << 20;

pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) segment: Arc<Segment>,
    pub(super) sector_buffer: SectorBuffer,
    /// State after the records written so far.
    pub(super) state: State,
    /// Checksum of the record that closed the previous segment.
    pub(super) chain: u32,
    /// Groups that began in this segment, and the position of the first of them.
    pub(super) segment_groups: u64,
    pub(super) segment_start: u32,
    pub(super) fsync: bool,
    pub(super) on_fatal: Box<dyn Fn(Fatal) + Send + Sync>,
    pub(super) group: WriteGroup,
}

/// Changes by the group being written, which are published once the group is durable.
#[derive(Default)]
pub(super) struct WriteGroup {
    ops: Vec<WriteOp>,
    points: Vec<IndexPoint>,
    point_sampler: PointSampler,
    /// True if segments may have become unnecessary.
    may_drop_segments: bool,
    record_bytes: u64,
    bytes: u64,
    writes: u64,
    segments: u64,
    segments_recycled: u64,
    flushes: Vec<Duration>,
}

impl WriteGroup {
    /// Continues where replay ended. The next entry may not follow the last one on disk.
    pub(super) fn after(mut point_sampler: PointSampler, position: u32) -> Self {
        if position == 0 {
            point_sampler.begin_segment();
        }
        Self { point_sampler, ..Self::default() }
    }
}

impl Writer {
    pub(super) fn run(mut self) {
        let _ended = WriterEndGuard(Arc::clone(&self.shared));
        while let Some(committed) = self.next_group() {
            match self.write_group(committed) {
                Ok(()) => self.publish(),
                Err(fatal) => return self.fail(fatal),
            }
        }
    }

    /// Waits for something to write. Returns `None` when the log is closed and everything is
    /// written.
    fn next_group(&mut self) -> Option<Option<LogId>> {
        let mut state = self.shared.lock();
        while state.queue.is_empty()
            && !state.closing
            && !(state.is_mark_due && state.committed.is_some())
        {
            state.is_writer_idle = true;
            state = self
                .shared
                .work_available
                .wait(state)
                .expect("a panic while locked ends the process");
        }
        (state.is_writer_idle, state.is_mark_due) = (false, false);
        if state.queue.is_empty() && state.committed.is_none() {
            return None;
        }
        std::mem::swap(&mut state.queue, &mut self.group.ops);
        state.queued_bytes = 0;
        state.flushed_max = u64::MAX;
        Some(state.committed.take())
    }

    fn write_group(&mut self, committed: Option<LogId>) -> Result<(), Fatal> {
        self.sector_buffer.begin_group();
        self.segment_groups += 1;
        if self.sector_buffer.position() == 0 {
            self.begin_segment();
        }
        let ops = std::mem::take(&mut self.group.ops);
        let result = ops.iter().try_for_each(|op| self.encode(op));
        self.group.ops = ops;
        result?;
        if let Some(id) = committed {
            self.put(&Record::Committed(id))?;
            self.state.committed = id;
        }
        self.write(LastSector::Included)?;
        if self.sector_buffer.position() >= self.segment.capacity() / USED_BEFORE_NEXT {
            self.shared.pool.prepare();
        }
        if injected(Bug::AcknowledgesBeforeSync) {
            self.publish();
        }
        self.sync()
    }

    fn encode(&mut self, op: &WriteOp) -> Result<(), Fatal> {
        match op {
            WriteOp::Entries(entries, _) => {
                for (id, payload) in entries {
                    self.entry(*id, payload)?;
                }
            }
            WriteOp::Vote(vote, _) => {
                self.put(&Record::Vote(vote))?;
                self.state.vote = Some(vote.to_vec());
            }
            WriteOp::Truncate(id) => {
                if !injected(Bug::ForgetsTruncations) {
                    self.put(&Record::Truncate(*id))?;
                }
                self.state.last = *id;
                self.group.point_sampler.interrupt();
                self.group.points.retain(|point| point.index <= id.index);
            }
            WriteOp::Purge(id) => {
                self.put(&Record::Purge(*id))?;
                self.state.purged = *id;
                if id.index >= self.state.last.index {
                    self.state.last = *id;
                    self.group.point_sampler.interrupt();
                }
                self.group.may_drop_segments = true;
            }
            WriteOp::LeaveDamaged if self.segment.is_damaged() => self.roll(0)?,
            WriteOp::LeaveDamaged => {}
        }
        Ok(())
    }

    fn entry(&mut self, id: LogId, payload: &Bytes) -> Result<(), Fatal> {
        assert_eq!(id.index, self.state.last.index + 1, "the log has no holes");
        let offset = self.put(&Record::Entry { id, payload })?;
        self.state.last = id;
        self.segment.raise_index_max(id.index);
        let point = self.group.point_sampler.point(id.index, self.segment.sequence(), offset);
        self.group.points.extend(point);
        Ok(())
    }

    /// Appends a record, in the next segment if this one is full. Returns the record's offset.
    fn put(&mut self, record: &Record<'_>) -> Result<u32, Fatal> {
        let size = record.size();
        let used = self.sector_buffer.position() as usize;
        if used + size + SEAL > self.segment.capacity() as usize {
            self.roll(size)?;
        }
        if self.sector_buffer.buffered() + size > BUFFER_BYTES_MAX {
            self.write(LastSector::Excluded)?;
        }
        let offset = self.sector_buffer.position();
        record.put(&self.segment.key, &mut self.sector_buffer);
        self.group.record_bytes += size as u64;
        Ok(offset)
    }

    /// Closes this segment and begins the next. The next segment is durable before this one is
    /// closed, and this one is durably closed before the next gets its first record.
    fn roll(&mut self, size: usize) -> Result<(), Fatal> {
        let start_record_bytes = HEADER + 64 + self.state.vote.as_ref().map_or(0, Vec::len);
        let sectors = 2 + (start_record_bytes + size + SEAL).div_ceil(PAYLOAD);
        let bytes_min = ((sectors * SECTOR) as u64).next_multiple_of(SIZE_UNIT);
        let next = self.shared.pool.take(bytes_min).map_err(|error| {
            Fatal::io("create the log segment after", &self.segment.path, error)
        })?;
        self.chain = Record::Seal.put(&self.segment.key, &mut self.sector_buffer);
        self.write(LastSector::Included)?;
        self.sync()?;
        let bytes = self.sector_buffer.position() - std::mem::take(&mut self.segment_start);
        let groups = std::mem::take(&mut self.segment_groups).max(1);
        let is_bulk = u64::from(bytes) / groups >= thresholds().large_log_write_bytes as u64;
        self.shared.pool.finish_roll_over(if is_bulk { Fill::Allocated } else { Fill::InSteps });
        self.segment.file.finish_sectors();
        self.segment = next;
        self.sector_buffer.restart();
        self.group.point_sampler.begin_segment();
        self.group.segments += 1;
        self.group.segments_recycled += u64::from(self.segment.recycled);
        self.group.may_drop_segments = true;
        self.begin_segment();
        let mut state = self.shared.lock();
        state.segments.push_back(Arc::clone(&self.segment));
        state.position = 0;
        Ok(())
    }

    fn begin_segment(&mut self) {
        let start = Record::Start { chain: self.chain, state: Box::new(self.state.clone()) };
        start.put(&self.segment.key, &mut self.sector_buffer);
    }

    fn write(&mut self, last: LastSector) -> Result<(), Fatal> {
        let (bytes, offset) = self.sector_buffer.stamped(&self.segment.key, last);
        if !bytes.is_empty() {
            let rewriting = self.shared.rewriting.lock().expect("nothing panics while it is held");
            let result = self.segment.file.write_sectors(bytes, offset);
            drop(rewriting);
            result.map_err(|error| Fatal::io("write", &self.segment.path, error))?;
            self.group.bytes += bytes.len() as u64;
            self.group.writes += 1;
        }
        self.sector_buffer.written(BUFFER_BYTES_MAX);
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "the log measures its disk; no state sees it")]
    fn sync(&mut self) -> Result<(), Fatal> {
        if self.fsync && !injected(Bug::SkipsSyncs) {
            let begin = Instant::now();
            let result = self.segment.file.sync();
            self.group.flushes.push(begin.elapsed());
            result.map_err(|error| Fatal::io("sync", &self.segment.path, error))?;
        }
        Ok(())
    }

    fn publish(&mut self) {
        let group = &mut self.group;
        let mut state = self.shared.lock();
        let flushed_max = state.flushed_max;
        state.flushed = self.state.last.index.min(flushed_max);
        for point in group.points.drain(..).filter(|point| point.index <= flushed_max) {
            state.points.push(point);
        }
        let flushed = state.flushed;
        state.cache.evict(flushed);
        state.position = self.sector_buffer.position();
        state.record_bytes += std::mem::take(&mut group.record_bytes);
        state.stats.writes += std::mem::take(&mut group.writes);
        state.stats.bytes += std::mem::take(&mut group.bytes);
        state.stats.segments += std::mem::take(&mut group.segments);
        state.stats.segments_recycled += std::mem::take(&mut group.segments_recycled);
        state.stats.groups += 1;
        for took in group.flushes.drain(..) {
            state.stats.flushes += 1;
            state.stats.flush_latency.record(took);
        }
        let waiters = state.flush_waiters;
        drop(state);
        if waiters > 0 {
            self.shared.flushed.notify_all();
        }
        for op in group.ops.drain(..).rev() {
            op.complete(Ok(()));
        }
        // Releases memory after a burst of writes.
        group.ops.shrink_to(4096);
        if std::mem::take(&mut group.may_drop_segments) {
            self.shared.drop_purged(self.state.purged);
        }
    }

    /// Ends the log. There is no retry: after a failed sync the kernel may have dropped what was
    /// written.
    fn fail(self, fatal: Fatal) {
        let kind = match &fatal {
            Fatal::Io { source, .. } => source.kind(),
            _ => std::io::ErrorKind::Other,
        };
        let failed = LogFailure { kind, message: format!("the log failed: {fatal}") };
        (self.on_fatal)(fatal);
        let mut state = self.shared.lock();
        state.failed = Some(failed.clone());
        let queue = std::mem::take(&mut state.queue);
        state.queued_bytes = 0;
        drop(state);
        // The next segment is not needed after a failure.
        self.shared.pool.stop();
        for op in queue.into_iter().rev().chain(self.group.ops.into_iter().rev()) {
            op.complete(Err(failed.to_error()));
        }
    }
}

/// Wakes all waiters when the writer thread ends, for whatever reason.
struct WriterEndGuard(Arc<Shared>);

impl Drop for WriterEndGuard {
    fn drop(&mut self) {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner).ended = true;
        self.0.flushed.notify_all();
    }
}
