//! Gives the files that root creates in a data directory to the owner of that directory. Otherwise the
//! user of the service could not open them.

use std::path::PathBuf;

use store::datadir::{DataDir, Owner};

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
        Self { dir, new_log: dir.unused_log_folder(None).ok().flatten() }
    }
}

impl Drop for OwnerGuard<'_> {
    fn drop(&mut self) {
        let dir = self.dir;
        let Some(owner) = Owner::of_member(dir.path()) else { return };
        let log = dir.wal().canonicalize().ok().filter(|log| self.new_log.as_ref() == Some(log));
        for folder in [dir.member()].into_iter().chain(log) {
            if let Err(error) = owner.receive(&folder) {
                print::note(&io_error_message("change the owner of", &folder, &error));
            }
        }
    }
}
