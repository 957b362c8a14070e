//! The places that hold backups. All calls block.

mod credentials;
mod directory;
mod mounts;
mod s3;

use std::io::Read;
use std::path::Path;

pub use self::directory::Directory;
pub use self::s3::Bucket;
use super::content::Content;
use super::files::BackupFile;
use crate::config::{BackupConfig, Location};
use crate::storage::space::Space;

pub trait Target {
    /// Writes a backup, reads it back and checks it. Returns its size. Removes it after an error.
    fn add(&self, name: &str, member_id: u64, content: &mut Content) -> anyhow::Result<u64>;

    /// Returns the backups of all clusters, newest first.
    fn list(&self) -> anyhow::Result<Vec<BackupFile>>;

    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read>>;

    /// Removes a file, and the subfolder of the log that it leaves empty.
    fn remove(&self, name: &str) -> anyhow::Result<()>;

    fn create_folder(&self, folder: &str) -> anyhow::Result<()>;

    /// Writes a small file in a folder. It appears whole or not at all.
    fn put(&self, path: &str, member_id: u64, content: &[u8]) -> anyhow::Result<()>;

    /// Returns the paths of the files below the folders whose names begin with `prefix`. It may leave out
    /// those that sort before `start`.
    fn paths(&self, prefix: &str, start: &str) -> anyhow::Result<Vec<String>>;
}

/// Returns a member's target for the log. It leaves `reserve` bytes free on the member's own disk, and
/// `backup_bytes` on any. `mount_point` is that of the last backup.
pub fn open(
    config: &BackupConfig,
    mount_point: Option<&Path>,
    space: &Space,
    reserve: u64,
    backup_bytes: u64,
) -> anyhow::Result<Box<dyn Target>> {
    Ok(match &config.location {
        Location::Directory(path) => {
            let directory = Directory::new(path.clone());
            directory.mount_point(mount_point)?;
            Box::new(directory.with_reserve(space, reserve).leaving(backup_bytes))
        }
        Location::S3 { bucket, prefix } => Box::new(Bucket::new(bucket, prefix, &config.s3)?),
    })
}
