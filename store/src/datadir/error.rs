//! Why a data directory cannot be used, and what to do about it.

use std::io;
use std::path::{Path, PathBuf};

use base::text;

use super::{FORMAT, Identity, MEMBER};

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("the data directory {} is not a directory: give another path or move the file away", .0.display())]
    NotADirectory(PathBuf),
    #[error(
        "cannot {operation} {}: {error}; create the data directory beforehand, accessible only to \
         the user that runs kvd", path.display()
    )]
    NotAccessible { operation: &'static str, path: PathBuf, error: io::Error },
    #[error(
        "cannot {operation} {}: the file system is read-only; if `dmesg` shows errors of its disk, the \
         card is failing and must be replaced, otherwise mount it read-write", path.display()
    )]
    ReadOnly { operation: &'static str, path: PathBuf },
    #[error("cannot {operation} {}: {error}; check the disk, or give another path", path.display())]
    Io { operation: &'static str, path: PathBuf, error: io::Error },
    #[error(
        "the data directory {} is in use by {}: stop that process or give another --data-dir",
        path.display(), describe_lock_owner(*pid)
    )]
    Locked { path: PathBuf, pid: Option<u32> },
    #[error(
        "the data directory {} has format {found}, and this kvd supports formats up to {FORMAT}: \
         start the newer version of kvd that wrote it", path.display()
    )]
    NewerFormat { path: PathBuf, found: u32 },
    #[error(
        "{} is damaged ({what}), so the member's IDs are lost. If the rest of its cluster is running, \
         replace this member; otherwise keep its data with `kvd recover --data-dir {}`, or restore a backup",
        path.display(), text::shell_word(data_dir_of(path))
    )]
    DamagedVersion { path: PathBuf, what: String },
    #[error(
        "the data directory {} was written by etcd (it contains `member`), and kvd cannot read \
         it; convert it with `kvutl migrate --from {} --data-dir <new directory>`",
        path.display(), text::shell_word(path)
    )]
    Etcd { path: PathBuf },
    #[error(
        "{} is not a data directory of kvd, but contains `{found}`, a name that kvd uses: give another \
         directory", path.display()
    )]
    ForeignFile { path: PathBuf, found: &'static str },
    #[error(
        "the replacement of the files in {} was interrupted: start the member, which finishes it", path.display()
    )]
    Interrupted { path: PathBuf },
    #[error(
        "`kvd restore` or `kvd join` was stopped before it had written this member's data: run that \
         again, or remove {} to start without data", staging.display()
    )]
    UnfinishedCommand { staging: PathBuf },
    #[error(
        "the data directory {} is unfinished: `kvutl snapshot restore` or `kvutl migrate` was stopped \
         before its end; run that again", path.display()
    )]
    Unfinished { path: PathBuf },
    #[error(
        "the data directory {} has a VERSION of its own and one in `member`: move the one with the \
         older data away, together with the wal, snap and db beside it", path.display()
    )]
    TwoVersions { path: PathBuf },
    #[error(
        "{} is the folder `member` of a data directory: give the directory above it; if it is a data \
         directory of an earlier release, rename it", path.display()
    )]
    MemberFolder { path: PathBuf },
    #[error(
        "the log of this member is in {}, not in {}: to move it, stop the member and run `mkdir -p {} && \
         mv {}/* {}/ && rm -d {}`, or {}", log.display(), wanted.display(), text::shell_word(wanted),
        text::shell_word(log), text::shell_word(wanted), text::shell_word(link),
        describe_log_option(log, *is_linked)
    )]
    LogElsewhere { link: PathBuf, log: PathBuf, wanted: PathBuf, is_linked: bool },
    #[error(
        "the log of this member is in {}, and {} has another log, such as the one from before a \
         restore: rename that directory, and start again", log.display(), wanted.display()
    )]
    TwoLogs { log: PathBuf, wanted: PathBuf },
    #[error(
        "{} has the log of another member, and this one has none yet: give an empty directory with \
         --wal-dir", path.display()
    )]
    ForeignLog { path: PathBuf },
    #[error(
        "the log is in {}, to which {} leads, and that directory does not exist: mount its disk. \
         If the log was moved, remove that link and give the new directory with --wal-dir",
        target.display(), link.display()
    )]
    MissingLogDir { link: PathBuf, target: PathBuf },
    #[error("{} is a mount point and cannot be renamed: {}", from.display(), describe_mount(to))]
    MountPoint { from: PathBuf, to: PathBuf },
    #[error(
        "the directory {} is not empty (it holds `{found}`): give a new or empty one with --data-dir; \
         nothing was touched", path.display()
    )]
    NotEmpty { path: PathBuf, found: String },
    #[error(
        "the data directory {} belongs to member {:x} of cluster {:x}, but this process is member \
         {:x} of cluster {:x}: check --data-dir, --name and the initial cluster settings",
        path.display(), found.member_id, found.cluster_id, expected.member_id, expected.cluster_id
    )]
    OtherIdentity { path: PathBuf, found: Identity, expected: Identity },
}

