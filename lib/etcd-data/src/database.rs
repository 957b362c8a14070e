//! A file in the format of etcd's database: a snapshot, or the database itself.

use std::fs::{File, TryLockError};
use std::path::Path;

use store::Fatal;
use store::snapshot::{Checksum, Snapshot};

use crate::{Error, SourceData};

/// Newest etcd whose storage format is known. The format has not changed since 3.6.
const NEWEST_ETCD: (u32, u32) = (3, 7);

/// An open file, which etcd cannot change meanwhile.
pub struct Database {
    pub snapshot: Snapshot,
    pub(crate) lock: Option<File>,
}

impl Database {
    /// Opens a file that a user has named, which may be packed or a pipe.
    pub fn open(path: &Path, checksum: Checksum) -> Result<Self, Error> {
        Self::open_with(path, || Snapshot::open_given(path, checksum))
    }

    /// Opens a file of a data directory. Any other content than a database is damage there.
    pub(crate) fn open_in_data_dir(path: &Path) -> Result<Self, Error> {
        Self::open_with(path, || Snapshot::open(path, Checksum::Skip))
    }

    fn open_with(
        path: &Path,
        read: impl FnOnce() -> Result<Snapshot, Fatal>,
    ) -> Result<Self, Error> {
        // A pipe must be opened only once.
        let lock = path.is_file().then(|| File::open(path)).transpose();
        let lock = lock.map_err(|error| Fatal::io("open", path, error))?;
        // If the file system does not support locks, no etcd runs on it.
        if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock_shared) {
            return Err(Error::InUse(format!(
                "{} is in use by a running etcd; stop it, or use its endpoint instead",
                path.display()
            )));
        }
        let snapshot = read()?;
        check_version(path, &snapshot)?;
        Ok(Self { snapshot, lock })
    }

    pub fn into_data(self) -> Result<SourceData, Error> {
        let Self { snapshot, lock } = self;
        let (revision, bytes) = (snapshot.revision()?, snapshot.packed_bytes()?);
        let term = snapshot.state().applied.term;
        Ok(SourceData {
            rows: Box::new(snapshot),
            revision,
            term,
            bytes,
            lock: Some(Box::new(lock)),
        })
    }
}

/// Refuses a format that is newer than the known ones.
fn check_version(path: &Path, snapshot: &Snapshot) -> Result<(), Error> {
    let version = snapshot.storage_version();
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
    let is_known = match (numbers.next().flatten(), numbers.next().flatten()) {
        (Some(major), Some(minor)) => (major, minor) <= NEWEST_ETCD,
        // Versions before 3.6 do not write it.
        _ => version.is_empty(),
    };
    if !is_known {
        let (major, minor) = NEWEST_ETCD;
        return Err(Error::Unusable(format!(
            "{} has the format of etcd {version:?}, and formats up to {major}.{minor} \
             are supported; use a newer release of kvd, or downgrade that etcd first",
            path.display()
        )));
    }
    Ok(())
}
