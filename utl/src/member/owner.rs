//! Gives the files that root creates in a data directory to the owner of that directory. Otherwise the
//! user of the service could not open them.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use store::datadir::DataDir;

use crate::failure::io_error_message;
use crate::print;

/// Changes the owner when it is dropped, so also after an error.
pub(crate) struct OwnerGuard<'a> {
    dir: &'a DataDir,
    /// Folder that a repair creates if the log is on another disk.
    new_log: Option<PathBuf>,
}

impl<'a> OwnerGuard<'a> {
    pub(crate) fn new(dir: &'a DataDir) -> Self {
        Self { dir, new_log: dir.unused_log_folder().ok().flatten() }
    }
}

impl Drop for OwnerGuard<'_> {
    fn drop(&mut self) {
        let dir = self.dir;
        let Ok(owner) = fs::metadata(DataDir::version_file(dir.path())) else { return };
        if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
            return;
        }
        let log = dir.wal().canonicalize().ok().filter(|log| self.new_log.as_ref() == Some(log));
        for folder in [dir.member()].into_iter().chain(log) {
            if let Err(error) = change_owner(&folder, &owner) {
                print::note(&io_error_message("change the owner of", &folder, &error));
            }
        }
    }
}

/// Changes what root owns in and below `path`. Does not follow links.
fn change_owner(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    let file = fs::symlink_metadata(path)?;
    if file.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| change_owner(&entry?.path(), owner))?;
    }
    // A file with a second name is not one that kvutl has created.
    if file.uid() == 0 && (file.is_dir() || file.nlink() == 1) {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}
