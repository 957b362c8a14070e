//! Reads what is left of a damaged log, and makes a new log from it that continues from a given
//! state.
//!
//! The state replaces all entries up to its last one, so damage before that entry does not matter:
//! reading continues where the next group of records begins. Reading ends at the first damage after
//! that entry, because later records may depend on lost ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::disk::{Disk, read_full_at};
use crate::error::is_media_error;
use crate::{Fatal, LogId};

use super::record::{Record, State};
use super::recover::{open_segment, spare_after};
use super::repair::{self, StreamEnd};
use super::scan::{Scan, StreamEndReason};
use super::sector::{SECTOR, SectorState, file_offset, sector_of};
use super::segment::{Fill, Header, Segment, name, parse_name, prepare};
use super::{Wal, WalOptions, damaged};

/// Bytes read at a time. One unreadable sector fails the whole read.
const CHUNK: usize = SECTOR;
/// Bytes appended to the new log before the next wait for a flush.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;

/// Readable part of a log.
#[derive(Debug, Default)]
pub struct SalvageReport {
    /// Last readable entry, or the last entry of the state if none follows it.
    pub last: LogId,
    pub committed: LogId,
    pub vote: Option<Bytes>,
    /// Number that identifies the log; `None` if no segment has a readable header.
    pub id: Option<u64>,
    /// Damage at which reading ended; `None` if the whole log could be read.
    pub damage: Option<Fatal>,
}

/// A readable record after the last entry of the state. Records are passed on in log order.
pub enum ReadableRecord<'a> {
    Entry(LogId, &'a [u8]),
    /// Removes the entries after this index.
    Truncate(u64),
}

