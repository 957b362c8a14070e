//! Segment files: names, header, and the preparation of new ones.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::disk::{Disk, DiskFile, UNSYNCED_BYTES_MAX, write_all_at};

use super::sector::{SECTOR, SegmentKey, capacity, u32_at, u64_at};

/// Format version that this code writes, and the newest that it reads.
pub(super) const FORMAT: u32 = 1;
const MAGIC: &[u8; 8] = b"kvdlog\r\n";
const CRC: usize = SECTOR - 4;
/// Source of zeroes for new files. Small and static: an idle process would keep the memory of an
/// allocated buffer.
static ZEROES: [u8; 64 << 10] = [0; 64 << 10];
/// Minimum size of a segment. Every size is a multiple of it.
pub(super) const SIZE_UNIT: u64 = 4096;

pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) key: SegmentKey,
    pub(super) file: Arc<dyn DiskFile>,
    /// Size of the file.
    pub(super) bytes: u64,
    /// True if the file was a segment before.
    pub(super) recycled: bool,
    /// Highest index of any entry in the segment, truncated ones included.
    index_max: AtomicU64,
    /// True once a scrub has found that a restart could not read the file.
    is_damaged: AtomicBool,
}

impl Segment {
    pub(super) fn new(path: PathBuf, header: &Header, file: Arc<dyn DiskFile>) -> Self {
        let key = SegmentKey::new(header.salt, header.sequence);
        let index_max = AtomicU64::new(0);
        let is_damaged = AtomicBool::new(false);
        Self { path, key, file, bytes: header.bytes, recycled: false, index_max, is_damaged }
    }

    pub(super) fn sequence(&self) -> u32 {
        self.key.sequence
    }

    pub(super) fn capacity(&self) -> u32 {
        capacity(self.bytes)
    }

    pub(super) fn index_max(&self) -> u64 {
        self.index_max.load(Ordering::Relaxed)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn mark_damaged(&self) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    pub(super) fn raise_index_max(&self, index: u64) {
        self.index_max.fetch_max(index, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) salt: u64,
    pub(super) sequence: u32,
    pub(super) bytes: u64,
}

/// Reason why a header cannot be used.
#[derive(Debug)]
pub(super) enum BadHeader {
    Damaged(&'static str),
    NewerFormat(u32),
}

impl Header {
    pub(super) fn encode(&self) -> [u8; SECTOR] {
        let mut sector = [0; SECTOR];
        sector[..8].copy_from_slice(MAGIC);
        sector[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        sector[12..16].copy_from_slice(&self.sequence.to_le_bytes());
        sector[16..24].copy_from_slice(&self.salt.to_le_bytes());
        sector[24..32].copy_from_slice(&self.bytes.to_le_bytes());
        let crc = crc32fast::hash(&sector[..CRC]);
        sector[CRC..].copy_from_slice(&crc.to_le_bytes());
        sector
    }

    pub(super) fn decode(sector: &[u8]) -> Result<Self, BadHeader> {
        if sector.len() < SECTOR {
            return Err(BadHeader::Damaged("the file is too short for a segment header"));
        }
        if &sector[..8] != MAGIC {
            return Err(BadHeader::Damaged("the segment header begins with wrong bytes"));
        }
        if crc32fast::hash(&sector[..CRC]) != u32_at(sector, CRC) {
            return Err(BadHeader::Damaged("the checksum of the segment header does not match"));
        }
        let format = u32_at(sector, 8);
        if format > FORMAT {
            return Err(BadHeader::NewerFormat(format));
        }
        let (sequence, salt) = (u32_at(sector, 12), u64_at(sector, 16));
        Ok(Self { salt, sequence, bytes: u64_at(sector, 24) })
    }
}

/// Returns the file name of a segment that is in use or prepared.
pub(super) fn name(sequence: u32) -> String {
    format!("{sequence:08x}.wal")
}

pub(super) fn parse_name(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(".wal")?;
    let sequence = u32::from_str_radix(digits, 16).ok()?;
    (self::name(sequence) == name).then_some(sequence)
}

/// Returns the name of a file that is being made. After a crash such a file is useless.
pub(super) fn new_name(sequence: u32) -> String {
    format!("new-{sequence:08x}.tmp")
}

/// Returns the name for the file of a purged segment that is kept for reuse.
pub(super) fn recycled_name(sequence: u32) -> String {
    format!("recycled-{sequence:08x}.tmp")
}

/// The way in which a new file gets its zeroes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    /// Written, so that later syncs have no metadata to write.
    AtOnce,
    /// The same, with a sync after each [`UNSYNCED_BYTES_MAX`].
    InSteps,
    /// For large writes: only allocated, if the file system can. A sync of new blocks then writes
    /// metadata, too.
    Allocated,
}

/// Makes a segment ready for records under its final name, durably. `recycled` is a file of the
/// same size and the same log; its old sectors stay, because they are never taken for new ones.
/// Without it a new file is filled with zeroes.
pub(super) fn prepare(
    disk: &dyn Disk,
    dir: &Path,
    header: &Header,
    recycled: Option<&Path>,
    fill: Fill,
) -> io::Result<Segment> {
    let path = dir.join(name(header.sequence));
    let temporary = recycled.map_or_else(|| dir.join(new_name(header.sequence)), Path::to_owned);
    let result = (|| {
        let file = match recycled {
            Some(_) => disk.open(&temporary)?,
            None => zero_filled(disk, &temporary, header.bytes, fill)?,
        };
        write_all_at(&*file, &header.encode(), 0)?;
        file.sync()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(dir)?;
        if fill == Fill::Allocated {
            file.expect_large_writes();
        }
        let segment = Segment::new(path.clone(), header, file);
        Ok(Segment { recycled: recycled.is_some(), ..segment })
    })();
    if result.is_err() {
        // Frees the space if possible. Files that remain are removed at the next start. A file
        // whose sync failed is never used again.
        for leftover in [&temporary, &path] {
            let _ = disk.remove(leftover);
        }
    }
    result
}

fn zero_filled(
    disk: &dyn Disk,
    path: &Path,
    bytes: u64,
    fill: Fill,
) -> io::Result<Arc<dyn DiskFile>> {
    let file = match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove(path)?;
            disk.create(path)?
        }
        other => other?,
    };
    // Shows first whether there is enough space, instead of filling the disk completely.
    file.allocate(bytes)?;
    if fill == Fill::Allocated && file.size()? == bytes {
        return Ok(file);
    }
    let mut offset = 0;
    while offset < bytes {
        let count = ZEROES.len().min((bytes - offset) as usize);
        write_all_at(&*file, &ZEROES[..count], offset)?;
        offset += count as u64;
        if fill != Fill::AtOnce && offset.is_multiple_of(UNSYNCED_BYTES_MAX) && offset < bytes {
            file.sync()?;
        }
    }
    Ok(file)
}
