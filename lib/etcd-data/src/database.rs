//! A file in the format of etcd's database: a snapshot, or the database itself.

use std::fs::{File, TryLockError};
use std::path::Path;

use store::snapshot::{Checksum, LiveDatabase, Snapshot};
use store::{Fatal, LogId};

use crate::{Error, SourceData, check_free_space, needed_bytes};

/// Newest etcd whose storage format is known. The format has not changed since 3.6.
const NEWEST_ETCD: Version = (3, 7);

/// Major and minor version of etcd.
pub(crate) type Version = (u32, u32);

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

    /// Copies the database of a running etcd to a file without a name in the folder `scratch`.
    ///
    /// # Errors
    /// Also if a conversion would not fit there. So the copy never fills the disk of that etcd.
    pub(crate) fn copy_running(path: &Path, scratch: &Path) -> Result<Self, Error> {
        let live = LiveDatabase::open(path)?;
        check_version(path, live.storage_version())?;
        check_free_space(scratch, needed_bytes(live.copy_bytes()?))?;
        let file = tempfile::tempfile_in(scratch)
            .map_err(|error| Fatal::io("create a file in", scratch, error))?;
        Ok(Self { snapshot: live.copy_to(file)?, lock: None })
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
        check_version(path, snapshot.storage_version())?;
        Ok(Self { snapshot, lock })
    }

    /// Returns the version of the oldest member, or 3.0 if the cluster has not determined it yet. The
    /// storage version is no substitute, because an older etcd keeps that of a snapshot that it restores.
    pub(crate) fn cluster_version(&self) -> Version {
        let table = self.snapshot.state().tables.get("cluster");
        let value = table.and_then(|table| table.get(&b"clusterVersion"[..]));
        value.and_then(|it| parse_version(str::from_utf8(it).ok()?)).unwrap_or((3, 0))
    }

    /// Returns the last log entry that the database includes. Its term is 0 if it is unknown.
    pub(crate) fn applied(&self) -> LogId {
        let applied = self.snapshot.state().applied;
        // etcd 3.4 records no term, so one that is there comes from the snapshot of another cluster.
        if self.cluster_version() < (3, 5) { LogId { term: 0, ..applied } } else { applied }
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

fn parse_version(text: &str) -> Option<Version> {
    let mut numbers = text.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Refuses a format that is newer than the known ones.
fn check_version(path: &Path, version: &str) -> Result<(), Error> {
    let is_known = match parse_version(version) {
        Some(version) => version <= NEWEST_ETCD,
        // Versions before 3.6 do not write it.
        None => version.is_empty(),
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
