//! The first error of the engine, which all later calls return, and whether a rebuild can help.

use std::io;
use std::sync::OnceLock;

use rustix::io::Errno;

use crate::Fatal;

#[derive(Default)]
pub(super) struct Poison(OnceLock<Fatal>);

impl Poison {
    /// Fails if there has been an error.
    pub(super) fn check(&self) -> Result<(), Fatal> {
        match self.0.get() {
            Some(Fatal::Engine(first)) => Err(Fatal::Engine(format!("failed before: {first}"))),
            Some(first) => Err(copy_of(first)),
            None => Ok(()),
        }
    }

    /// Records an error, unless there has been one before.
    ///
    /// Returns [`Fatal::Engine`], after which the engine is rebuilt, unless the cause is outside of the
    /// files. A rebuild needs more disk space than the write that has failed for lack of it.
    pub(super) fn set(&self, error: Fatal) -> Fatal {
        let fatal = match &error {
            Fatal::Io { source, .. } if !is_damage(source) => error,
            Fatal::Engine(_) => error,
            _ => Fatal::Engine(error.to_string()),
        };
        self.0.get_or_init(|| copy_of(&fatal));
        fatal
    }
}

fn copy_of(fatal: &Fatal) -> Fatal {
    match fatal {
        Fatal::Io { operation, path, source } => {
            Fatal::io(operation, path, io::Error::new(source.kind(), source.to_string()))
        }
        Fatal::Engine(text) => Fatal::Engine(text.clone()),
        Fatal::Damaged { .. } => Fatal::Engine(fatal.to_string()),
    }
}

/// True if rebuilding the files can remove the cause of an error. False if the cause lies outside
/// of them.
pub(super) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{
        OutOfMemory, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull, WouldBlock,
    };
    let has_too_many_files =
        matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE));
    !has_too_many_files
        && !matches!(
            error.kind(),
            OutOfMemory
                | PermissionDenied
                | QuotaExceeded
                | ReadOnlyFilesystem
                | StorageFull
                | WouldBlock
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damage_leads_to_a_rebuild() {
        for (errno, is_rebuilt) in [(Errno::NOSPC, false), (Errno::MFILE, false), (Errno::IO, true)]
        {
            let poison = Poison::default();
            let first = poison.set(Fatal::io("write", "db", errno.into()));
            for error in [first, poison.check().unwrap_err()] {
                assert_eq!(matches!(error, Fatal::Engine(_)), is_rebuilt, "{error}");
            }
        }
    }
}
