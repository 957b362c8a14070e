//! Says what a data directory holds. The start and every command decide by this, and by nothing else.

use std::path::Path;

use super::layout::{self, Layout, PARTS, member_folder};
use super::log_dir::has_own_segment;
use super::markers::UNFINISHED;
use super::{DataDirError, Identity, LOCK, replacement};
use crate::error::is_media_error;

/// A state in which no member can start carries the error for a caller that cannot deal with it.
#[derive(Debug)]
pub enum Contents {
    /// No member has run here. The directory may be missing, or have unrelated files.
    Empty,
    /// The files of this member. Whether its log is intact shows when that is read.
    Member(Identity),
    /// The files of a member whose `VERSION`, and with it the IDs, is missing or unreadable.
    Damaged(DataDirError),
    /// A replacement that only [`Replacement::resume`](super::Replacement::resume) has yet to finish.
    Interrupted(DataDirError),
    /// No data but a part of what a command was writing when it was stopped.
    Unfinished(DataDirError),
    Etcd(DataDirError),
    NewerFormat(DataDirError),
}

impl Contents {
    /// Changes nothing.
    ///
    /// # Errors
    /// If the path cannot be read, is being filled by another process, or has files of another program
    /// under the names that kvd uses.
    pub fn of(path: &Path) -> Result<Self, DataDirError> {
        // If the path cannot be reached, the attempt to create it says why.
        if !path.exists() {
            return Ok(Self::Empty);
        }
        if !path.is_dir() {
            return Err(DataDirError::NotADirectory(path.to_owned()));
        }
        if UNFINISHED.exists(path) {
            return unfinished(path, DataDirError::Unfinished { path: path.to_owned() });
        }
        if replacement::find_committed(path)?.is_some() {
            return Ok(Self::Interrupted(DataDirError::Interrupted { path: path.to_owned() }));
        }

        let contents = by_version(path)?;
        let staging = path.join(replacement::FOR_COMMANDS);
        if matches!(contents, Self::Empty) && member_folder(&staging).exists() {
            let error = DataDirError::UnfinishedCommand { staging: staging.clone() };
            return unfinished(&staging, error);
        }
        Ok(contents)
    }

    /// Returns the identity of a directory that can be opened as it is.
    pub(super) fn into_identity(self) -> Result<Option<Identity>, DataDirError> {
        match self {
            Self::Empty => Ok(None),
            Self::Member(identity) => Ok(Some(identity)),
            Self::Damaged(why)
            | Self::Interrupted(why)
            | Self::Unfinished(why)
            | Self::Etcd(why)
            | Self::NewerFormat(why) => Err(why),
        }
    }

    /// True unless a start would take the directory for a new one.
    pub fn is_occupied(path: &Path) -> bool {
        !matches!(Self::of(path), Ok(Self::Empty))
    }
}

/// The process that builds the directory may still be running.
fn unfinished(path: &Path, why: DataDirError) -> Result<Contents, DataDirError> {
    match layout::check_unused(path) {
        Err(locked @ DataDirError::Locked { .. }) => Err(locked),
        _ => Ok(Contents::Unfinished(why)),
    }
}

fn by_version(path: &Path) -> Result<Contents, DataDirError> {
    let layout = layout::find(path)?;
    let error = match layout.read_version(path) {
        Ok(Some(Some(identity))) => return Ok(Contents::Member(identity)),
        Ok(Some(None)) => return Ok(Contents::Empty),
        Ok(None) => return without_version(path, layout),
        Err(error) => error,
    };
    match &error {
        DataDirError::NewerFormat { .. } => Ok(Contents::NewerFormat(error)),
        DataDirError::Io { error: cause, .. } if is_media_error(cause) => {
            Ok(Contents::Damaged(error))
        }
        // Many programs have a file of that name.
        DataDirError::DamagedVersion { .. }
            if layout == Layout::Top && !has_own_segment(&layout.part(path, "wal")) =>
        {
            Err(DataDirError::ForeignFile { path: path.to_owned(), found: super::VERSION })
        }
        DataDirError::DamagedVersion { .. } => Ok(Contents::Damaged(error)),
        _ => Err(error),
    }
}

fn without_version(path: &Path, layout: Layout) -> Result<Contents, DataDirError> {
    let find_part =
        |folder: &Path| PARTS.into_iter().find(|name| folder.join(name).symlink_metadata().is_ok());
    let folder = layout.folder(path);
    if find_part(&folder).is_none() {
        return match find_part(path) {
            Some(found) => Err(DataDirError::ForeignFile { path: path.to_owned(), found }),
            None => Ok(Contents::Empty),
        };
    }

    let has_file_of_kvd = folder.join(LOCK).exists() || has_own_segment(&folder.join("wal"));
    if !has_file_of_kvd || folder.join("snap/db").is_file() {
        return Ok(Contents::Etcd(DataDirError::Etcd { path: path.to_owned() }));
    }
    let what = "it is missing".to_owned();
    Ok(Contents::Damaged(DataDirError::DamagedVersion { path: folder.join(super::VERSION), what }))
}
