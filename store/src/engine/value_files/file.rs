//! One value file, and the positions of its rows.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use super::super::{OpenError, StepLimit};
use super::revision_list::{RevisionList, SUB_BITS};
use super::row_io::{CRC_BYTES, RowPlace};
use crate::Revision;
use crate::disk::{DiskFile, read_full_at, write_all_at};
use crate::engine::file_errors::{damaged, io_error};

/// Marks a removed row, in the number that has its length.
const REMOVED: u32 = 1 << 31;
/// Length of the footer u32, CRC-32 of the footer u32.
const TRAILER_BYTES: usize = 8;

/// The length of a complete value file and the checksum of its footer, as stored in sled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal {
    pub(super) file_bytes: u64,
    pub(super) footer_crc: u32,
}

/// A value file with the positions of its rows in memory: 8 or 16 bytes for each.
pub(super) struct ValueFile {
    pub(super) number: u32,
    pub(super) file: Arc<dyn DiskFile>,
    /// Lowest revision that the file can have. Packed revisions count from its main revision.
    first: Revision,
    /// In order of revision.
    rows: Vec<Row>,
    revisions: RevisionList,
    /// End of the last row in the file.
    row_bytes: u32,
    /// Bytes of the rows that are not removed.
    pub(super) live_bytes: u64,
    /// `None` while rows are added.
    pub(super) seal: Option<Seal>,
}

#[derive(Clone, Copy)]
struct Row {
    start: u32,
    /// Length with the CRC, and [`REMOVED`].
    bytes: u32,
}

impl ValueFile {
    pub(super) fn new(number: u32, file: Arc<dyn DiskFile>, first: Revision) -> Self {
        let (rows, revisions) = (Vec::new(), RevisionList::new());
        Self { number, file, first, rows, revisions, row_bytes: 0, live_bytes: 0, seal: None }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Bytes of all rows, removed ones included.
    pub(super) fn row_bytes(&self) -> u32 {
        self.row_bytes
    }

    fn bytes_of(&self, row: usize) -> u32 {
        self.rows[row].bytes & !REMOVED
    }

    fn is_removed(&self, row: usize) -> bool {
        self.rows[row].bytes & REMOVED != 0
    }

    pub(super) fn revision(&self, row: usize) -> Revision {
        let packed = self.revisions.get(row);
        let sub = packed & ((1 << SUB_BITS) - 1);
        Revision::new(self.first.main + (packed >> SUB_BITS) as i64, sub as i64)
    }

    pub(super) fn first(&self) -> Revision {
        self.first
    }

    /// `None` if the revision is too far from the first one of this file.
    fn pack(&self, at: Revision) -> Option<u64> {
        let main = u64::try_from(at.main.checked_sub(self.first.main)?).ok()?;
        let sub = u64::try_from(at.sub).ok().filter(|sub| sub >> SUB_BITS == 0)?;
        (main >> (64 - SUB_BITS) == 0).then_some(main << SUB_BITS | sub)
    }

    pub(super) fn can_pack(&self, at: Revision) -> bool {
        self.pack(at).is_some()
    }

    /// Position of the first row that is not below `at`.
    pub(super) fn position(&self, at: Revision) -> usize {
        let main = match u64::try_from(at.main.saturating_sub(self.first.main)) {
            Ok(main) if main >> (64 - SUB_BITS) == 0 => main,
            Ok(_) => return self.len(),
            Err(_) => return 0,
        };
        // A sub-revision that no row can have leads to the next main revision.
        let sub = at.sub.clamp(0, 1 << SUB_BITS) as u64;
        self.revisions.position((main << SUB_BITS).saturating_add(sub))
    }

    /// Position of the row of exactly this revision, unless it is removed.
    pub(super) fn find(&self, at: Revision) -> Option<usize> {
        self.revisions.find(self.pack(at)?).filter(|row| !self.is_removed(*row))
    }

    /// Records rows that were written behind the others, at `starts`.
    ///
    /// # Panics
    /// If their revisions do not ascend from that of the last row.
    pub(super) fn extend(&mut self, bodies: &[(Revision, Bytes)], starts: &[u32]) {
        self.rows.reserve_exact(bodies.len());
        for ((at, body), start) in bodies.iter().zip(starts) {
            let bytes = (body.len() + CRC_BYTES) as u32;
            self.revisions.push(self.pack(*at).expect("the writer begins a new file before"));
            self.rows.push(Row { start: *start, bytes });
            self.row_bytes += bytes;
            self.live_bytes += u64::from(bytes);
        }
    }

    pub(super) fn remove(&mut self, row: usize) {
        if !self.is_removed(row) {
            self.live_bytes -= u64::from(self.bytes_of(row));
            self.rows[row].bytes |= REMOVED;
        }
    }

    /// Forgets the rows from a revision on.
    pub(super) fn truncate(&mut self, from: Revision) {
        let rows = self.position(from);
        (rows..self.len()).for_each(|row| self.remove(row));
        self.rows.truncate(rows);
        self.revisions.truncate(rows);
    }

    /// Bytes that the positions of the rows take in memory.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        self.rows.capacity() * size_of::<Row>() + self.revisions.memory_bytes()
    }

