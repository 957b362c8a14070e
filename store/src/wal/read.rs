//! Reads entries from memory if they are there, or else from the segments.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;

use crate::{Fatal, LogId};

use super::damaged;
use super::record::Record;
use super::scan::Scan;
use super::sector::file_offset;
use super::segment::Segment;
use super::shared::Shared;

/// Bytes read from a segment at a time.
const CHUNK: usize = 64 << 10;
/// RAM of a cached entry beyond its payload.
const ENTRY_BYTES: usize = 112;
/// Entries for which a read makes room before it knows their size.
const RESERVED_ENTRIES_MAX: u64 = 1024;

type Entries = Vec<(LogId, Bytes)>;

/// The entries themselves if they are in memory, or else their place on disk.
enum Source {
    Memory(Entries),
    Disk(SegmentRange),
}

/// Segments to read from, the position of an entry at or before `first`, and the range to return.
#[derive(Clone)]
struct SegmentRange {
    segments: Vec<Arc<Segment>>,
    offset: u32,
    index: u64,
    first: u64,
    end: u64,
}

/// Returns entries from `first` to before `end` or to the last one: as many as fit into
/// `bytes_max`, but at least one if there is any. A read from disk also ends where the cache
/// begins, and at a truncation.
pub(super) fn read(
    shared: &Shared,
    first: u64,
    end: u64,
    bytes_max: usize,
) -> Result<Entries, Fatal> {
    let range = match locate(shared, first, end, bytes_max)? {
        Source::Memory(entries) => return Ok(entries),
        Source::Disk(range) => range,
    };
    match read_segments(range.clone(), bytes_max) {
        Err(Fatal::Damaged { .. }) => {
            // The writer thread may have been rewriting the last sector. Read again while the lock
            // keeps it from writing.
            let _rewriting = shared.rewriting.lock().unwrap_or_else(PoisonError::into_inner);
            read_segments(range, bytes_max)
        }
        other => other,
    }
}

fn locate(shared: &Shared, first: u64, end: u64, bytes_max: usize) -> Result<Source, Fatal> {
    let state = shared.lock();
    let end = end.min(state.last.index + 1);
    if first >= end {
        return Ok(Source::Memory(Vec::new()));
    }
    if first <= state.purged.index {
        let what = format!("entry {first} is purged, like all entries up to {}", state.purged);
        let error = std::io::Error::new(std::io::ErrorKind::NotFound, what);
        return Err(Fatal::io("read", &state.segments[0].path, error));
    }
    let cached = state.cache.first();
    if cached.is_some_and(|cached| cached <= first) {
        return Ok(Source::Memory(state.cache.read(first, end, bytes_max)));
    }
    let point = state.points.find(first).ok_or_else(|| {
        let what = format!("the position of entry {first} is unknown");
        damaged(&state.segments[0].path, 0, what)
    })?;
    let after = state.segments.partition_point(|segment| segment.sequence() < point.sequence);
    Ok(Source::Disk(SegmentRange {
        segments: state.segments.range(after..).cloned().collect(),
        offset: point.offset,
        index: point.index,
        first,
        end: end.min(cached.unwrap_or(end)).min(state.points.jump_after(first).unwrap_or(end)),
    }))
}

fn read_segments(range: SegmentRange, bytes_max: usize) -> Result<Entries, Fatal> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut expected = range.index;
    let mut offset = range.offset;
    for segment in range.segments {
        let mut scan = Scan::new(segment, offset, CHUNK);
        offset = 0;
        let path = scan.segment.path.clone();
        loop {
            let Some((decoded, at)) = scan.next()? else {
                let what = format!("entry {expected} is expected here");
                return Err(damaged(&path, file_offset(scan.end()), what));
            };
            match decoded.record {
                Record::Entry { id, payload } => {
                    if id.index != expected {
                        let what = format!("entry {expected} is expected here, not {id}");
                        return Err(damaged(&path, file_offset(at), what));
                    }
                    expected += 1;
                    if id.index >= range.first {
                        bytes += payload.len();
                        if bytes > bytes_max && !entries.is_empty() {
                            return Ok(entries);
                        }
                        entries.push((id, Bytes::copy_from_slice(payload)));
                    }
                    if expected == range.end {
                        return Ok(entries);
                    }
                }
                Record::Seal => break,
                _ => {}
            }
        }
    }
    unreachable!("the last segment has no closing record while it is the last")
}

/// The newest entries, in memory: all that are not durable yet, and as many older ones as fit,
/// until [`Wal::evict`](super::Wal::evict) frees them.
#[derive(Debug, Default)]
pub(super) struct Cache {
    /// Entries with consecutive indices.
    entries: VecDeque<(LogId, Bytes)>,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn push(&mut self, id: LogId, payload: Bytes) {
        if let Some((last, _)) = self.entries.back() {
            assert_eq!(last.index + 1, id.index, "entries in the cache are consecutive");
        }
        self.bytes += payload.len() + ENTRY_BYTES;
        self.entries.push_back((id, payload));
    }

    /// Returns the first index in the cache.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|(id, _)| id.index)
    }

    /// Returns entries from `first`, which must be in the cache, to before `end`: as many as fit
    /// into `bytes_max`, but at least one.
    fn read(&self, first: u64, end: u64, bytes_max: usize) -> Vec<(LogId, Bytes)> {
        let begin = self.first().expect("a read from the cache finds its first entry in it");
        let mut bytes = 0;
        let mut entries = Vec::with_capacity((end - first).min(RESERVED_ENTRIES_MAX) as usize);
        for entry in self.entries.range((first - begin) as usize..) {
            bytes += entry.1.len();
            if entry.0.index >= end || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// Removes the oldest entries while the cache is above its limit, but none that is not durable.
    pub(super) fn evict(&mut self, flushed: u64) {
        while self.bytes > self.bytes_max && self.first().is_some_and(|index| index <= flushed) {
            self.pop_front();
        }
        self.shrink();
    }

    /// Releases memory after a burst of entries.
    fn shrink(&mut self) {
        if self.entries.capacity() > 4096 && self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    pub(super) fn truncate_after(&mut self, index: u64) {
        while self.entries.back().is_some_and(|(id, _)| id.index > index) {
            let (_, payload) = self.entries.pop_back().expect("just seen");
            self.bytes -= payload.len() + ENTRY_BYTES;
        }
    }

    pub(super) fn purge(&mut self, index: u64) {
        while self.first().is_some_and(|first| first <= index) {
            self.pop_front();
        }
        self.shrink();
    }

    fn pop_front(&mut self) {
        if let Some((_, payload)) = self.entries.pop_front() {
            self.bytes -= payload.len() + ENTRY_BYTES;
        }
    }
}
