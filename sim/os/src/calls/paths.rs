//! Calls that take paths. The working directory is the root, and all files may be read and written.

use libc::c_long;

use super::Arguments;
use super::files::{change, with_disk};
use crate::disk::{DISK_BYTES, InodeId, Name, PAGE, ROOT, Rename};
use crate::host::{Argument, Plain, with_kernel};
use crate::ids::{CallResult, Errno};
use crate::kernel::Descriptor;

/// A path, with the descriptor of the directory that it is relative to.
#[derive(Clone, Copy)]
struct Path(Argument, Argument);

pub fn call(number: c_long, [a, b, c, d, e, _]: Arguments) -> Option<CallResult> {
    let path = |text| Path(Argument::WORKING_DIRECTORY, text);
    let open_inode = || with_kernel(|kernel| Ok(kernel.open_file(a.unsigned())?.inode));
    Some(match number {
        libc::SYS_open => open(path(a), b.int()),
        libc::SYS_openat => open(Path(a, b), c.int()),
        libc::SYS_mkdir => create_directory(path(a)),
        libc::SYS_unlink => remove(path(a), false),
        libc::SYS_rmdir => remove(path(a), true),
        libc::SYS_unlinkat => remove(Path(a, b), c.int() == libc::AT_REMOVEDIR),
        libc::SYS_rename => rename(path(a), path(b), 0),
        libc::SYS_renameat2 => rename(Path(a, b), Path(c, d), e.int()),
        libc::SYS_linkat => link(Path(a, b), Path(c, d)),
        libc::SYS_access => path(a).find().map(|_| 0),
        libc::SYS_readlink => path(a).find().and(Err(Errno(libc::EINVAL))),
        libc::SYS_stat | libc::SYS_lstat => path(a).find().map(|inode| stat(inode, b)),
        libc::SYS_fstat => open_inode().map(|inode| stat(inode, b)),
        libc::SYS_newfstatat => Path(a, b).find().map(|inode| stat(inode, c)),
        libc::SYS_statx => Path(a, b).find().map(|inode| statx(inode, e)),
        libc::SYS_statfs => path(a).find().map(|_| statfs(b)),
        _ => return None,
    })
}

impl Path {
    fn start(self) -> CallResult<InodeId> {
        match self.0.int() {
            libc::AT_FDCWD => Ok(ROOT),
            _ => with_kernel(|kernel| Ok(kernel.open_file(self.0.unsigned())?.inode)),
        }
    }

    fn find(self) -> CallResult<InodeId> {
        // The standard library tests with a null pointer if the kernel has `statx`.
        if self.1.size() == 0 {
            return Err(Errno(libc::EFAULT));
        }
        let (start, text) = (self.start()?, self.1.text());
        match text.strip_prefix("/proc/self/fd/").and_then(|number| number.parse().ok()) {
            Some(number) => with_kernel(|kernel| Ok(kernel.open_file(number)?.inode)),
            None => with_disk(|disk| disk.files.find(start, &text)),
        }
    }

    fn name(self) -> CallResult<Name> {
        let start = self.start()?;
        with_disk(|disk| disk.files.name(start, &self.1.text()))
    }
}

fn open(path: Path, flags: i32) -> CallResult {
    let has = |flag| flags & flag != 0;
    let inode = match path.find() {
        Ok(_) if has(libc::O_CREAT) && has(libc::O_EXCL) => return Err(Errno(libc::EEXIST)),
        Ok(inode) if has(libc::O_TRUNC) => {
            change(|disk| disk.set_length(inode, 0)).and(Ok(inode))?
        }
        Err(Errno(libc::ENOENT)) if has(libc::O_CREAT) => {
            let name = path.name()?;
            change(|disk| disk.create(name, false))?
        }
        found => found?,
    };
    match with_disk(|disk| disk.files.length(inode)) {
        Some(_) if has(libc::O_DIRECTORY) => Err(Errno(libc::ENOTDIR)),
        None if has(libc::O_ACCMODE) => Err(Errno(libc::EISDIR)),
        _ => with_kernel(|kernel| Ok(kernel.add_descriptor(Descriptor::file(inode, flags)))),
    }
}

fn create_directory(path: Path) -> CallResult {
    let name = path.name()?;
    change(|disk| disk.create(name, true)).map(|_| 0)
}

fn remove(path: Path, is_directory: bool) -> CallResult {
    let name = path.name()?;
    change(|disk| disk.files.remove(name, is_directory))
}

fn rename(from: Path, to: Path, flags: i32) -> CallResult {
    let mode = match flags.cast_unsigned() {
        libc::RENAME_EXCHANGE => Rename::Exchange,
        libc::RENAME_NOREPLACE => Rename::NoReplace,
        _ => Rename::Replace,
    };
    let (from, to) = (from.name()?, to.name()?);
    change(|disk| disk.files.rename(from, to, mode))
}

fn link(existing: Path, new: Path) -> CallResult {
    let (inode, name) = (existing.find()?, new.name()?);
    change(|disk| disk.files.link(name, inode)).map(|_| 0)
}

/// Returns the mode, the length, and the number of blocks of 512 bytes.
fn attributes(inode: InodeId) -> (u32, usize, usize) {
    match with_disk(|disk| disk.files.length(inode)) {
        Some(length) => (libc::S_IFREG | 0o600, length, length.next_multiple_of(PAGE) / 512),
        None => (libc::S_IFDIR | 0o700, PAGE, PAGE / 512),
    }
}

fn stat(inode: InodeId, result: Argument) -> usize {
    let ((mode, length, blocks), mut stat) = (attributes(inode), libc::stat::zeroed());
    (stat.st_ino, stat.st_mode, stat.st_nlink) = (inode as u64 + 1, mode, 1);
    (stat.st_size, stat.st_blocks, stat.st_blksize) = (length as i64, blocks as i64, PAGE as i64);
    result.write(stat);
    0
}

fn statx(inode: InodeId, result: Argument) -> usize {
    let ((mode, length, blocks), mut stat) = (attributes(inode), libc::statx::zeroed());
    stat.stx_mask = libc::STATX_BASIC_STATS;
    (stat.stx_ino, stat.stx_mode, stat.stx_nlink) = (inode as u64 + 1, mode as u16, 1);
    (stat.stx_size, stat.stx_blocks, stat.stx_blksize) =
        (length as u64, blocks as u64, PAGE as u32);
    result.write(stat);
    0
}

fn statfs(result: Argument) -> usize {
    let (free, mut stat) = (with_disk(|disk| disk.free_bytes()) / PAGE, libc::statfs::zeroed());
    (stat.f_type, stat.f_bsize, stat.f_frsize) = (libc::EXT4_SUPER_MAGIC, PAGE as i64, PAGE as i64);
    (stat.f_blocks, stat.f_bfree) = ((DISK_BYTES / PAGE) as u64, free as u64);
    stat.f_bavail = stat.f_bfree;
    result.write(stat);
    0
}