impl DataDirError {
    /// True if a retry fails in the same way until the directory, the options or the program are
    /// changed. Locks of other processes and errors of the disk may be temporary.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NotADirectory(_)
            | Self::NewerFormat { .. }
            | Self::DamagedVersion { .. }
            | Self::Etcd { .. }
            | Self::ForeignFile { .. }
            | Self::UnfinishedCommand { .. }
            | Self::Unfinished { .. }
            | Self::TwoVersions { .. }
            | Self::MemberFolder { .. }
            | Self::MountPoint { .. }
            | Self::LogElsewhere { .. }
            | Self::TwoLogs { .. }
            | Self::ForeignLog { .. }
            | Self::NotEmpty { .. }
            | Self::OtherIdentity { .. } => true,
            Self::NotAccessible { .. }
            | Self::ReadOnly { .. }
            | Self::Io { .. }
            | Self::Locked { .. }
            | Self::Interrupted { .. }
            | Self::MissingLogDir { .. } => false,
        }
    }

    /// Names the data directory instead of the folder in it that has `LOCK` and `VERSION`.
    pub(super) fn with_data_dir(self, path: &Path) -> Self {
        let path = path.to_owned();
        match self {
            Self::Locked { pid, .. } => Self::Locked { path, pid },
            Self::NewerFormat { found, .. } => Self::NewerFormat { path, found },
            other => other,
        }
    }
}

fn data_dir_of(version_file: &Path) -> PathBuf {
    let mut path = std::path::absolute(version_file).unwrap_or_else(|_| version_file.to_owned());
    path.pop();
    if path.ends_with(MEMBER) {
        path.pop();
    }
    path
}

fn describe_lock_owner(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".into(), |pid| format!("another process (pid {pid})"))
}

/// The engine cannot be on a mount point at all, because a rebuild renames its folder.
fn describe_mount(to: &Path) -> String {
    match to.ends_with("db") {
        true => {
            "unmount that disk; the next start rebuilds these files in the data directory".into()
        }
        false => format!("mount that disk at {}", to.display()),
    }
}

fn describe_log_option(log: &Path, is_linked: bool) -> String {
    match is_linked {
        true => format!("give --wal-dir={}", text::shell_word(log)),
        false => "omit --wal-dir".into(),
    }
}

pub(super) fn io_error(operation: &'static str, path: &Path, error: io::Error) -> DataDirError {
    let path = path.to_owned();
    match error.kind() {
        io::ErrorKind::PermissionDenied => DataDirError::NotAccessible { operation, path, error },
        io::ErrorKind::ReadOnlyFilesystem => DataDirError::ReadOnly { operation, path },
        io::ErrorKind::NotADirectory => DataDirError::NotADirectory(path),
        _ => DataDirError::Io { operation, path, error },
    }
}
