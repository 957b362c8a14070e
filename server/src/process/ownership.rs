//! Explains a start that fails because another user, usually root, has made files of the member.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base::text::shell_word;
use rustix::fs::{Access, access};
use rustix::process::{getegid, geteuid};
use store::Fatal;
use store::datadir::{DataDirError, member_folder};

use crate::config::Config;

/// Replaces an error about a missing permission with its cause, if that is such a file.
pub fn explain(config: &Config, error: anyhow::Error) -> anyhow::Error {
    if is_permission_denied(&error)
        && let Some((problem, remedy)) = foreign_file(config)
    {
        return anyhow::anyhow!("{problem}; {remedy}");
    }
    error
}

/// Returns the problem and its remedy if this process may not use a file of the member that another user owns.
pub fn foreign_file(config: &Config) -> Option<(String, String)> {
    let dir = &config.data_dir;
    let in_dir = is_foreign(dir).then(|| dir.clone()).or_else(|| find(&member_folder(dir)));
    let (top, file) = in_dir.map(|file| (dir, file)).or_else(|| {
        let log = config.wal_dir.as_ref()?;
        Some((log, find(log)?))
    })?;
    let (owner, user, group) =
        (fs::metadata(&file).ok()?.uid(), geteuid().as_raw(), getegid().as_raw());
    // The files may be those of a running etcd, which would lose access to them.
    let advice = if owner == 0 {
        "run"
    } else {
        "run kvd as that user, or, if no service of that user needs the files, run"
    };
    let owner = if owner == 0 { "root".to_owned() } else { format!("user {owner}") };
    let top = std::path::absolute(top).ok()?;
    Some((
        format!("{} belongs to {owner}, and kvd runs as user {user}", file.display()),
        format!("{advice}: sudo chown -R {user}:{group} {}", shell_word(top)),
    ))
}

/// The errors of the storage crates do not expose their I/O errors as sources, so each type is unwrapped.
fn is_permission_denied(error: &anyhow::Error) -> bool {
    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    error.chain().any(|cause| {
        matches!(cause.downcast_ref(), Some(Fatal::Io { source, .. }) if is_denied(source))
            || matches!(cause.downcast_ref(), Some(DataDirError::NotAccessible { .. }))
            || cause.downcast_ref().is_some_and(is_denied)
    })
}

fn find(path: &Path) -> Option<PathBuf> {
    if is_foreign(path) {
        return Some(path.to_owned());
    }
    let entries = fs::read_dir(path).ok()?.flatten();
    entries.filter(|entry| entry.file_name() != "lost+found").find_map(|entry| find(&entry.path()))
}

fn is_foreign(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.uid() != geteuid().as_raw())
        && access(path, Access::READ_OK | Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS)
}
