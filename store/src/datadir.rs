//! The data directory: used by one process at a time, with a format version and the identity of its
//! member.
//!
//! ```text
//! <data-dir>/member/LOCK      locked (flock) by the process that uses the directory; contains its PID
//! <data-dir>/member/VERSION   "kvd data directory", "format 1", "cluster <hex>" and "member <hex>"
//! <data-dir>/member/wal/      the log           <data-dir>/member/snap/   snapshot files
//! <data-dir>/member/db/       the engine, a cache of the two
//! ```
//! This module owns the directory's life cycle:
//!
//! | | |
//! |---|---|
//! | [`Contents`] | says what a directory holds |
//! | [`DataDir`] | opens and locks it, and moves the files of earlier releases to `member` ([`layout`]) |
//! | [`DataDirBuilder`] | fills a new one from other data, such as a snapshot |
//! | [`Replacement`] | replaces a member's files, and keeps the old ones |
//! | [`OldCopy`] | finds those again |
//! | [`markers`] | lists the small files, and which of them survive a replacement |
//!
//! Other files in the data directory are left alone.

use std::fmt::Write as _;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use error::io_error;
use layout::{Layout, MEMBER};

pub use builder::DataDirBuilder;
pub use contents::Contents;
pub use error::DataDirError;
pub use layout::{member_folder, pki_folder, unused_name, wal_folder};
pub use old_copies::OldCopy;
pub use owner::Owner;
pub use replacement::{Reason, Replacement};

mod builder;
mod contents;
mod error;
mod layout;
mod log_dir;
pub mod markers;
pub mod old_copies;
mod owner;
mod replacement;

/// Format version that this code writes, and the newest that it can read.
const FORMAT: u32 = 1;
const VERSION_HEADER: &str = "kvd data directory";
const VERSION: &str = "VERSION";
const LOCK: &str = "LOCK";
/// Limits how much of `VERSION` is read. A longer file was not written by kvd.
const VERSION_BYTES_MAX: u64 = 4096;

/// The IDs of a cluster and of one of its members. `kvd join` sends them under these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
}

/// An open data directory. The lock is held until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    layout: Layout,
    /// `None` if there is no `LOCK` file and none can be created: then no process can write to the
    /// directory. Also after [`Self::open_unlocked`].
    _lock: Option<Lock>,
    identity: Mutex<Option<Identity>>,
}