    /// Writes the footer and makes the file durable.
    pub(super) fn seal(&self) -> io::Result<Seal> {
        let mut footer = Vec::with_capacity(self.len() * 8 + 32);
        encode_varint(self.first.main as u64, &mut footer);
        encode_varint(self.first.sub as u64, &mut footer);
        encode_varint(self.len() as u64, &mut footer);
        let mut before = 0;
        for (position, row) in self.rows.iter().enumerate() {
            let revision = self.revisions.get(position);
            encode_varint((revision >> SUB_BITS) - (before >> SUB_BITS), &mut footer);
            encode_varint(revision & ((1 << SUB_BITS) - 1), &mut footer);
            encode_varint(u64::from(row.start), &mut footer);
            encode_varint(u64::from(row.bytes & !REMOVED), &mut footer);
            before = revision;
        }
        let footer_crc = crc32fast::hash(&footer);
        footer.put_u32_le(u32::try_from(footer.len()).map_err(io::Error::other)?);
        footer.put_u32_le(footer_crc);
        let start = u64::from(self.row_bytes());
        write_all_at(&*self.file, &footer, start)?;
        self.file.sync()?;
        Ok(Seal { file_bytes: start + footer.len() as u64, footer_crc })
    }

    /// Records that the file is complete.
    pub(super) fn set_sealed(&mut self, seal: Seal) {
        self.seal = Some(seal);
        self.rows.shrink_to_fit();
        self.revisions.shrink_to_fit();
    }

    /// Reads the footer of a complete file.
    pub(super) fn open(
        number: u32,
        path: &Path,
        file: Arc<dyn DiskFile>,
        seal: Seal,
    ) -> Result<Self, OpenError> {
        let size = seal.file_bytes;
        if file.size().map_err(io_error("inspect", path))? < size {
            return Err(damaged(path, "is cut"));
        }
        let read = |bytes: usize, before_end: u64| -> Result<Vec<u8>, OpenError> {
            let offset = size.checked_sub(before_end).ok_or_else(|| damaged(path, "is cut"))?;
            let mut buffer = vec![0; bytes];
            let count =
                read_full_at(&*file, &mut buffer, offset).map_err(io_error("read", path))?;
            if count < bytes { Err(damaged(path, "is cut")) } else { Ok(buffer) }
        };
        let trailer = read(TRAILER_BYTES, TRAILER_BYTES as u64)?;
        let (length, crc) = trailer.split_at(4);
        let length = u32::from_le_bytes(length.try_into().expect("half of the trailer"));
        if crc != seal.footer_crc.to_le_bytes() || u64::from(length) > size {
            return Err(damaged(path, "is not the file that was written"));
        }
        let footer = read(length as usize, u64::from(length) + TRAILER_BYTES as u64)?;
        if crc32fast::hash(&footer) != seal.footer_crc {
            return Err(damaged(path, "fails its checksum"));
        }
        let row_bytes = size - u64::from(length) - TRAILER_BYTES as u64;
        let malformed = || damaged(path, "is malformed");
        let row_bytes = u32::try_from(row_bytes).ok().filter(|bytes| bytes & REMOVED == 0);
        let row_bytes = row_bytes.ok_or_else(malformed)?;
        let Footer { first, rows, revisions } =
            decode_footer(&footer, row_bytes).ok_or_else(malformed)?;
        let live_bytes = rows.iter().map(|row| u64::from(row.bytes)).sum();
        Ok(Self { number, file, first, rows, revisions, row_bytes, live_bytes, seal: Some(seal) })
    }

    /// Returns the place of one row.
    pub(super) fn place(&self, row: usize) -> RowPlace {
        let (at, start) = (self.revision(row), self.rows[row].start);
        let end = start + self.bytes_of(row);
        RowPlace { at, file: self.file.clone(), file_number: self.number, start, end }
    }

    /// Returns the places of the rows from `first` on that are below `end` and not removed, within
    /// the limit. Also returns the position to continue from.
    pub(super) fn places(
        &self,
        first: usize,
        end: Revision,
        limit: StepLimit,
    ) -> (Vec<RowPlace>, usize) {
        let last = self.position(end);
        let (mut places, mut bytes) = (Vec::new(), 0);
        for row in (first..last).filter(|row| !self.is_removed(*row)) {
            if limit.is_reached(places.len(), bytes) {
                return (places, row);
            }
            places.push(self.place(row));
            bytes += self.bytes_of(row) as usize;
        }
        (places, last)
    }
}

struct Footer {
    first: Revision,
    rows: Vec<Row>,
    revisions: RevisionList,
}

/// `None` if the footer is malformed.
fn decode_footer(mut footer: &[u8], row_bytes: u32) -> Option<Footer> {
    let count_max = footer.len();
    let mut number = |max: u64| decode_varint(&mut footer).ok().filter(|number| *number <= max);
    let first = Revision::new(number(i64::MAX as u64)? as i64, number(i64::MAX as u64)? as i64);
    let count = number(count_max as u64)? as usize;
    let (mut rows, mut revisions) = (Vec::with_capacity(count), RevisionList::new());
    let mut main = 0;
    for _ in 0..count {
        main += number((u64::MAX >> SUB_BITS) - main)?;
        let revision = main << SUB_BITS | number((1 << SUB_BITS) - 1)?;
        let start = number(row_bytes.into())? as u32;
        let bytes = number((row_bytes - start).into())? as u32;
        if !revisions.is_before(revision) {
            return None;
        }
        revisions.push(revision);
        rows.push(Row { start, bytes });
    }
    revisions.shrink_to_fit();
    Some(Footer { first, rows, revisions })
}
