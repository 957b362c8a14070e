//! The log on a disk of its own: `member/wal` is a link to its directory, so that other programs
//! find the log without an option.
//!
//! The log of an etcd that was taken over stays where it is, and so does a log that was repaired or
//! that `kvd restore` replaces. The new log is in a folder `kvd-<number>` of that directory.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{DataDirError, io_error, layout, make_dir};

/// Extension of the files of the log.
const EXTENSION: &str = "wal";
const FOLDER_PREFIX: &str = "kvd-";

/// Returns the folder for the log that replaces `wal`: in `--wal-dir`, or else on the disk to which `wal`
/// leads. `None` if the log belongs in the data directory.
pub(super) fn folder_for_successor(
    wal: &Path,
    wal_dir: Option<&Path>,
) -> Result<Option<PathBuf>, DataDirError> {
    let absolute =
        |path: &Path| std::path::absolute(path).map_err(|error| io_error("find", path, error));
    let link = fs::read_link(wal).ok();

    if let Some(dir) = wal_dir.map(absolute).transpose()? {
        // Some settings spell out the default place, which moves with the old files.
        let is_default = dir == absolute(wal)? || link.is_none() && is_same(&dir, wal);
        if !is_default {
            let first_number = match &link {
                // If the missing disk is mounted here later, none of its folders may pass for the new log.
                Some(missing) if !wal.exists() => number_of(missing).unwrap_or(0) + 1_000_000,
                _ => 1,
            };
            return unused_folder(&dir, first_number).map(Some);
        }
    }

    let (Some(_), Ok(target)) = (link, wal.canonicalize()) else { return Ok(None) };
    // `--wal-dir` itself may have the name of such a folder. Its parent has no earlier log then.
    let has_log = |dir: &&Path| files(dir).is_ok_and(|files| !files.is_empty());
    unused_folder(directory_of(&target).filter(has_log).unwrap_or(&target), 1).map(Some)
}

/// Returns a new or empty folder in a directory that may have earlier logs.
fn unused_folder(dir: &Path, mut number: u64) -> Result<PathBuf, DataDirError> {
    loop {
        let folder = dir.join(format!("{FOLDER_PREFIX}{number}"));
        if !folder.exists() || layout::names(&folder)?.is_empty() {
            return Ok(folder);
        }
        number += 1;
    }
}

fn number_of(folder: &Path) -> Option<u64> {
    folder.file_name()?.to_str()?.strip_prefix(FOLDER_PREFIX)?.parse().ok()
}

/// Returns the parent of a folder `kvd-<number>`.
fn directory_of(folder: &Path) -> Option<&Path> {
    number_of(folder).and(folder.parent())
}

fn is_folder_in(folder: &Path, dir: &Path) -> bool {
    directory_of(folder).is_some_and(|parent| is_same(parent, dir) || is_folder_in(parent, dir))
}

/// Replaces the link `wal` by one to `folder`.
pub(super) fn relink(wal: &Path, folder: &Path) -> Result<(), DataDirError> {
    layout::sync(folder.parent().unwrap_or(folder))?;
    let new = wal.with_extension("building");
    // It is left if an earlier call was interrupted.
    let _ = fs::remove_file(&new);
    symlink(folder, &new).map_err(|error| io_error("create", &new, error))?;
    layout::rename(&new, wal)?;
    layout::sync(wal.parent().unwrap_or(Path::new(".")))
}

/// Makes `wal` a link to the directory `wanted`. `has_run` is true if the member has an identity,
/// and so a log.
///
/// # Errors
/// If the member has its log in another directory, or `wanted` has the log of another member.
pub(super) fn link(wal: &Path, wanted: &Path, has_run: bool) -> Result<(), DataDirError> {
    let wanted = std::path::absolute(wanted).map_err(|error| io_error("find", wanted, error))?;
    if is_placed(wal, &wanted)? {
        return Ok(());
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

/// True if the member's log is in `wanted`, and false if it has none.
///
/// # Errors
/// If it has its log in another directory.
pub(super) fn is_placed(wal: &Path, wanted: &Path) -> Result<bool, DataDirError> {
    let wanted = wanted.to_owned();
    let target = fs::read_link(wal).ok();
    if wal.exists() && is_same(wal, &wanted) {
        return Ok(true);
    }
    check(wal)?;
    if target.as_ref().is_some_and(|target| is_folder_in(target, &wanted)) {
        return Ok(true);
    }
    let has_segments = !files(wal)?.is_empty();
    if has_segments || target.is_some() {
        let is_linked = target.is_some();
        let log = target.unwrap_or_else(|| wal.to_owned());
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let (link, log) = (absolute(wal), absolute(&log));
        // The command in the first error would overwrite the files of another log.
        return Err(match files(&wanted)?.is_empty() || files(&log)?.is_empty() {
            true => DataDirError::LogElsewhere { link, log, wanted, is_linked },
            false => DataDirError::TwoLogs { log, wanted },
        });
    }
    Ok(false)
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

/// Removes the log to which the link `old` leads, unless `current` leads there too. Other files stay.
pub(super) fn remove_linked(old: &Path, current: &Path) -> Result<(), DataDirError> {
    if !old.is_symlink() || !old.exists() || is_same(old, current) {
        return Ok(());
    }
    clear(old)?;
    for name in layout::names(old)?.iter().filter(|name| name.ends_with(".tmp")) {
        let file = old.join(name);
        fs::remove_file(&file).map_err(|error| io_error("remove", &file, error))?;
    }
    Ok(())
}

/// True if `wal` has a segment of kvd. Those of etcd have two numbers in their names.
pub(super) fn has_own_segment(wal: &Path) -> bool {
    let is_own = |file: &PathBuf| {
        let stem = file.file_stem().unwrap_or_default().as_encoded_bytes();
        stem.iter().all(u8::is_ascii_hexdigit)
    };
    files(wal).is_ok_and(|files| files.iter().any(is_own))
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
