//! Counts the attempts to open the engine during which the process ended. The file needs no sync:
//! it survives the end of the process, and a power failure says nothing about the engine.

use std::io;
use std::path::{Path, PathBuf};

use crate::Fatal;
use crate::disk::remove_all;

/// Number of unfinished attempts after which the engine is rebuilt. A single one may have been a
/// power failure, or a timeout of the supervisor.
const UNFINISHED_MAX: u32 = 2;
const SUFFIX: &str = "opening";

/// The file `<db>.opening`. It exists while the engine is being opened, and stays if that does not
/// finish.
pub(super) struct OpenAttempts {
    file: PathBuf,
}

impl OpenAttempts {
    pub(super) fn of(db: &Path) -> Self {
        Self { file: db.with_extension(SUFFIX) }
    }

    /// True if the engine is to be rebuilt instead of opened again.
    pub(super) fn exhausted(&self) -> Result<bool, Fatal> {
        Ok(self.count()? >= UNFINISHED_MAX)
    }

    /// Records the start of an attempt.
    pub(super) fn begin(&self) -> Result<(), Fatal> {
        self.write(self.count()?.saturating_add(1))
    }

    /// Records that an attempt has finished, with or without success.
    pub(super) fn end(&self) -> Result<(), Fatal> {
        remove_all(&self.file).map_err(|error| Fatal::io("remove", &self.file, error))
    }

    /// Makes the next start rebuild the engine.
    pub(super) fn exhaust(&self) -> Result<(), Fatal> {
        self.write(UNFINISHED_MAX)
    }

    fn count(&self) -> Result<u32, Fatal> {
        match std::fs::read(&self.file) {
            // Other content comes from a write that a power failure interrupted. It counts as one
            // attempt.
            Ok(count) => Ok(String::from_utf8_lossy(&count).trim().parse().unwrap_or(1)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(Fatal::io("read", &self.file, error)),
        }
    }

    fn write(&self, count: u32) -> Result<(), Fatal> {
        let written = std::fs::write(&self.file, format!("{count}\n"));
        written.map_err(|source| Fatal::io("write", &self.file, source))
    }
}
