//! Errors of commands: an exit code, and one line that says what to do.

use std::io::ErrorKind;
use std::path::Path;

use base::text;
use store::Fatal;
use store::datadir::DataDirError;

/// Exit codes, with the same meaning as in etcdutl. Success is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Error = 1,
    /// A known flag with a value that is not supported.
    BadFeature = 4,
    BadArguments = 128,
    /// Ended by a signal; the number is the one that shells use for SIGINT.
    Interrupted = 130,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// Empty if the answer on stdout has the reason.
    pub(crate) message: String,
    /// Message of etcdutl for the same error, which is printed if kvutl was called by that name.
    pub(crate) etcdutl_message: Option<String>,
    /// Another process uses the files. Nothing was done yet, so the command can be tried again.
    pub(crate) is_in_use: bool,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), etcdutl_message: None, is_in_use: false }
    }

    /// Returns the error for a data directory that cannot be opened.
    pub(crate) fn of_dir(error: &DataDirError) -> Self {
        let is_in_use = matches!(error, DataDirError::Locked { .. });
        Self { is_in_use, ..Self::new(Exit::Error, error.to_string()) }
    }

    pub(crate) fn with_etcdutl_message(self, message: impl Into<String>) -> Self {
        Self { etcdutl_message: Some(message.into()), ..self }
    }

    /// Returns the error for files that cannot be read or are damaged.
    pub(crate) fn of_files(fatal: &Fatal) -> Self {
        let Fatal::Io { operation, path, source } = fatal else {
            return Self::new(Exit::Error, fatal.to_string().trim_end_matches('.'));
        };
        // etcdutl checks whether a file exists before it opens it.
        let etcdutl_operation =
            if source.kind() == ErrorKind::NotFound { "stat" } else { operation };
        let etcdutl_message =
            format!("{etcdutl_operation} {}: {}", path.display(), text::without_errno(source));
        Self::new(Exit::Error, io_error_message(operation, path, source))
            .with_etcdutl_message(etcdutl_message)
    }
}

impl From<Fatal> for Failure {
    fn from(fatal: Fatal) -> Self {
        Self::of_files(&fatal)
    }
}

impl From<etcd_data::Error> for Failure {
    fn from(error: etcd_data::Error) -> Self {
        let is_in_use = matches!(error, etcd_data::Error::InUse(_));
        match error {
            etcd_data::Error::Files(fatal) => Self::of_files(&fatal),
            other => Self { is_in_use, ..Self::new(Exit::Error, other.to_string()) },
        }
    }
}

/// Describes an error of the operating system, without its number, and adds a remedy.
pub(crate) fn io_error_message(operation: &str, path: &Path, source: &std::io::Error) -> String {
    let text = text::without_errno(source);
    let advice = match source.kind() {
        ErrorKind::NotFound => "check the path",
        ErrorKind::PermissionDenied => "run kvutl as the user that owns it",
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some space",
        ErrorKind::IsADirectory => "name a file in it",
        ErrorKind::NotADirectory | ErrorKind::AlreadyExists => "name a directory",
        // The text has its own remedy.
        _ if source.get_ref().is_some() && text.contains("; ") => {
            return format!("cannot {operation} {}: {text}", path.display());
        }
        _ => "check the disk",
    };
    format!("cannot {operation} {}: {text}; {advice}", path.display())
}
