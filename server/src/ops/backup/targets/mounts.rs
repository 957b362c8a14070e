//! Detects a directory whose disk is not mounted. A backup there would fill the disk below the mount
//! point, which is usually the member's own.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::anyhow;

use crate::storage::mounts::{self, Expect};

/// Returns the mount point of the file system that has the directory.
///
/// # Errors
/// If the directory is missing, or if a mount point above it is empty: one of `/etc/fstab`, or that of the
/// last backup.
pub(super) fn check(directory: &Path, last_mount_point: Option<&Path>) -> anyhow::Result<PathBuf> {
    // Looking inside triggers an automount, and fails if its disk is missing.
    let real = directory.join(".").metadata().and_then(|_| directory.canonicalize());

    mounts::check_directory(directory, Expect::All).map_err(|it| not_mounted(&it.mount_point))?;
    if let Some(last) = last_mount_point
        && real.as_deref().unwrap_or(directory).starts_with(last)
        && !is_mount_point(last)
    {
        return Err(not_mounted(last));
    }

    let real = real.map_err(|error| {
        let shown = directory.display();
        anyhow!("cannot open {shown}: {error}; mount its disk, or create the directory")
    })?;
    let mount_point = real.ancestors().find(|path| is_mount_point(path));
    Ok(mount_point.unwrap_or(Path::new("/")).to_owned())
}

fn not_mounted(point: &Path) -> anyhow::Error {
    anyhow!("no disk is mounted at {}; mount it, or give another --backup-to", point.display())
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.join(".").metadata().map(|metadata| metadata.dev()).ok();
    path.parent().is_none_or(|parent| device(path).is_some_and(|own| Some(own) != device(parent)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_mount_point_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let usb = temporary.path().canonicalize().unwrap().join("usb stick");
        std::fs::create_dir_all(usb.join("kvd")).unwrap();
        let error = |dir, last| check(&usb.join(dir), last).unwrap_err().to_string();

        assert!(check(&usb.join("kvd"), None).is_ok());
        for dir in ["kvd", "none"] {
            let found = error(dir, Some(usb.as_path()));
            assert!(
                found.starts_with(&format!("no disk is mounted at {}", usb.display())),
                "{found}"
            );
        }
        assert!(error("none", None).contains("create the directory"));
        assert_eq!(check(Path::new("/proc/sys"), None).unwrap(), Path::new("/proc"));
    }
}