impl DataDir {
    /// Opens and locks the directory. Creates it with mode 0700 if it does not exist.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, DataDirError> {
        Self::open_with_log(path, None)
    }

    /// Like [`Self::open`]. If `log` is given, a new member has its log in that directory, and an
    /// existing one must have it there.
    pub fn open_with_log(path: impl AsRef<Path>, log: Option<&Path>) -> Result<Self, DataDirError> {
        let path = path.as_ref().to_owned();
        make_dir(&path)?;
        Replacement::resume(&path)?;
        Contents::of(&path)?.into_identity()?;
        let lock = layout::lock_to_write(&path)?;
        let layout = Layout::Member;
        let identity = match layout.read_version(&path)? {
            Some(identity) => identity,
            None => {
                write_version(&layout.folder(&path), None)?;
                None
            }
        };
        let dir = Self { path, layout, _lock: Some(lock), identity: Mutex::new(identity) };
        match log {
            Some(log) => log_dir::link(&dir.wal(), log, dir.identity().is_some())?,
            None => log_dir::check(&dir.wal())?,
        }
        for sub in [dir.wal(), dir.snap(), dir.db()] {
            make_dir(&sub)?;
        }
        replacement::discard_leftovers(&dir.path);
        Ok(dir)
    }

    /// Opens and locks an existing directory for reading, and writes nothing but `LOCK`. Also works
    /// on a disk that is full or read-only, and with the files of earlier releases.
    pub fn open_existing(path: impl AsRef<Path>) -> Result<Self, DataDirError> {
        let path = path.as_ref().to_owned();
        let layout = layout::find(&path)?;
        let folder = layout.folder(&path);
        // Read first: if `VERSION` is another program's, so is `LOCK`.
        Contents::of(&path)?.into_identity()?;
        let lock = match lock(&folder) {
            Err(
                DataDirError::NotAccessible { .. }
                | DataDirError::ReadOnly { .. }
                | DataDirError::Io { .. },
            ) => lock_without_pid(&folder)?,
            lock => Some(lock.map_err(|error| error.with_data_dir(&path))?),
        };
        let identity = Mutex::new(layout.read_version(&path)?.flatten());
        Ok(Self { path, layout, _lock: lock, identity })
    }

    /// Locks an existing directory whose files are about to be [replaced](Replacement).
    pub fn open_to_replace(path: &Path) -> Result<Self, DataDirError> {
        let lock = layout::lock_to_write(path)?;
        Ok(Self { _lock: Some(lock), ..Self::open_unlocked(path)? })
    }

    /// Opens an existing directory for reading, although a member may be using it. Files may then change
    /// during a read, so the result is only good for a preview. A damaged directory has no identity.
    pub fn open_unlocked(path: impl AsRef<Path>) -> Result<Self, DataDirError> {
        let path = path.as_ref().to_owned();
        let layout = layout::find(&path)?;
        let identity = match Contents::of(&path)? {
            Contents::Damaged(_) => None,
            other => other.into_identity()?,
        };
        Ok(Self { path, layout, _lock: None, identity: Mutex::new(identity) })
    }

    /// Returns the path of the file that each data directory of kvd has.
    pub fn version_file(path: &Path) -> PathBuf {
        let top = path.join(VERSION);
        if top.exists() { top } else { path.join(MEMBER).join(VERSION) }
    }

    /// Checks that no other process uses the directory. Holds the lock only during the check.
    pub fn check_unused(path: &Path) -> Result<(), DataDirError> {
        layout::check_unused(path)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the folder of the member's files.
    pub fn member(&self) -> PathBuf {
        self.layout.folder(&self.path)
    }

    pub fn wal(&self) -> PathBuf {
        self.layout.part(&self.path, "wal")
    }

    /// Returns an unused folder on the disk of the log, if [`Self::wal`] is a link. `wal_dir` is the member's
    /// `--wal-dir`, if that is known.
    pub fn unused_log_folder(
        &self,
        wal_dir: Option<&Path>,
    ) -> Result<Option<PathBuf>, DataDirError> {
        match self.wal().is_symlink() {
            true => log_dir::folder_for_successor(&self.wal(), wal_dir),
            false => Ok(None),
        }
    }

    /// Fails if a start with this absolute `--wal-dir` would, because the log is somewhere else.
    pub fn check_wal_dir(&self, wal_dir: &Path) -> Result<(), DataDirError> {
        log_dir::is_placed(&self.wal(), wal_dir).map(drop)
    }

    /// Removes an old log: a folder, or a link together with the segments behind it. Never touches the
    /// segments of the member's current log.
    pub fn remove_old_log(&self, old: &Path) -> Result<(), DataDirError> {
        log_dir::remove_linked(old, &self.wal())?;
        builder::remove(old)
    }

    /// Makes the link [`Self::wal`] lead to the log in `folder`, in one step.
    pub fn link_log_to(&self, folder: &Path) -> Result<(), DataDirError> {
        log_dir::relink(&self.wal(), folder)
    }

    pub fn snap(&self) -> PathBuf {
        self.layout.part(&self.path, "snap")
    }

    pub fn db(&self) -> PathBuf {
        self.layout.part(&self.path, "db")
    }

    /// `None` until the first `check_identity`: the member has never run.
    pub fn identity(&self) -> Option<Identity> {
        *self.identity.lock().expect("nothing panics while the identity is locked")
    }

    /// Compares the identity with the recorded one, or records it if there is none.
    pub fn check_identity(&self, cluster_id: u64, member_id: u64) -> Result<(), DataDirError> {
        let expected = Identity { cluster_id, member_id };
        let mut identity = self.identity.lock().expect("nothing panics while it is locked");
        match *identity {
            Some(found) if found == expected => Ok(()),
            Some(found) => {
                Err(DataDirError::OtherIdentity { path: self.path.clone(), found, expected })
            }
            None => {
                write_version(&self.member(), Some(expected))?;
                *identity = Some(expected);
                Ok(())
            }
        }
    }
}

