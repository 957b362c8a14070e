//! Calls on open files: reads, writes and syncs, and the time that they take.

use std::ops::Bound;
use std::time::Duration;

use libc::c_long;
use rand::Rng;

use super::{Arguments, last_call, wait};
use crate::disk::Disk;
use crate::host::{Argument, with_kernel};
use crate::ids::{CallResult, Errno};
use crate::kernel::OpenFile;

/// One of this many reads finds its pages not cached, and takes [`READ_TIME`].
const UNCACHED_ONE_IN: u32 = 8;
const READ_TIME: Duration = Duration::from_micros(300);
/// One of this many changes waits as long as a sync, as for a commit of the journal.
const STALLED_ONE_IN: u32 = 100;
/// Length of a `linux_dirent64` without its name.
const ENTRY_HEAD_BYTES: usize = 19;

pub fn call(number: c_long, [a, mut b, c, d, ..]: Arguments) -> Option<CallResult> {
    let file = with_kernel(|kernel| kernel.open_file(a.unsigned()));
    Some(match number {
        libc::SYS_pread64 => file.and_then(|it| read(&it, Some(d.size()), b.slice_mut(c.size()))),
        libc::SYS_pwrite64 => file.and_then(|it| write(&it, Some(d.size()), b.slice(c.size()))),
        libc::SYS_preadv2 => file.and_then(|it| read_cached(&it, d.size(), b)),
        libc::SYS_fsync | libc::SYS_fdatasync => file.map(|it| sync(&it)),
        // It makes nothing durable.
        libc::SYS_sync_file_range => Ok(0),
        libc::SYS_ftruncate => {
            file.and_then(|it| change(|disk| disk.set_length(it.inode, b.size())))
        }
        libc::SYS_fallocate if b.int() != 0 => Err(Errno(libc::EOPNOTSUPP)),
        libc::SYS_fallocate => file.and_then(|it| {
            change(|disk| {
                let length = disk.files.file(it.inode)?.length();
                disk.set_length(it.inode, length.max(c.size() + d.size()))
            })
        }),
        libc::SYS_lseek => file.and_then(|it| seek(&it, b.size().cast_signed(), c.int())),
        libc::SYS_flock if b.int() == libc::LOCK_UN => file.map(|it| {
            it.is_locked.set(false);
            0
        }),
        libc::SYS_flock => file.and_then(|it| with_kernel(|kernel| kernel.lock_file(&it))),
        libc::SYS_getdents64 => file.and_then(|it| list(&it, b.slice_mut(c.unsigned()))),
        // The standard library reads and writes then.
        libc::SYS_copy_file_range | libc::SYS_sendfile => Err(Errno(libc::ENOSYS)),
        _ => return None,
    })
}

pub fn with_disk<T>(work: impl FnOnce(&mut Disk) -> T) -> T {
    with_kernel(|kernel| work(&mut kernel.machine().disk))
}

/// Changes the disk, unless the machine crashes before.
pub fn change<T>(work: impl FnOnce(&mut Disk) -> T) -> T {
    if is_one_in(STALLED_ONE_IN) {
        wait_for_disk();
    }
    crash_if_due();
    with_disk(work)
}

fn is_one_in(count: u32) -> bool {
    with_kernel(|kernel| kernel.random.random_ratio(1, count))
}

fn crash_if_due() {
    if let Some(crash) = with_disk(Disk::count_operation) {
        last_call(|kernel| kernel.crash(kernel.machine_id(), crash));
    }
}

fn wait_for_disk() {
    wait(|kernel| {
        let time = kernel.machine().disk.sync_time.clone();
        let end = kernel.now + kernel.random.random_range(time);
        let disk = &mut kernel.machine().disk;
        disk.busy_until = disk.busy_until.max(end);
        Some(end)
    });
}

fn sync(file: &OpenFile) -> usize {
    let upto = with_disk(|disk| disk.files.sequence);
    wait_for_disk();
    crash_if_due();
    with_disk(|disk| disk.sync(file.inode, upto));
    0
}

/// Reads at an offset, or else at the position of the file.
pub fn read(file: &OpenFile, offset: Option<usize>, buffer: &mut [u8]) -> CallResult {
    if is_one_in(UNCACHED_ONE_IN) {
        wait(|kernel| Some(kernel.now + READ_TIME));
    }
    let at = offset.unwrap_or(file.position.get());
    let count = with_disk(|disk| Ok(disk.files.file(file.inode)?.read(at, buffer)))?;
    if offset.is_none() {
        file.position.set(at + count);
    }
    Ok(count)
}

/// `preadv2` with `RWF_NOWAIT`. It fills the first buffer only.
fn read_cached(file: &OpenFile, offset: usize, buffers: Argument) -> CallResult {
    if is_one_in(UNCACHED_ONE_IN) {
        return Err(Errno(libc::EAGAIN));
    }
    let (mut buffer, length) = buffers.buffers(1).next().ok_or(Errno(libc::EINVAL))?;
    with_disk(|disk| Ok(disk.files.file(file.inode)?.read(offset, buffer.slice_mut(length))))
}

/// Writes at an offset, or else at the position of the file.
pub fn write(file: &OpenFile, offset: Option<usize>, bytes: &[u8]) -> CallResult {
    if file.flags & libc::O_ACCMODE == libc::O_RDONLY {
        return Err(Errno(libc::EBADF));
    }
    with_kernel(|kernel| kernel.add_bytes_to_hash(bytes));
    change(|disk| {
        let at = match file.flags & libc::O_APPEND {
            0 => offset.unwrap_or(file.position.get()),
            _ => disk.files.file(file.inode)?.length(),
        };
        let count = disk.write(file.inode, at, bytes)?;
        if offset.is_none() {
            file.position.set(at + count);
        }
        Ok(count)
    })
}

fn seek(file: &OpenFile, distance: isize, origin: i32) -> CallResult {
    let origin = match origin {
        libc::SEEK_SET => 0,
        libc::SEEK_CUR => file.position.get(),
        libc::SEEK_END => with_disk(|disk| disk.files.length(file.inode).unwrap_or(0)),
        _ => return Err(Errno(libc::EINVAL)),
    };
    file.position.set(origin.checked_add_signed(distance).ok_or(Errno(libc::EINVAL))?);
    Ok(file.position.get())
}

/// Lists the next names of a directory. They come in descending order, because a program that
/// relies on an order most likely expects the ascending one.
fn list(directory: &OpenFile, buffer: &mut [u8]) -> CallResult {
    with_disk(|disk| {
        let last = directory.listed.borrow().clone();
        let end = if last.is_empty() { Bound::Unbounded } else { Bound::Excluded(last) };
        let mut filled = 0;
        for (name, inode) in
            disk.files.entries(directory.inode)?.range((Bound::Unbounded, end)).rev()
        {
            let length = (ENTRY_HEAD_BYTES + name.len() + 1).next_multiple_of(8);
            let Some(entry) = buffer.get_mut(filled..filled + length) else { break };
            entry.fill(0);
            entry[..8].copy_from_slice(&(inode + 1).to_ne_bytes());
            entry[16..18].copy_from_slice(&(length as u16).to_ne_bytes());
            entry[18] = disk.files.length(*inode).map_or(libc::DT_DIR, |_| libc::DT_REG);
            entry[ENTRY_HEAD_BYTES..][..name.len()].copy_from_slice(name.as_bytes());
            directory.listed.replace(name.clone());
            filled += length;
        }
        Ok(filled)
    })
}
