//! Measures how much of a damaged log would be given up by cutting it after an entry.

use std::path::Path;
use std::sync::Arc;

use super::record::Record;
use super::recover::open_segment;
use super::salvage::read_intact_records;
use super::sector::{SECTOR, SectorState, sector_of};
use super::segment::{Segment, name, parse_name};
use crate::disk::{Disk, read_full_at};

/// Returns the bytes that the log in `dir` has used after the entry at `index`, readable or not. Returns
/// `None` if there is no telling: a whole segment is missing or unreadable, or the log begins later.
pub fn bytes_after_entry(disk: &dyn Disk, dir: &Path, index: u64) -> Option<u64> {
    let mut sequences: Vec<u32> =
        disk.list(dir).ok()?.iter().filter_map(|name| parse_name(name)).collect();
    sequences.sort_unstable();

    // From the newest segment back to the one that has the entry.
    let mut bytes = 0;
    for sequence in (*sequences.first()?..=*sequences.last()?).rev() {
        let segment = Arc::new(open_segment(disk, sequence, &dir.join(name(sequence)), None).ok()?);
        let mut kept_end = None;
        let mut has_lost_more = false;
        read_intact_records(&segment, &mut |record, end| match record {
            Record::Start { state, .. } if state.last.index <= index => kept_end = Some(end),
            Record::Entry { id, .. } if id.index <= index => kept_end = Some(end),
            // Only a snapshot file had the entries up to there.
            Record::Purge(id) if id.index > index => has_lost_more = true,
            Record::Seal if Some(&sequence) == sequences.last() => has_lost_more = true,
            _ => {}
        });
        if has_lost_more {
            return None;
        }

        bytes += used_bytes(&segment, sector_of(kept_end.unwrap_or(0)));
        if kept_end.is_some() {
            return Some(bytes);
        }
    }
    None
}

/// Counts the sectors from `first` to the last intact one, and the corrupt ones after that.
fn used_bytes(segment: &Segment, first: u32) -> u64 {
    let mut used = 0;
    let mut sector = [0; SECTOR];
    for number in first..(segment.bytes / SECTOR as u64) as u32 {
        let read = read_full_at(&*segment.file, &mut sector, u64::from(number) * SECTOR as u64);
        match read.map(|_| segment.key.inspect(&sector, number)) {
            Ok(SectorState::Current { .. }) => used = number - first + 1,
            Ok(SectorState::Bad) | Err(_) => used += 1,
            Ok(SectorState::Absent) => {}
        }
    }
    u64::from(used) * SECTOR as u64
}
