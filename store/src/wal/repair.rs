//! Decides whether the end of the log is torn or damaged, and repairs a torn end.

use crate::Fatal;
use crate::disk::{read_full_at, write_all_at};

use super::damaged;
use super::scan::StreamEndReason;
use super::sector::{PAYLOAD, SECTOR, SectorState, file_offset, sector_of};
use super::segment::Segment;

const CHUNK: usize = 1 << 20;

/// Position at which the stream of a segment ends, and the reason.
pub(super) struct StreamEnd {
    pub(super) sealed: bool,
    /// End of the last whole record.
    pub(super) offset: u32,
    /// End of the readable bytes.
    pub(super) readable_end: u32,
    pub(super) stop: StreamEndReason,
    /// `durable` of the last sector read: the offset at which the last group begins.
    pub(super) durable: u32,
}

pub(super) struct RepairedEnd {
    pub(super) tail: Vec<u8>,
    pub(super) cut_bytes: u64,
}

/// A regular or a torn end of the log, with the sectors to clear.
pub(super) struct Repair<'a> {
    segment: &'a Segment,
    stream_end: &'a StreamEnd,
    trailing: TrailingSectors,
}

/// Checks the end of the segment in use. Changes nothing.
pub(super) fn examine<'a>(
    segment: &'a Segment,
    stream_end: &'a StreamEnd,
) -> Result<Repair<'a>, Fatal> {
    let trailing = read_trailing_sectors(segment, stream_end)?;
    check_for_damage(segment, stream_end, &trailing)?;
    Ok(Repair { segment, stream_end, trailing })
}

impl Repair<'_> {
    /// Removes the remains of a torn group and makes the rest durable. It can be interrupted and
    /// repeated, because `durable` never moves forward.
    pub(super) fn apply(self) -> Result<RepairedEnd, Fatal> {
        let Self { segment, stream_end, trailing } = self;
        for number in &trailing.to_clear {
            let position = u64::from(*number) * SECTOR as u64;
            write_all_at(&*segment.file, &[0; SECTOR], position)
                .map_err(|error| Fatal::io("write", &segment.path, error))?;
        }
        let tail = make_durable(segment, stream_end)?;
        let cut_bytes = u64::from(stream_end.readable_end - stream_end.offset) + trailing.bytes;
        if cut_bytes > 0 {
            tracing::warn!(
                path = %segment.path.display(), offset = file_offset(stream_end.offset), cut_bytes,
                "truncated an unfinished write at the end of the log; it was not acknowledged, unless the \
                 disk has lost synced writes"
            );
        }
        Ok(RepairedEnd { tail, cut_bytes })
    }
}

fn check_for_damage(
    segment: &Segment,
    stream_end: &StreamEnd,
    trailing: &TrailingSectors,
) -> Result<(), Fatal> {
    let at = file_offset(stream_end.readable_end);
    let durable = stream_end.durable.max(trailing.durable);
    if durable > stream_end.offset {
        let durable_offset = file_offset(durable);
        let what = format!(
            "synced records are missing: later sectors prove that everything before offset {durable_offset} was on disk"
        );
        return Err(damaged(&segment.path, at, what));
    }
    match stream_end.stop {
        StreamEndReason::Bad => {
            let what = "a sector is corrupt";
            Err(damaged(&segment.path, at, what))
        }
        StreamEndReason::Partial if stream_end.readable_end > stream_end.offset => {
            Err(damaged(&segment.path, file_offset(stream_end.offset), "a record ends too early"))
        }
        _ => Ok(()),
    }
}

/// Content of the sectors after the end of the stream.
#[derive(Default)]
struct TrailingSectors {
    /// Highest `durable` of these sectors.
    durable: u32,
    /// Numbers of the sectors that a later read could take for a part of the log.
    to_clear: Vec<u32>,
    /// Bytes of the stream in the sectors from `StreamEnd::readable_end` on.
    bytes: u64,
}

fn read_trailing_sectors(
    segment: &Segment,
    stream_end: &StreamEnd,
) -> Result<TrailingSectors, Fatal> {
    let mut trailing = TrailingSectors::default();
    let mut number = last_used_sector(stream_end.offset) + 1;
    let stopped = sector_of(stream_end.readable_end);
    let mut buffer = vec![0; CHUNK.min(segment.bytes as usize)];
    loop {
        let got = read_full_at(&*segment.file, &mut buffer, u64::from(number) * SECTOR as u64)
            .map_err(|error| Fatal::io("read", &segment.path, error))?;
        if got < SECTOR {
            return Ok(trailing);
        }
        for sector in buffer[..got].chunks_exact(SECTOR) {
            match segment.key.inspect(sector, number) {
                SectorState::Absent => {}
                SectorState::Bad => trailing.to_clear.push(number),
                SectorState::Current { durable, fill } => {
                    trailing.durable = trailing.durable.max(durable);
                    trailing.to_clear.push(number);
                    trailing.bytes += if number >= stopped { u64::from(fill) } else { 0 };
                }
            }
            number += 1;
        }
    }
}

/// Returns the last sector that holds a part of a stream ending at `offset`; 0 (the header) if
/// there is none.
fn last_used_sector(offset: u32) -> u32 {
    offset.div_ceil(PAYLOAD as u32)
}

/// Writes the last group again and syncs. Its bytes may have been read from the page cache only:
/// the previous process may have died between write and sync, or because of a failed sync, after
/// which the kernel treats the pages as clean. Returns the stream's bytes in the last sector if
/// that is not full.
pub(super) fn make_durable(segment: &Segment, stream_end: &StreamEnd) -> Result<Vec<u8>, Fatal> {
    let last = last_used_sector(stream_end.offset);
    let mut tail = Vec::new();
    if last > 0 {
        let first = sector_of(stream_end.durable).min(last);
        let mut sectors = vec![0; (last - first + 1) as usize * SECTOR];
        let position = u64::from(first) * SECTOR as u64;
        read_full_at(&*segment.file, &mut sectors, position)
            .map_err(|error| Fatal::io("read", &segment.path, error))?;
        let fill = stream_end.offset as usize % PAYLOAD;
        if fill > 0 {
            let begin = sectors.len() - SECTOR;
            let sector = &mut sectors[begin..];
            sector[fill..PAYLOAD].fill(0);
            segment.key.stamp(sector, last, stream_end.durable, fill as u16);
            tail.extend_from_slice(&sector[..fill]);
        }
        write_all_at(&*segment.file, &sectors, position)
            .map_err(|error| Fatal::io("write", &segment.path, error))?;
    }
    segment.file.sync().map_err(|error| Fatal::io("sync", &segment.path, error))?;
    Ok(tail)
}