fn make_dir(path: &Path) -> Result<(), DataDirError> {
    match DirBuilder::new().recursive(true).mode(0o700).create(path) {
        Ok(()) => Ok(()),
        Err(_) if path.exists() && !path.is_dir() => {
            Err(DataDirError::NotADirectory(path.to_owned()))
        }
        Err(error) => Err(io_error("create directory", path, error)),
    }
}

/// The locked file `LOCK`. Dropping it releases the data directory.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that is being started has a copy of the
        // descriptor until its exec.
        let _ = self.0.unlock();
    }
}

fn lock(dir: &Path) -> Result<Lock, DataDirError> {
    let path = dir.join(LOCK);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(&path).map_err(|error| io_error("open", &path, error))?;
    let mut lock = lock_file(dir, &path, file)?;
    // For the error messages of other processes. The lock itself does not depend on the contents.
    lock.0
        .set_len(0)
        .and_then(|()| writeln!(lock.0, "{}", std::process::id()))
        .map_err(|error| io_error("write", &path, error))?;
    Ok(lock)
}

fn lock_file(dir: &Path, path: &Path, file: File) -> Result<Lock, DataDirError> {
    match file.try_lock() {
        Ok(()) => Ok(Lock(file)),
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            let _ = file.take(32).read_to_string(&mut text);
            let pid = text.trim().parse().ok();
            Err(DataDirError::Locked { path: dir.to_owned(), pid })
        }
        Err(TryLockError::Error(error)) => Err(io_error("lock", path, error)),
    }
}

/// Takes the lock without writing the PID. `None` if there is no `LOCK` file.
fn lock_without_pid(dir: &Path) -> Result<Option<Lock>, DataDirError> {
    let path = dir.join(LOCK);
    match File::open(&path) {
        Ok(file) => lock_file(dir, &path, file).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("open", &path, error)),
    }
}

fn read_version(dir: &Path) -> Result<Option<Option<Identity>>, DataDirError> {
    let path = dir.join(VERSION);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", &path, error)),
    };
    let mut bytes = Vec::new();
    file.take(VERSION_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(|error| io_error("read", &path, error))?;
    let damaged = |what: String| DataDirError::DamagedVersion { path: path.clone(), what };
    let text = String::from_utf8(bytes).map_err(|_| damaged("it is not text".into()))?;
    let mut lines = text.lines();
    if lines.next() != Some(VERSION_HEADER) {
        return Err(damaged(format!("it does not begin with {VERSION_HEADER:?}")));
    }
    let format = lines.next().and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
    let format = format.ok_or_else(|| damaged("it has no format number".into()))?;
    if format > FORMAT {
        return Err(DataDirError::NewerFormat { path: dir.to_owned(), found: format });
    }
    let mut id = |name: &str| -> Option<u64> {
        u64::from_str_radix(lines.next()?.strip_prefix(name)?, 16).ok()
    };
    let complete = text.ends_with('\n');
    match (text.lines().count(), complete) {
        (2, true) => Ok(Some(None)),
        (4, true) => match (id("cluster "), id("member ")) {
            (Some(cluster_id), Some(member_id)) => {
                Ok(Some(Some(Identity { cluster_id, member_id })))
            }
            _ => Err(damaged("its cluster and member ids cannot be read".into())),
        },
        _ => Err(damaged("it is truncated or has too many lines".into())),
    }
}

/// Writes `VERSION` atomically: a new file replaces the old one.
fn write_version(dir: &Path, identity: Option<Identity>) -> Result<(), DataDirError> {
    let mut text = format!("{VERSION_HEADER}\nformat {FORMAT}\n");
    if let Some(Identity { cluster_id, member_id }) = identity {
        let _ = write!(text, "cluster {cluster_id:016x}\nmember {member_id:016x}\n");
    }
    let (path, temporary) = (dir.join(VERSION), dir.join("VERSION.tmp"));
    let write = || {
        write_synced(&temporary, text.as_bytes())?;
        fs::rename(&temporary, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|error| io_error("write", &path, error))
}

fn write_synced(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
