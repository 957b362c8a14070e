//! Place of kvd's files in a data directory: the folder `member`, where etcd has its files, too.
//!
//! Earlier releases had the same files directly in the data directory. The first start moves them:
//!
//! 1. `LOCK` is locked in the data directory, where an earlier release notices it, and in `member`.
//!    A folder `member` without this file is not kvd's, and gets another name.
//! 2. The log is renamed, and then the snapshot files and the engine, in any order.
//! 3. `VERSION` follows when the others are durable.
//!
//! As long as `VERSION` is in the data directory, the next start continues at the same place.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::log_dir::has_own_segment;
use super::old_copies::OF_ETCD;
use super::{
    DataDirError, Identity, LOCK, Lock, VERSION, io_error, lock, lock_without_pid, make_dir,
    read_version,
};

pub(super) const MEMBER: &str = "member";
/// Names of the log, the snapshot files and the engine.
pub(super) const PARTS: [&str; 3] = ["wal", "snap", "db"];
/// Extensions that the engine and the log have while they are replaced, or after they were damaged.
const PART_EXTENSIONS: [&str; 4] = ["opening", "building", "replaced", "repaired"];
const DAMAGED_EXTENSION: &str = "damaged-";

/// Place of `VERSION` and all that belongs to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// The folder `member`. Also the layout of a directory that no member has used yet.
    Member,
    /// The data directory itself, as in earlier releases.
    Top,
}

impl Layout {
    /// Returns the folder of `VERSION` and `LOCK`.
    pub(super) fn folder(self, path: &Path) -> PathBuf {
        match self {
            Self::Member => path.join(MEMBER),
            Self::Top => path.to_owned(),
        }
    }

    pub(super) fn read_version(
        self,
        path: &Path,
    ) -> Result<Option<Option<Identity>>, DataDirError> {
        read_version(&self.folder(path)).map_err(|error| error.with_data_dir(path))
    }

    /// Returns the place of the log, the snapshot files or the engine. A start that was interrupted
    /// may have moved it already.
    pub(super) fn part(self, path: &Path, name: &str) -> PathBuf {
        let member = path.join(MEMBER);
        let moved = member.join(name);
        match self {
            Self::Top if !is_created_by_kvd(&member) || !moved.exists() => path.join(name),
            _ => moved,
        }
    }
}

/// Returns the folder in which a member that has opened `data_dir` has its files.
pub fn member_folder(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER)
}

/// Returns the folder of that member's log, or the link to it.
pub fn wal_folder(data_dir: &Path) -> PathBuf {
    member_folder(data_dir).join("wal")
}

/// Returns the folder in which the setup commands keep the certificates.
pub fn pki_folder(data_dir: &Path) -> PathBuf {
    data_dir.join("pki")
}

/// Determines the layout, also of a directory that has lost its `VERSION`.
pub(super) fn find(path: &Path) -> Result<Layout, DataDirError> {
    let has = |name: &str| path.join(name).exists();
    match (has(VERSION), member_folder(path).join(VERSION).exists()) {
        (true, true) => Err(DataDirError::TwoVersions { path: path.to_owned() }),
        (true, false) => Ok(Layout::Top),
        (false, false) if !has(MEMBER) && has("snap") && has_own_segment(&path.join("wal")) => {
            Ok(Layout::Top)
        }
        (false, _) => Ok(Layout::Member),
    }
}

/// True if kvd has created the folder `member`: etcd has no file `LOCK` there.
fn is_created_by_kvd(member: &Path) -> bool {
    member.join(LOCK).exists()
}

/// Fails if a process uses the directory, in either layout.
pub(super) fn check_unused(path: &Path) -> Result<(), DataDirError> {
    lock_without_pid(path)?;
    lock_without_pid(&path.join(MEMBER)).map(drop).map_err(|error| error.with_data_dir(path))
}

/// Locks the folder `member`, and moves the files of an earlier release there.
pub(super) fn lock_to_write(path: &Path) -> Result<Lock, DataDirError> {
    match find(path)? {
        Layout::Member => lock_member(path),
        Layout::Top if path.canonicalize().is_ok_and(|path| path.ends_with(MEMBER)) => {
            Err(DataDirError::MemberFolder { path: path.to_owned() })
        }
        Layout::Top => move_to_member(path),
    }
}

/// Creates and locks the folder `member`.
pub(super) fn lock_member(path: &Path) -> Result<Lock, DataDirError> {
    let member = path.join(MEMBER);
    let is_new = !member.exists();
    make_dir(&member)?;
    let lock = lock(&member).map_err(|error| error.with_data_dir(path))?;
    if is_new {
        sync(path)?;
    }
    Ok(lock)
}

