//! The places that hold backups. All calls block.

mod credentials;
mod directory;
mod mounts;
mod s3;

use std::io::Read;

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

    fn remove(&self, name: &str) -> anyhow::Result<()>;

    fn create_folder(&self, folder: &str) -> anyhow::Result<()>;

    /// Writes a small file in a folder. It appears whole or not at all.
    fn put(&self, path: &str, member_id: u64, content: &[u8]) -> anyhow::Result<()>;

    /// Returns the names in a folder, at least those that sort after `start`.
    fn names_after(&self, folder: &str, start: &str) -> anyhow::Result<Vec<String>>;
}

/// Returns a member's target for the log. It leaves `reserve` bytes free on the member's own disk, and
/// `backup_bytes` on any.
pub fn open(
    config: &BackupConfig,
    space: &Space,
    reserve: u64,
    backup_bytes: u64,
) -> anyhow::Result<Box<dyn Target>> {
    Ok(match &config.location {
        Location::Directory(path) => Box::new(
            Directory::new(path.clone()).with_reserve(space, reserve).leaving(backup_bytes),
        ),
        Location::S3 { bucket, prefix } => Box::new(Bucket::new(bucket, prefix, &config.s3)?),
    })
}
