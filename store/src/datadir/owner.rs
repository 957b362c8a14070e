//! Gives the files that root creates for a member to the user who runs that member.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::{fs, io};

use super::{DataDir, member_folder};

pub struct Owner(fs::Metadata);

impl Owner {
    /// Returns the owner of the member's files, if this process runs as root and the owner is not root.
    pub fn of_member(data_dir: &Path) -> Option<Self> {
        let version = DataDir::version_file(data_dir).metadata();
        let owned = version.or_else(|_| member_folder(data_dir).metadata()).ok()?;
        (rustix::process::geteuid().is_root() && owned.uid() != 0).then_some(Self(owned))
    }

    /// Takes over what root owns in and below `path`. Does not follow links.
    pub fn receive(&self, path: &Path) -> io::Result<()> {
        let file = fs::symlink_metadata(path)?;
        if file.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| self.receive(&entry?.path()))?;
        }
        // A file with a second name is not one that kvd has created.
        if file.uid() == 0 && (file.is_dir() || file.nlink() == 1) {
            lchown(path, Some(self.0.uid()), Some(self.0.gid()))?;
        }
        Ok(())
    }
}