/// Moves the files of a directory with the layout [`Layout::Top`] to `member`, and locks that.
fn move_to_member(path: &Path) -> Result<Lock, DataDirError> {
    let top_lock = lock(path)?;
    let member = path.join(MEMBER);
    // Another process may have moved the files before this one had the lock.
    if find(path)? == Layout::Top {
        // A lost `VERSION` needs a stand-in, by which an interrupted move is recognized.
        let version = path.join(VERSION);
        if !version.exists() {
            File::create(&version).map_err(|error| io_error("create", &version, error))?;
        }
        if member.exists() && !is_created_by_kvd(&member) && !names(&member)?.is_empty() {
            let aside = unused_name(path, OF_ETCD);
            rename(&member, &aside)?;
            tracing::warn!(
                aside = %aside.display(),
                "etcd has written to the data directory of this member; its files were renamed \
                 and are not used"
            );
        }
        let lock = lock_member(path)?;
        sync_both(path)?;
        // Without its log, an earlier release that is started after a power cut ends at once.
        let (log, others): (Vec<_>, Vec<_>) = parts(path)?.into_iter().partition(|it| it == "wal");
        for names in [log, others] {
            for name in names {
                move_part(&path.join(&name), &member.join(&name))?;
            }
            sync_both(path)?;
        }
        rename(&version, &member.join(VERSION))?;
        sync_both(path)?;
        remove_top_lock(path, top_lock);
        tracing::info!(to = %member.display(), "moved the files of an earlier release");
        return Ok(lock);
    }
    remove_top_lock(path, top_lock);
    lock_member(path)
}

/// Removes the `LOCK` of an earlier release, which only that one would use.
fn remove_top_lock(path: &Path, lock: Lock) {
    // A file that stays is ignored.
    let _ = fs::remove_file(path.join(LOCK));
    drop(lock);
}

/// Returns the names in a data directory that belong to the member, without `VERSION` and `LOCK`.
pub(super) fn parts(path: &Path) -> Result<Vec<String>, DataDirError> {
    let is_part = |name: &String| match name.split_once('.') {
        None => PARTS.contains(&name.as_str()),
        Some((part, extension)) => {
            PARTS.contains(&part)
                && (PART_EXTENSIONS.contains(&extension)
                    || extension.starts_with(DAMAGED_EXTENSION))
        }
    };
    Ok(names(path)?.into_iter().filter(is_part).collect())
}

fn move_part(from: &Path, to: &Path) -> Result<(), DataDirError> {
    let link = fs::read_link(from).ok();
    let remove = || {
        // Only an empty folder is removed.
        let removed = if link.is_some() { fs::remove_file(from) } else { fs::remove_dir(from) };
        removed.map_err(|error| io_error("remove", from, error))
    };
    if to.exists() {
        // An earlier release that was started in between has created the folder again, and has
        // ended because the log was missing.
        return remove();
    }
    if let Some(target) = link.as_ref().filter(|target| target.is_relative()) {
        let linked = symlink(Path::new("..").join(target), to);
        linked.map_err(|error| io_error("create", to, error))?;
        return remove();
    }
    match fs::rename(from, to) {
        Err(error)
            if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices) =>
        {
            Err(DataDirError::MountPoint { from: from.to_owned(), to: to.to_owned() })
        }
        renamed => renamed.map_err(|error| io_error("rename", from, error)),
    }
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), DataDirError> {
    fs::rename(from, to).map_err(|error| io_error("rename", from, error))
}

/// Returns the first path that begins with `prefix`, ends with a number, and does not exist.
pub fn unused_name(path: &Path, prefix: &str) -> PathBuf {
    let mut paths = (1_u64..).map(|number| path.join(format!("{prefix}{number}")));
    paths.find(|path| !path.exists()).expect("there is always another number")
}

pub(super) fn names(path: &Path) -> Result<Vec<String>, DataDirError> {
    let failed = |error| io_error("read directory", path, error);
    let entries = fs::read_dir(path).map_err(failed)?;
    let name = |entry: std::io::Result<fs::DirEntry>| {
        entry.map(|entry| entry.file_name().to_string_lossy().into_owned())
    };
    entries.map(|entry| name(entry).map_err(failed)).collect()
}

/// Makes renames from the data directory to `member` durable: first the new names, then the removal
/// of the old ones.
fn sync_both(path: &Path) -> Result<(), DataDirError> {
    sync(&path.join(MEMBER))?;
    sync(path)
}

pub(super) fn sync(dir: &Path) -> Result<(), DataDirError> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| io_error("sync", dir, error))
}
