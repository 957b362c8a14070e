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

pub trait Target {
    /// Writes a backup, reads it back and checks it. Returns its size. Removes it after an error.
    fn add(&self, name: &str, member_id: u64, content: &mut Content) -> anyhow::Result<u64>;

    /// Returns the backups of all clusters, newest first.
    fn list(&self) -> anyhow::Result<Vec<BackupFile>>;

    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read>>;

    fn remove(&self, name: &str) -> anyhow::Result<()>;
}
