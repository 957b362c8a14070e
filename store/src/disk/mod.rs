//! Interface between the log and the disk. It has only the calls that the log needs, so that tests
//! can make each of them fail, tear or stop halfway.
//!
//! [`RealDisk`] is the file system. `SimulatedDisk`, which only tests and fuzz targets compile, keeps
//! everything in memory, records what has been synced, can fail single calls, and can simulate a
//! power cut. Operations on whole directories, which the log does not need, are functions.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use rustix::io::{ReadWriteFlags, preadv2};

mod removal;
mod sector_writer;
#[cfg(any(test, feature = "fuzzing"))]
mod simulated;
mod syncing_writer;

pub use removal::remove_in_steps;
use sector_writer::SectorWriter;
#[cfg(any(test, feature = "fuzzing"))]
pub use simulated::{Call, Event, Failure, SimulatedDisk};
pub use syncing_writer::{SyncingWriter, UNSYNCED_BYTES_MAX};

/// Files by path. Names are durable only after `sync_dir`.
pub trait Disk: Send + Sync + 'static {
    /// Creates the directory and its parents. It is no error if it exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// File names in `dir`, in no order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a new, empty file. Fails if the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a file that is not written again, which also works without the permission to write.
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }
    /// Makes the next reads of a file come from the medium, as far as it is synced.
    fn drop_cached_pages(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Replaces `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// An open file, read and written at offsets by several threads.
pub trait DiskFile: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    /// May read less than asked; 0 only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Fills the buffer, unless that would wait for the disk. Returns true if it is filled.
    fn read_from_memory_at(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }
    /// May write less than given.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;
    /// Writes whole sectors. Only these reach the disk if possible: `write_at` writes the whole pages
    /// that they are in. `offset` and the length must be multiples of 512, and the
    /// file must have these bytes already.
    fn write_sectors(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        write_all_at(self, bytes, offset)
    }
    /// Allocates a buffer that makes large calls of [`Self::write_sectors`] faster.
    fn expect_large_writes(&self) {}
    /// Frees what [`Self::write_sectors`] needs. The file stays open.
    fn finish_sectors(&self) {}
    /// Reserves the blocks of the first `bytes` bytes, or fails without using up the free space.
    /// Does nothing if the file system does not support it.
    fn allocate(&self, bytes: u64) -> io::Result<()>;
    /// `fdatasync`: contents and size are durable on return.
    fn sync(&self) -> io::Result<()>;
}

/// Writes all of `bytes`, or fails.
pub fn write_all_at(
    file: &(impl DiskFile + ?Sized),
    mut bytes: &[u8],
    mut offset: u64,
) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write_at(bytes, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                bytes = &bytes[count..];
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads from `offset` until `buffer` is full or the file ends. Returns the number of bytes read.
pub fn read_full_at(file: &dyn DiskFile, buffer: &mut [u8], mut offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(&mut buffer[done..], offset) {
            Ok(0) => break,
            Ok(count) => {
                done += count;
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// The file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // Names that are not UTF-8 do not belong to kvd.
            names.extend(entry?.file_name().into_string().ok());
        }
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::new(File::open(path)?)))
    }

    fn drop_cached_pages(&self, path: &Path) -> io::Result<()> {
        drop_cached_pages(&File::open(path)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        remove_in_steps(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

struct RealFile {
    file: File,
    sectors: SectorWriter,
}

impl RealFile {
    fn new(file: File) -> Self {
        Self { file, sectors: SectorWriter::default() }
    }
}

impl DiskFile for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        read_at(&self.file, buffer, offset)
    }

    /// File systems that cannot tell, such as tmpfs, return an error.
    fn read_from_memory_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        let bytes = buffer.len();
        let mut buffers = [IoSliceMut::new(buffer)];
        let read = preadv2(&self.file, &mut buffers, offset, ReadWriteFlags::NOWAIT);
        read.is_ok_and(|read| read == bytes)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file.write_at(bytes, offset)
    }

    fn write_sectors(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.sectors.write(&self.file, bytes, offset)? {
            return Ok(());
        }
        write_all_at(self, bytes, offset)
    }

    fn expect_large_writes(&self) {
        self.sectors.expect_large_writes(&self.file);
    }

    fn finish_sectors(&self) {
        self.sectors.close();
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        match fallocate(&self.file, FallocateFlags::empty(), 0, bytes) {
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Reads as [`FileExt::read_at`] does. The page cache may fail many blocks because one of them is bad, so after
/// such an error, the first block is read from the disk itself.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    match file.read_at(buffer, offset) {
        Err(error) if crate::error::is_media_error(&error) => {
            read_block(file, buffer, offset).or(Err(error))
        }
        read => read,
    }
}

/// Reads up to the end of a block, bypassing the page cache.
fn read_block(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    const BLOCK_BYTES: usize = 4096;
    #[repr(align(4096))]
    struct Block([u8; BLOCK_BYTES]);

    let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let direct = OpenOptions::new().read(true).custom_flags(flags).open(path)?;

    let skipped = offset % BLOCK_BYTES as u64;
    let mut block = Block([0; BLOCK_BYTES]);
    let length = direct.read_at(&mut block.0, offset - skipped)?;
    let mut wanted = block.0.get(skipped as usize..length).unwrap_or_default();
    io::Read::read(&mut wanted, buffer)
}

/// Returns the disk space allocated for the files of a directory, in bytes. Files that disappear
/// during the call count as 0.
pub fn allocated_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(data) if data.is_dir() => allocated_bytes(&entry.path()),
            Ok(data) => data.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

/// Removes a synced file from the page cache, so that a check of it reads what the disk has stored.
pub fn drop_cached_pages(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Removes a file, or a directory with its contents. It is no error if there is none.
pub fn remove_all(path: &Path) -> io::Result<()> {
    let removed = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
