//! Writes of single sectors.
//!
//! The kernel writes a file in pages of 4 KiB, so a change of a few bytes costs a whole page. Direct I/O
//! writes only the sectors that changed. A small write to the log then takes a quarter of the bytes.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::{Mutex, MutexGuard};

use rustix::fs::OFlags;

/// Alignment in memory that direct I/O needs on all disks with sectors of 512 bytes.
const ALIGNMENT: usize = 512;
/// Longest write. The pages at both ends hardly matter for longer ones.
const BYTES_MAX: usize = 32 << 10;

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
        buffer: Vec<u8>,
    },
    /// The file is complete, the file system has no direct I/O, or the disk has larger sectors. No
    /// further write is tried: even a refused one removes its pages from the page cache, and the write
    /// that replaces it has to read them from the disk.
    Closed,
}

impl SectorWriter {
    /// Returns false if nothing was written, and the bytes have to be written in another way.
    pub(super) fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<bool> {
        if bytes.len() > BYTES_MAX {
            return Ok(false);
        }
        let mut state = self.state();
        if matches!(*state, State::Unopened) {
            let buffer = vec![0; BYTES_MAX + ALIGNMENT];
            *state = open(file).map_or(State::Closed, |direct| State::Open { direct, buffer });
        }
        let State::Open { direct, buffer } = &mut *state else { return Ok(false) };
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        let aligned = &mut buffer[start..start + bytes.len()];
        aligned.copy_from_slice(bytes);
        match direct.write_at(aligned, offset) {
            Ok(count) => Ok(count == bytes.len()),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                *state = State::Closed;
                Ok(false)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Frees the second file descriptor and the buffer.
    pub(super) fn close(&self) {
        *self.state() = State::Closed;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics while it is held")
    }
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
    fn long_writes_are_left_to_the_page_cache() {
        let file = tempfile::tempfile().unwrap();
        let written = SectorWriter::default().write(&file, &vec![1; BYTES_MAX + 512], 0);
        assert!(!written.unwrap());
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
