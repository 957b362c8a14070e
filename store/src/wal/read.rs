//! Reads entries from memory if they are there, or else from the segments.

use std::sync::{Arc, PoisonError};

use bytes::Bytes;

use super::damaged;
use super::record::Record;
use super::scan::Scan;
use super::sector::file_offset;
use super::segment::Segment;
use super::shared::Shared;
use crate::{Fatal, LogId};

/// Bytes read from a segment at a time.
const CHUNK: usize = 64 << 10;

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
