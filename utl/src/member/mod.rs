//! Opens the data directory of a stopped member. [`store::offline`] reads its files.

pub(crate) mod owner;

use std::path::Path;

use store::datadir::{Contents, DataDir};
use store::offline::Log;

use crate::failure::{Exit, Failure, io_error_message};

/// Opens an existing data directory. Fails if a process uses it.
pub(crate) fn open(path: &Path) -> Result<DataDir, Failure> {
    require_data_dir(path)?;
    DataDir::open_existing(path).map_err(|error| Failure::of_dir(&error))
}

/// Like [`open`], for commands that change files in the directory.
pub(crate) fn open_to_write(path: &Path) -> Result<DataDir, Failure> {
    require_data_dir(path)?;
    DataDir::open(path).map_err(|error| Failure::of_dir(&error))
}

/// Fails if the directory is not a data directory of kvd: opening it could make it one.
fn require_data_dir(path: &Path) -> Result<(), Failure> {
    match Contents::of(path).map_err(|error| Failure::of_dir(&error))? {
        // A writer finishes the replacement, and a reader gets an error that says so.
        Contents::Member(_) | Contents::Interrupted(_) => Ok(()),
        Contents::Empty => require_version(path),
        Contents::Damaged(why)
        | Contents::Unfinished(why)
        | Contents::Etcd(why)
        | Contents::NewerFormat(why) => Err(Failure::of_dir(&why)),
    }
}

/// A member that was stopped during its first start has this file already.
fn require_version(path: &Path) -> Result<(), Failure> {
    let version = DataDir::version_file(path);
    std::fs::metadata(path).and_then(|_| std::fs::metadata(&version)).map(drop).map_err(|error| {
        let why = io_error_message("open", &version, &error);
        Failure::new(
            Exit::Error,
            format!("{} is not a data directory of kvd: {why}", path.display()),
        )
    })
}

/// Opens the log, for commands that only work with one.
pub(crate) fn log(dir: &DataDir) -> Result<Log, Failure> {
    Log::open(dir)?.ok_or_else(|| {
        let message = format!(
            "{} contains no log, which every member has after its first start; restore the \
             directory or the member",
            dir.wal().display()
        );
        Failure::new(Exit::Error, message)
    })
}
