//! Ties a member to the directory that it has opened.
//!
//! A member keeps its WAL open, but creates other files by their paths. If a disk is mounted over its
//! directory, or the directory is moved, it would spread its data over two places, and the next start
//! would find only a part of it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use store::datadir::{Contents, member_folder};

use crate::config::Config;
use crate::stop;
use crate::storage::mounts;

pub struct OwnDirectory {
    data_dir: PathBuf,
    /// The folders of the member and of its WAL. While they are open, no other gets their inode numbers.
    folders: Vec<(PathBuf, File)>,
    /// False if the directory was replaced while the member was opening it.
    has_own_lock: bool,
    /// True if a start without data would be refused, instead of founding an empty cluster.
    refuses_empty_start: bool,
}

impl OwnDirectory {
    /// This process must have locked the data directory.
    pub fn open(config: &Config) -> Self {
        let member = member_folder(&config.data_dir);
        let open = |path: PathBuf| File::open(&path).ok().map(|folder| (path, folder));
        let folders = [member.clone(), member.join("wal")].into_iter().filter_map(open).collect();

        let lock_owner = fs::read_to_string(member.join("LOCK")).unwrap_or_default();
        Self {
            data_dir: config.data_dir.clone(),
            folders,
            has_own_lock: lock_owner.trim().parse() == Ok(std::process::id()),
            refuses_empty_start: config.join.pki_dir.is_some(),
        }
    }

    /// Ends the process if the paths no longer lead to the member's files. May block.
    pub fn stop_if_replaced(&self) {
        let replaced = self.folders.iter().find(|(path, folder)| leads_elsewhere(path, folder));
        let path = match replaced {
            Some((path, _)) => path,
            None if self.has_own_lock => return,
            None => &self.data_dir,
        };

        if let Err(not_mounted) = mounts::check(&self.data_dir, None) {
            stop::abort_process(&not_mounted.to_string());
        }
        let why = format!(
            "{} is no longer the directory that this member has opened: it was moved or removed, or a disk \
             was mounted or unmounted there; the newest writes are in the old directory",
            path.display()
        );
        if Contents::is_occupied(&self.data_dir) || self.refuses_empty_start {
            stop::abort_process(&why);
        }
        stop::exit_permanently(&format!("{why}, so put that back before you start the member"));
    }
}

/// Other errors prove nothing, and the next write reports them.
fn leads_elsewhere(path: &Path, opened: &File) -> bool {
    match (fs::metadata(path), opened.metadata()) {
        (Ok(found), Ok(own)) => (found.dev(), found.ino()) != (own.dev(), own.ino()),
        (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
        (Ok(_), Err(_)) => false,
    }
}
