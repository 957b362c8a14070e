//! The two kinds of errors. A [`Refusal`] is the response to a request, and every member gives the
//! same one for a command in the log. After a [`Fatal`] error the process must stop, because its
//! further results could be wrong.

use std::path::PathBuf;

/// Reason why a request was refused. Deterministic: every member refuses the same command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("key is not provided")]
    EmptyKey,
    #[error("key not found")]
    KeyNotFound,
    #[error("value is provided")]
    ValueProvided,
    #[error("lease is provided")]
    LeaseProvided,
    #[error("too many operations in txn request")]
    TooManyOps,
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    #[error("invalid sort option")]
    InvalidSortOption,
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("mvcc: database space exceeded")]
    NoSpace,
    #[error("corrupt cluster")]
    Corrupt,
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error("lease already exists")]
    LeaseExists,
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("member not found")]
    MemberNotFound,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("root user does not exist")]
    RootUserMissing,
    #[error("root user does not have root role")]
    RootRoleMissing,
    #[error("user name is empty")]
    UserEmpty,
    #[error("user name already exists")]
    UserExists,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name is empty")]
    RoleEmpty,
    #[error("role name already exists")]
    RoleExists,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission not given")]
    PermissionNotGiven,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    #[error("permission denied")]
    PermissionDenied,
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    #[error("invalid auth management")]
    InvalidAuthManagement,
    #[error("invalid auth token")]
    InvalidAuthToken,
    #[error("revision of auth store is old")]
    OldAuthRevision,
}

/// Error after which this member must stop. The error is logged, the process exits, and the
/// supervisor restarts it.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The disk failed. Data written before the last successful sync is safe. The operation is not
    /// retried, because after a failed sync the kernel may have dropped the data.
    // With `r#`, the field is no source for thiserror, and a chain of errors has its text once.
    #[error("{operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, r#source: std::io::Error },
    /// Stored bytes fail their checks.
    #[error("{} is damaged at offset {offset}: {what}. {remedy}", path.display())]
    Damaged { path: PathBuf, offset: u64, what: String, remedy: String },
    /// The engine failed, or its contents are invalid. The engine can be rebuilt.
    #[error("engine: {0}")]
    Engine(String),
}

impl From<bolt::Error> for Fatal {
    fn from(error: bolt::Error) -> Self {
        match error {
            bolt::Error::Io { operation, path, source } => Self::Io { operation, path, source },
            bolt::Error::Damaged { path, offset, what, remedy } => {
                Self::Damaged { path, offset, what, remedy }
            }
        }
    }
}

impl Fatal {
    pub fn io(operation: &'static str, path: impl Into<PathBuf>, source: std::io::Error) -> Self {
        Self::Io { operation, path: path.into(), source }
    }

    /// True if the disk cannot return the bytes of a file.
    pub fn is_media_error(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_media_error(source))
    }
}

/// True if the error of a disk or a file system means that data is lost.
pub(crate) fn is_media_error(error: &std::io::Error) -> bool {
    use rustix::io::Errno;
    const LOST: [Errno; 5] = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::BADMSG, Errno::UCLEAN];
    Errno::from_io_error(error).is_some_and(|errno| LOST.contains(&errno))
}

/// True if the error shows that files are damaged, absent or of another format. After any other
/// error, they may have data that must not be given up.
pub fn is_damage(fatal: &Fatal) -> bool {
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    let Fatal::Io { source, .. } = fatal else { return true };
    fatal.is_media_error() || matches!(source.kind(), InvalidData | NotFound | UnexpectedEof)
}

/// Describes what is wrong with a file, without a remedy.
pub fn describe_fatal(fatal: &Fatal) -> String {
    match fatal {
        Fatal::Damaged { path, offset, what, .. } => {
            format!("{} is damaged at offset {offset}: {what}", path.display())
        }
        Fatal::Engine(what) => what.trim_start_matches("engine: ").to_owned(),
        Fatal::Io { operation, path, source } => {
            format!("cannot {operation} {}: {}", path.display(), base::text::without_errno(source))
        }
    }
}

/// Error of a read: the request was refused, or the engine or the disk failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn the_cause_of_an_io_error_is_printed_once() {
        let fatal = Fatal::io("read", "/a", std::io::Error::other("no card"));
        assert_eq!(fatal.to_string(), "read /a: no card");
        assert!(fatal.source().is_none());
    }
}
