//! The log on a disk of its own: `member/wal` is a link to its directory, so that other programs
//! find the log without an option.
//!
//! The log of an etcd that was taken over stays where it is. The log of kvd is in a folder `kvd-<number>`
//! of that directory.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{DataDirError, io_error, layout, make_dir};

/// Extension of the files of the log.
const EXTENSION: &str = "wal";
const FOLDER_PREFIX: &str = "kvd-";

/// Returns a folder without a log in the directory that has the log of etcd.
pub(super) fn folder_beside_etcd(dir: &Path) -> Result<PathBuf, DataDirError> {
    let mut number = 1;
    loop {
        let folder = dir.join(format!("{FOLDER_PREFIX}{number}"));
        if files(&folder)?.is_empty() {
            return Ok(folder);
        }
        number += 1;
    }
}

fn is_folder_in(folder: &Path, dir: &Path) -> bool {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(FOLDER_PREFIX) && folder.parent().is_some_and(|parent| is_same(parent, dir))
}

/// Makes `wal` a link to the directory `wanted`. `has_run` is true if the member has an identity,
/// and so a log.
///
/// # Errors
/// If the member has its log in another directory, or `wanted` has the log of another member.
pub(super) fn link(wal: &Path, wanted: &Path, has_run: bool) -> Result<(), DataDirError> {
    let wanted = std::path::absolute(wanted).map_err(|error| io_error("find", wanted, error))?;
    let target = fs::read_link(wal).ok();
    if wal.exists() && is_same(wal, &wanted) {
        return Ok(());
    }
    if target.as_ref().is_some_and(|target| is_folder_in(target, &wanted)) {
        return check(wal);
    }
    let has_segments = !files(wal)?.is_empty();
    if has_segments || target.is_some() {
        let is_linked = target.is_some();
        let log = target.unwrap_or_else(|| wal.to_owned());
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let (link, log) = (absolute(wal), absolute(&log));
        return Err(DataDirError::LogElsewhere { link, log, wanted, is_linked });
    }
    if !has_run && !files(&wanted)?.is_empty() {
        return Err(DataDirError::ForeignLog { path: wanted });
    }
    make_dir(&wanted)?;
    layout::sync(wanted.parent().unwrap_or(&wanted))?;
    match fs::remove_dir(wal) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(io_error("remove", wal, error));
        }
        _ => {}
    }
    symlink(&wanted, wal).map_err(|error| io_error("create", wal, error))?;
    layout::sync(wal.parent().unwrap_or(Path::new(".")))
}

/// Fails if `wal` is a link to a directory that does not exist.
pub(super) fn check(wal: &Path) -> Result<(), DataDirError> {
    match fs::read_link(wal) {
        Ok(target) if !wal.exists() => {
            Err(DataDirError::MissingLogDir { link: wal.to_owned(), target })
        }
        _ => Ok(()),
    }
}

/// Removes the log from the directory to which `wal` leads, if it is a link.
pub(super) fn clear(wal: &Path) -> Result<(), DataDirError> {
    let linked = if wal.is_symlink() { files(wal)? } else { Vec::new() };
    linked
        .iter()
        .try_for_each(|file| fs::remove_file(file).map_err(|error| io_error("remove", file, error)))
}

fn is_same(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

/// Returns the files of the log in a directory, if there is one.
fn files(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| io_error("read directory", dir, error))?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| io_error("read directory", dir, error))?.path();
        files.extend(path.extension().is_some_and(|it| it == EXTENSION).then_some(path));
    }
    Ok(files)
}
