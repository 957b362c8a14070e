//! Detects a directory whose disk is not mounted. A backup there would fill the disk below the mount
//! point, which is usually the member's own.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};

/// Returns the mount point of the file system that has the directory.
///
/// # Errors
/// If the directory is missing, or if a mount point above it is empty: one of `fstab`, or that of the
/// last backup.
pub(super) fn check(
    directory: &Path,
    last_mount_point: Option<&Path>,
    fstab: &str,
) -> anyhow::Result<PathBuf> {
    let real = directory.canonicalize();
    let resolved = real.as_deref().unwrap_or(directory);
    let lines = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    // A bind mount may have the device of its parent, so that it cannot be recognized.
    let fields = lines
        .filter(|line| !line.contains("bind"))
        .filter_map(|line| line.split_whitespace().nth(1));
    let listed = fields.map(|path| PathBuf::from(path.replace("\\040", " ")));
    for expected in
        listed.chain(last_mount_point.map(Path::to_owned)).filter(|it| resolved.starts_with(it))
    {
        if !is_mount_point(&expected) {
            bail!(
                "no disk is mounted at {}; mount it, or give another --backup-to",
                expected.display()
            );
        }
    }
    let real = real.map_err(|error| {
        let shown = directory.display();
        anyhow!("cannot open {shown}: {error}; mount its disk, or create the directory")
    })?;
    let mount_point = real.ancestors().find(|path| is_mount_point(path));
    Ok(mount_point.unwrap_or(Path::new("/")).to_owned())
}

fn is_mount_point(path: &Path) -> bool {
    // Looking inside triggers an automount.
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
        let line = format!(
            "/dev/sda1 {} vfat nofail 0 0",
            usb.display().to_string().replace(' ', "\\040")
        );
        let error = |dir: &str, last_mount_point, fstab: &str| {
            check(&usb.join(dir), last_mount_point, fstab)
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        };
        assert_eq!(error("kvd", None, &format!("/dev/root / ext4 defaults 0 1\n# {line}")), "");
        for found in
            [error("kvd", None, &line), error("none", None, &line), error("kvd", Some(&usb), "")]
        {
            assert!(
                found.starts_with(&format!("no disk is mounted at {}", usb.display())),
                "{found}"
            );
        }
        assert!(error("none", None, "").contains("create the directory"));
        assert_eq!(
            check(Path::new("/proc/sys"), None, "proc /proc proc").unwrap(),
            Path::new("/proc")
        );
    }
}
