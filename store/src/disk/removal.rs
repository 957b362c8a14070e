//! Removes large files without delaying the syncs of the log for long.
//!
//! A file system with the mount option `discard` reports all freed blocks to the disk at once, and a sync
//! of the log waits behind that. So the blocks of a large file are freed in steps.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Bytes that are freed together.
const STEP_BYTES: u64 = 16 << 20;
/// Linux's command for the signal that an open file sends. The crate libc lacks it.
const F_SETSIG: libc::c_int = 10;

/// Removes a file. A reader that has it open, and another link to it, keep all of its contents.
pub fn remove_in_steps(path: &Path) -> io::Result<()> {
    let is_large = fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && it.len() > STEP_BYTES);
    let file = is_large.then(|| OpenOptions::new().write(true).open(path));
    fs::remove_file(path)?;
    if let Some(Ok(file)) = file {
        // After an error, closing the file frees the rest at once.
        let _ = truncate_if_unused(&file, path);
    }
    Ok(())
}

fn truncate_if_unused(file: &File, removed_path: &Path) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 || !is_only_descriptor(file) {
        return Ok(());
    }
    // Otherwise a power cut could restore the name, with a part of the contents.
    File::open(removed_path.with_file_name("."))?.sync_all()?;
    for steps in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
        file.set_len(steps * STEP_BYTES)?;
        // A file system with a journal frees the blocks at its next commit.
        file.sync_data()?;
    }
    Ok(())
}

/// True if no process has opened the file a second time. The kernel grants a write lease only then, and only
/// to the owner of the file.
#[expect(unsafe_code, reason = "rustix has no leases of files")]
fn is_only_descriptor(file: &File) -> bool {
    let fcntl = |command, argument: libc::c_int| {
        // SAFETY: the descriptor is open, and these commands take an integer.
        unsafe { libc::fcntl(file.as_raw_fd(), command, argument) == 0 }
    };
    // An open during the lease sends a signal. SIGIO would end the process, and SIGURG is ignored.
    fcntl(F_SETSIG, libc::SIGURG)
        && fcntl(libc::F_SETLEASE, libc::F_WRLCK)
        && fcntl(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::process::Command;

    use rustix::fs::{Mode, OFlags, fstat, open};

    use super::*;

    const BYTES: u64 = 2 * STEP_BYTES + 1;

    fn large_file() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        // In another process: a child that another test starts would inherit this one's open file.
        let made = Command::new("truncate").arg(format!("--size={BYTES}")).arg(&path).status();
        assert!(made.unwrap().success());
        (dir, path)
    }

    #[test]
    fn an_unused_file_is_truncated() {
        let (_dir, path) = large_file();
        // Such a descriptor cannot read, so it is no use of the file.
        let observer = open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
        remove_in_steps(&path).unwrap();
        assert!(!path.exists());
        assert_eq!(fstat(observer).unwrap().st_size, 0);
        assert_eq!(remove_in_steps(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn readers_and_links_keep_the_contents() {
        let (_dir, path) = large_file();
        let (hard_link, symlink) = (path.with_extension("hard"), path.with_extension("symbolic"));
        fs::hard_link(&path, &hard_link).unwrap();
        std::os::unix::fs::symlink(&path, &symlink).unwrap();
        remove_in_steps(&symlink).unwrap();
        remove_in_steps(&hard_link).unwrap();
        let reader = File::open(&path).unwrap();
        remove_in_steps(&path).unwrap();
        assert!(!path.exists());
        assert_eq!(reader.metadata().unwrap().len(), BYTES);
    }
}
