//! Reads a file of the engine, and names it in the errors.

use std::io;
use std::path::Path;

use super::OpenError;

pub(super) fn read(path: &Path) -> Result<Vec<u8>, OpenError> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(damaged(path, "is missing")),
        bytes => bytes.map_err(io_error("read", path)),
    }
}

pub(super) fn io_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { operation, path: path.to_owned(), source }
}

pub(super) fn damaged(path: &Path, what: &str) -> OpenError {
    OpenError::Damaged(format!("{} {what}", path.display()))
}
