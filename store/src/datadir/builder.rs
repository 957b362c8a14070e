//! Creates a data directory from other data: a snapshot, or the data of another database.
//!
//! A file marks the directory until everything is durable, so that an unfinished directory is
//! recognized. This also works where the directory cannot be renamed, for example because it is a
//! mount point.

use std::fs::{self, File};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::layout::{self, Layout, MEMBER};
use super::markers::UNFINISHED;
use super::{DataDir, DataDirError, Identity, LOCK, VERSION, io_error, log_dir, make_dir};
use crate::disk::remove_all;

/// Directory for files that are needed only during the creation.
const SCRATCH: &str = "scratch";

/// If it is dropped before it is finished, it removes everything that it has created.
#[derive(Debug)]
pub struct DataDirBuilder {
    dir: DataDir,
    /// Directories that did not exist before, the data directory first.
    created_directories: Vec<PathBuf>,
    is_finished: bool,
}

impl Deref for DataDirBuilder {
    type Target = DataDir;

    fn deref(&self) -> &DataDir {
        &self.dir
    }
}

impl DataDirBuilder {
    /// Starts in a new or an empty directory, or again in an unfinished one.
    ///
    /// # Errors
    /// If the directory has any other contents, which are not changed.
    pub fn begin(path: impl AsRef<Path>) -> Result<Self, DataDirError> {
        let path = path.as_ref().to_owned();
        let is_new = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
        let new = path.ancestors().take_while(is_new).map(Path::to_owned).collect();
        make_dir(&path)?;
        check_empty(&path)?;
        let lock = layout::lock_member(&path)?;
        // A member may have started there before the lock was taken.
        check_empty(&path)?;
        let (layout, identity) = (Layout::Member, Mutex::default());
        let dir = DataDir { path, layout, _lock: Some(lock), identity };
        let this = Self { dir, created_directories: new, is_finished: false };
        this.mark()?;
        this.clear()?;
        for part in [this.wal(), this.snap(), this.scratch()] {
            make_dir(&part)?;
        }
        Ok(this)
    }

    /// Makes `member/wal` a link to the directory `log`, which must have no log yet.
    pub fn place_log(&self, log: &Path) -> Result<(), DataDirError> {
        log_dir::link(&self.wal(), log, false)
    }

    /// Returns the directory for temporary files.
    pub fn scratch(&self) -> PathBuf {
        self.member().join(SCRATCH)
    }

    /// Removes the temporary files and records the identity. Everything written to the directory
    /// must be durable. The directory stays marked until [`Self::finish`].
    pub fn complete(&self, identity: Option<Identity>) -> Result<(), DataDirError> {
        remove(&self.scratch())?;
        super::write_version(&self.member(), identity)
    }

    /// Removes the mark from a complete directory. This needs no disk space.
    pub fn finish(mut self) -> Result<(), DataDirError> {
        self.unmark()?;
        self.keep();
        Ok(())
    }

    pub(super) fn unmark(&self) -> Result<(), DataDirError> {
        remove(&UNFINISHED.path(self.path()))?;
        self.sync()
    }

    /// From here on, dropping the builder removes nothing.
    pub(super) fn keep(&mut self) {
        self.is_finished = true;
    }

    fn mark(&self) -> Result<(), DataDirError> {
        let path = UNFINISHED.path(self.path());
        let made = File::create(&path).and_then(|file| file.sync_all());
        made.map_err(|error| io_error("write", &path, error))?;
        self.sync()
    }

    /// Removes everything that was created. Other files in the directory stay.
    fn clear(&self) -> Result<(), DataDirError> {
        // An earlier release has built the directory outside of `member`.
        log_dir::clear(&self.wal())?;
        for folder in [self.path(), &self.member()] {
            for name in layout::parts(folder)? {
                remove(&folder.join(name))?;
            }
            for name in [SCRATCH, VERSION, "VERSION.tmp"] {
                remove(&folder.join(name))?;
            }
        }
        Ok(())
    }

    /// Makes name changes durable: those in the directory, and its own name.
    fn sync(&self) -> Result<(), DataDirError> {
        let parent = self.path().parent().filter(|parent| !parent.as_os_str().is_empty());
        layout::sync(self.path())?;
        layout::sync(parent.unwrap_or(Path::new(".")))
    }
}

impl Drop for DataDirBuilder {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // The relevant error has been returned already. If something cannot be removed, the
        // directory stays marked.
        if self.clear().is_ok() {
            let _ = remove(&self.member()).and_then(|()| remove(&UNFINISHED.path(self.path())));
        }
        for dir in &self.created_directories {
            let _ = fs::remove_dir(dir);
        }
    }
}

fn check_empty(path: &Path) -> Result<(), DataDirError> {
    if UNFINISHED.exists(path) {
        return Ok(());
    }
    for found in layout::names(path)? {
        // A process that was ended early has left no more than its lock.
        let is_lock = found == MEMBER && layout::names(&path.join(MEMBER))? == [LOCK];
        if !is_lock && ![LOCK, "lost+found"].contains(&found.as_str()) {
            return Err(DataDirError::NotEmpty { path: path.to_owned(), found });
        }
    }
    Ok(())
}

pub(super) fn remove(path: &Path) -> Result<(), DataDirError> {
    remove_all(path).map_err(|error| io_error("remove", path, error))
}
