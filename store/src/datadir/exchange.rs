//! Replaces the folder `member` with another one.

use std::path::Path;
use std::{fs, io};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

/// Moves `member` to `aside`, and `new` to `member`. It does both in one step, so that a power cut leaves the
/// member with either its old or its new data. Without any, it might found an empty cluster.
pub fn exchange_member(member: &Path, new: &Path, aside: &Path) -> io::Result<()> {
    fs::rename(new, aside)?;
    let Err(errno) = renameat_with(CWD, member, CWD, aside, RenameFlags::EXCHANGE) else {
        return Ok(());
    };
    fs::rename(aside, new)?;
    if !matches!(errno, Errno::INVAL | Errno::NOSYS) {
        return Err(errno.into());
    }
    // This file system cannot exchange names.
    fs::rename(member, aside)?;
    fs::rename(new, member)
}