/// Callback for each readable record.
type RecordVisitor<'a> = &'a mut dyn FnMut(ReadableRecord<'_>);

/// Reads the log in `dir` after the entry `base`, as far as possible, and passes the records to
/// `visit`. Changes nothing.
pub fn read_damaged(
    disk: &dyn Disk,
    dir: &Path,
    base: LogId,
    visit: RecordVisitor<'_>,
) -> Result<SalvageReport, Fatal> {
    let names = disk.list(dir).map_err(|error| Fatal::io("list", dir, error))?;
    let files: BTreeMap<u32, PathBuf> =
        names.iter().filter_map(|name| Some((parse_name(name)?, dir.join(name)))).collect();
    let mut report = SalvageReport { last: base, committed: base, ..SalvageReport::default() };
    // The newest segment that begins at `base` or before.
    let mut first = None;
    for (sequence, path) in files.iter().rev() {
        let segment = match open_segment(disk, *sequence, path, None) {
            Ok(segment) => Arc::new(segment),
            Err(fatal) if is_damage(&fatal) => continue,
            Err(fatal) => return Err(fatal),
        };
        report.id.get_or_insert(segment.key.salt);
        let state = start_state(&segment).filter(|state| state.last.index <= base.index);
        first = state.map(|state| (*sequence, state));
        if first.is_some() {
            break;
        }
    }
    let Some((first, state)) = first else {
        let what = format!("no readable segment begins at entry {} or before", base.index);
        report.damage = Some(damaged(dir, 0, what));
        return Ok(report);
    };
    report.vote = state.vote.map(Bytes::from);
    let mut reader = SalvageReader {
        disk,
        files: &files,
        base,
        last: state.last,
        is_position_unknown: false,
        report,
        visit,
    };
    for sequence in first.. {
        let path = dir.join(name(sequence));
        let segment = match files.get(&sequence) {
            Some(path) => open_segment(disk, sequence, path, reader.report.id),
            None => Err(damaged(&path, 0, "it is missing")),
        };
        match segment.and_then(|segment| reader.segment(&Arc::new(segment))) {
            Ok(true) => {}
            Ok(false) => break,
            Err(fatal) if is_damage(&fatal) => {
                reader.report.damage = Some(fatal);
                break;
            }
            Err(fatal) => return Err(fatal),
        }
    }
    let mut report = reader.report;
    if reader.last.index > base.index {
        report.last = reader.last;
    } else if reader.last.index < base.index && report.damage.is_none() {
        // No entry is applied durably before the log has it.
        let what = format!("its end is lost: it has {}, and {base} was applied", reader.last);
        report.damage = Some(damaged(dir, 0, what));
    }
    if report.committed.index > report.last.index {
        report.committed = report.last;
    }
    Ok(report)
}

/// Passes on every entry in `dir` that has a valid checksum, and skips whatever cannot be read.
pub fn read_fragments(disk: &dyn Disk, dir: &Path, visit: &mut dyn FnMut(LogId, &[u8])) {
    let names = disk.list(dir).unwrap_or_default();
    let mut sequences: Vec<u32> = names.iter().filter_map(|name| parse_name(name)).collect();
    sequences.sort_unstable();

    for sequence in sequences {
        let Ok(segment) = open_segment(disk, sequence, &dir.join(name(sequence)), None) else {
            continue;
        };
        read_intact_records(&Arc::new(segment), &mut |record, _| {
            if let Record::Entry { id, payload } = record {
                visit(id, payload);
            }
        });
    }
}

/// Passes on every record of a segment that has a valid checksum, with the offset at which it ends.
pub(super) fn read_intact_records(segment: &Arc<Segment>, visit: &mut dyn FnMut(Record<'_>, u32)) {
    let mut group = Some(0);
    while let Some(offset) = group {
        let mut scan = Scan::new(segment.clone(), offset, CHUNK);
        while let Ok(Some((decoded, start))) = scan.next() {
            let end = start + decoded.record.size() as u32;
            visit(decoded.record, end);
        }
        group = next_group(segment, scan.end().max(offset)).unwrap_or(None);
    }
}

/// What a new log has before its first entry.
#[derive(Clone, Debug)]
pub struct NewLog {
    /// Log ID.
    pub id: u64,
    pub vote: Bytes,
}

/// Writes what [`read_damaged`] finds to the new directory `to`, as a log that begins after `base`.
pub fn salvage(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    to: &Path,
    base: LogId,
    NewLog { id, vote }: NewLog,
) -> Result<SalvageReport, Fatal> {
    disk.create_dir(to).map_err(|error| Fatal::io("create directory", to, error))?;
    let failed = Arc::new(Mutex::new(None));
    let sink = failed.clone();
    let options = WalOptions::new(move |fatal| {
        *sink.lock().unwrap_or_else(PoisonError::into_inner) = Some(fatal);
    });
    let header = Header { salt: id, sequence: 1, bytes: options.segment_bytes };
    prepare(&**disk, to, &header, None, Fill::AtOnce)
        .map_err(|error| Fatal::io("create log segment", to.join(name(1)), error))?;
    let (log, _) = Wal::open(disk.clone(), to, options)?;
    if base.index > 0 {
        log.purge(base);
    }
    let mut unwritten = 0;
    let report = read_damaged(&**disk, dir, base, &mut |record| match record {
        ReadableRecord::Truncate(index) => log.truncate_after(index),
        ReadableRecord::Entry(id, payload) => {
            unwritten += payload.len();
            log.append(vec![(id, Bytes::copy_from_slice(payload))], Box::new(|_| {}));
            if unwritten > UNWRITTEN_BYTES_MAX {
                unwritten = 0;
                log.wait_flushed(id.index);
            }
        }
    })?;
    log.save_vote(vote, Box::new(|_| {}));
    if report.committed.index > 0 {
        log.save_committed(report.committed);
    }
    log.close();
    match failed.lock().unwrap_or_else(PoisonError::into_inner).take() {
        Some(fatal) => Err(fatal),
        None => Ok(report),
    }
}

/// True if the file or the disk is damaged. False for other errors, such as a file written by a
/// newer version or missing permissions.
fn is_damage(fatal: &Fatal) -> bool {
    match fatal {
        Fatal::Io { source, .. } => is_media_error(source),
        _ => true,
    }
}

/// Returns the state with which a segment begins; `None` if it has no records or they cannot be
/// read.
fn start_state(segment: &Arc<Segment>) -> Option<State> {
    match Scan::new(segment.clone(), 0, CHUNK).next() {
        Ok(Some((decoded, _))) => match decoded.record {
            Record::Start { state, .. } => Some(*state),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the offset of the next group of records after the sector of `offset`.
fn next_group(segment: &Segment, offset: u32) -> Result<Option<u32>, Fatal> {
    let lost = sector_of(offset);
    let mut sector = [0; SECTOR];
    for number in lost + 1..(segment.bytes / SECTOR as u64) as u32 {
        match read_full_at(&*segment.file, &mut sector, u64::from(number) * SECTOR as u64) {
            Ok(SECTOR) => {}
            Ok(_) => break,
            Err(error) if is_media_error(&error) => continue,
            Err(error) => return Err(Fatal::io("read", &segment.path, error)),
        }
        match segment.key.inspect(&sector, number) {
            SectorState::Current { durable, .. } if sector_of(durable) > lost => {
                return Ok(Some(durable));
            }
            _ => {}
        }
    }
    Ok(None)
}

struct SalvageReader<'a> {
    disk: &'a dyn Disk,
    files: &'a BTreeMap<u32, PathBuf>,
    base: LogId,
    /// Last entry of the log as of the current record.
    last: LogId,
    /// True after damage was skipped, until a record shows at which entry the log continues.
    is_position_unknown: bool,
    report: SalvageReport,
    visit: RecordVisitor<'a>,
}

impl SalvageReader<'_> {
    /// Reads the records of a segment up to its end or to the first damage after the base. Returns
    /// true if the segment was closed, so that another one follows.
    fn segment(&mut self, segment: &Arc<Segment>) -> Result<bool, Fatal> {
        let mut scan = Scan::new(segment.clone(), 0, CHUNK);
        loop {
            let damage = match self.records(&mut scan) {
                Err(fatal) if is_damage(&fatal) => fatal,
                result => return result,
            };
            if self.last.index >= self.base.index {
                return Err(damage);
            }
            let Some(offset) = next_group(segment, scan.end())? else { return Err(damage) };
            self.is_position_unknown = true;
            scan = Scan::new(segment.clone(), offset, CHUNK);
        }
    }

    fn records(&mut self, scan: &mut Scan) -> Result<bool, Fatal> {
        let segment = scan.segment.clone();
        while let Some((decoded, offset)) = scan.next()? {
            if decoded.record == Record::Seal {
                return Ok(true);
            }
            self.record(decoded.record)
                .map_err(|what| damaged(&segment.path, file_offset(offset), what))?;
        }
        let stream_end = StreamEnd {
            sealed: false,
            offset: scan.offset(),
            readable_end: scan.end(),
            stop: scan.stop().unwrap_or(StreamEndReason::EndOfFile),
            durable: scan.durable(),
        };
        let later_segments = self.files.range(segment.sequence() + 1..);
        let later_segments: Vec<_> =
            later_segments.map(|(sequence, path)| (*sequence, path.clone())).collect();
        spare_after(self.disk, &later_segments, &segment, &stream_end)?;
        repair::examine(&segment, &stream_end)?;
        if self.is_position_unknown {
            let what = "an entry may be missing here, and no later entry shows whether one is";
            return Err(damaged(&segment.path, file_offset(stream_end.offset), what));
        }
        Ok(false)
    }

    /// Determines from the first suitable record at which entry the log continues after damage.
    fn find_position(&mut self, record: &Record<'_>) -> Result<(), String> {
        let before = match record {
            Record::Start { state, .. } => state.last,
            Record::Truncate(id) => *id,
            Record::Entry { id, .. } => LogId { index: id.index.saturating_sub(1), ..*id },
            _ => return Ok(()),
        };
        let lost = self.base.index + 1..=before.index;
        self.is_position_unknown = false;
        self.last = if lost.is_empty() { before } else { self.base };
        match lost.is_empty() {
            true => Ok(()),
            false => Err(format!("the entries {} to {} are lost", lost.start(), lost.end())),
        }
    }

    /// Handles one record. An error describes the contradiction.
    fn record(&mut self, record: Record<'_>) -> Result<(), String> {
        let base = self.base;
        if self.is_position_unknown {
            self.find_position(&record)?;
        }
        match record {
            Record::Start { state, .. } if state.last != self.last => {
                return Err(format!("it continues after entry {}, not {}", state.last, self.last));
            }
            Record::Start { .. } | Record::Seal => {}
            Record::Vote(vote) => self.report.vote = Some(Bytes::copy_from_slice(vote)),
            Record::Committed(id) => self.report.committed = id.max(base),
            Record::Truncate(id) => {
                self.last = id;
                (self.visit)(ReadableRecord::Truncate(id.index.max(base.index)));
            }
            Record::Purge(id) if id.index >= self.last.index && !self.is_position_unknown => {
                // The entries in between came with a snapshot.
                if id.index > base.index {
                    return Err(format!(
                        "it continues after entry {}, not {}",
                        id.index, base.index
                    ));
                }
                self.last = id;
            }
            Record::Purge(_) => {}
            Record::Entry { id, payload } => {
                if id.index != self.last.index + 1 {
                    return Err(format!("entry {id} follows entry {}", self.last));
                }
                let conflicts_with_base = id.index == base.index && id != base;
                if conflicts_with_base || id.index > base.index && id.term < base.term {
                    // No later entry belongs to the history of the base either.
                    self.last = base;
                    return Err(format!("entry {id} belongs to another history than {base}"));
                }
                self.last = id;
                if id.index > base.index {
                    (self.visit)(ReadableRecord::Entry(id, payload));
                }
            }
        }
        Ok(())
    }
}
