//! Writes of sectors with direct I/O, for the log.
//!
//! The kernel writes a file in pages of 4 KiB, so a change of a few bytes costs a whole page. Direct I/O
//! writes only the sectors that changed. A small write then takes a quarter of the bytes. A large write
//! takes less CPU time, and no page cache for data that is rarely read.
//!
//! The disk gets each page of the buffer as a separate transfer, unless the pages are adjacent in physical
//! memory. So a file that expects large writes gets a huge page as their buffer.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::{Mutex, MutexGuard};

use memmap2::{Advice, MmapMut};
use rustix::fs::OFlags;

/// Alignment in memory that direct I/O needs on all disks with sectors of 512 bytes.
const ALIGNMENT: usize = 512;
/// Bytes of one system call. A longer write is copied to the buffer in pieces.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// Size of a huge page where pages have 4 KiB.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Writer for one file. It opens the file a second time, because direct I/O is a property of the open
/// file, and reads are to use the page cache.
#[derive(Default)]
pub(super) struct SectorWriter(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Unopened,
    Open {
        direct: File,
        buffer: Buffer,
    },
    /// The file is complete, the file system has no direct I/O, or the disk has larger sectors. No
    /// further write is tried: even a refused one removes its pages from the page cache, and the write
    /// that replaces it has to read them from the disk.
    Closed,
}

impl State {
    fn opened(&mut self, file: &File) -> &mut Self {
        if matches!(self, Self::Unopened) {
            let opened = |direct| Self::Open { direct, buffer: Buffer::Small(Vec::new()) };
            *self = open(file).map_or(Self::Closed, opened);
        }
        self
    }
}

impl SectorWriter {
    /// May wait while the kernel makes room for a huge page.
    pub(super) fn expect_large_writes(&self, file: &File) {
        if let State::Open { buffer, .. } = self.state().opened(file)
            && let Ok(page) = huge_page()
        {
            *buffer = Buffer::HugePage(page);
        }
    }

    /// Returns false if not all bytes were written. They have to be written in another way then.
    pub(super) fn write(&self, file: &File, bytes: &[u8], mut offset: u64) -> io::Result<bool> {
        let mut state = self.state();
        let State::Open { direct, buffer } = state.opened(file) else { return Ok(false) };
        for piece in bytes.chunks(PIECE_BYTES_MAX) {
            match direct.write_at(buffer.aligned(piece), offset) {
                Ok(count) if count == piece.len() => offset += count as u64,
                Ok(_) => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    *state = State::Closed;
                    return Ok(false);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Frees the second file descriptor and the buffer.
    pub(super) fn close(&self) {
        *self.state() = State::Closed;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics while it is held")
    }
}

enum Buffer {
    Small(Vec<u8>),
    HugePage(MmapMut),
}

impl Buffer {
    /// Returns the bytes at an address that direct I/O accepts.
    fn aligned<'b>(&'b mut self, bytes: &'b [u8]) -> &'b [u8] {
        match self {
            Self::HugePage(page) => {
                page[..bytes.len()].copy_from_slice(bytes);
                &page[..bytes.len()]
            }
            // The allocator aligns most large blocks.
            Self::Small(_) if bytes.as_ptr().addr().is_multiple_of(ALIGNMENT) => bytes,
            Self::Small(buffer) => {
                buffer.clear();
                buffer.reserve_exact(ALIGNMENT + bytes.len());
                let start = buffer.as_ptr().align_offset(ALIGNMENT);
                buffer.resize(start, 0);
                buffer.extend_from_slice(bytes);
                &buffer[start..]
            }
        }
    }
}

/// Fails if the kernel has no transparent huge pages. If it grants none, the memory has ordinary pages,
/// and only costs a copy.
fn huge_page() -> io::Result<MmapMut> {
    let mut page = MmapMut::map_anon(HUGE_PAGE_BYTES)?;
    page.advise(Advice::HugePage)?;
    // The first write allocates the page.
    page[0] = 1;
    Ok(page)
}

/// Opens the same file for direct I/O, whatever its name is by then.
fn open(file: &File) -> Option<File> {
    let flags = OFlags::DIRECT.bits().cast_signed();
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads use the page cache, and see each write.
    #[test]
    fn written_sectors_are_read_at_once() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 20).unwrap();
        let writer = SectorWriter::default();
        let mut expected = vec![0; 1 << 20];
        for round in 1..200_usize {
            let (offset, length) = (round * 7 % 100 * 512, (round % 5 + 1) * 512);
            let bytes = vec![round as u8; length];
            if !writer.write(&file, &bytes, offset as u64).unwrap() {
                file.write_all_at(&bytes, offset as u64).unwrap();
            }
            expected[offset..offset + length].copy_from_slice(&bytes);
            let mut read = vec![0; 1 << 20];
            file.read_exact_at(&mut read, 0).unwrap();
            assert!(read == expected, "round {round}");
        }
    }

    #[test]
    fn a_long_write_is_complete_with_either_buffer() {
        let bytes: Vec<u8> = (0..2 * PIECE_BYTES_MAX + 512).map(|n| (n % 251) as u8).collect();
        for is_expected in [false, true] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(4 << 20).unwrap();
            let writer = SectorWriter::default();
            if is_expected {
                writer.expect_large_writes(&file);
            }
            // False on a file system without direct I/O, and on a disk with larger sectors.
            let is_supported = writer.write(&file, &[1; 512], 512).unwrap();
            assert_eq!(writer.write(&file, &bytes, 1024).unwrap(), is_supported);
            let mut read = vec![0; bytes.len()];
            file.read_exact_at(&mut read, 1024).unwrap();
            assert_eq!(read == bytes, is_supported);
        }
    }

    #[test]
    fn no_direct_write_follows_a_refused_one() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(1 << 20).unwrap();
        let writer = SectorWriter::default();
        // Half a sector is refused as 512 bytes are on a disk with larger sectors. tmpfs accepts it.
        let is_accepted = writer.write(&file, &[1; 256], 256).unwrap();
        assert_eq!(writer.write(&file, &[1; 4096], 0).unwrap(), is_accepted);
    }
}
