//! Reads the data directory of an etcd, for `kvd`, which takes it over, and for `kvutl`.
//!
//! Its database is behind its log: etcd commits the database ten times a second, and what was
//! acknowledged since is only in the log. So the entries that follow are converted to the commands
//! of kvd that do the same, and applied as a member would apply them.

mod data_dir;
mod database;
mod enclosing_dir;
mod fingerprint;
mod log;
mod membership;
mod raft_snapshot;
mod raft_state;
mod requests;
mod v2;

use std::any::Any;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::text;
use store::Fatal;
use store::boot::{self, InitProgress, init_from_source};
use store::cluster::InitialMembers;
use store::datadir::DataDirBuilder;
use store::engine::SledOptions;
use store::mvcc::{Store, StoreOptions};
use store::snapshot::{Source, WithNewMembership};

pub use data_dir::DataDir;
pub use database::Database;
pub use enclosing_dir::dir_around;
pub use fingerprint::{Comparison, Digest, Fingerprint, Span};
pub use raft_state::RaftState;
pub use v2::V2Keys;

/// Time without progress after which opening a newly built engine fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Size of a log's first segment and of the one that is prepared after it.
const LOG_BYTES: u64 = 2 * (16 << 20);

/// Reason why data cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Files(#[from] Fatal),
    /// Another process uses the data.
    #[error("{0}")]
    InUse(String),
    #[error("{0}")]
    NoSpace(String),
    #[error("{0}")]
    Unusable(String),
}

/// Data for a new data directory.
pub struct SourceData {
    pub rows: Box<dyn Source>,
    pub revision: i64,
    /// The highest Raft term that the source is known to have reached, or 0.
    pub term: u64,
    /// Approximate size as a snapshot file.
    pub bytes: u64,
    /// Keeps other processes from changing the data.
    pub lock: Option<Box<dyn Any>>,
}

/// Fills a data directory with the data of `source`, for a member of the given cluster, which
/// continues in `term`. Returns `None` if `progress` ended the work.
///
/// # Errors
/// If the disk fails, or if no member could start with the data.
pub fn fill(
    dir: &DataDirBuilder,
    source: &dyn Source,
    members: &InitialMembers,
    term: u64,
    progress: &mut dyn FnMut(InitProgress) -> ControlFlow<()>,
) -> Result<Option<Arc<Store>>, Fatal> {
    fill_from(dir, &WithNewMembership::new(source, members).in_term(term), progress)
}

/// As [`fill`], for data that has its new members already.
pub fn fill_from(
    dir: &DataDirBuilder,
    data: &WithNewMembership<'_>,
    progress: &mut dyn FnMut(InitProgress) -> ControlFlow<()>,
) -> Result<Option<Arc<Store>>, Fatal> {
    let options = boot::Options {
        store: StoreOptions::default(),
        engine: SledOptions::default(),
        stall: STALL_TIMEOUT,
    };
    init_from_source(dir, data, &options, progress)
}

/// Returns the space that a data directory needs for data of this size: the snapshot file, the
/// engine that is built from it, and the log.
#[must_use]
pub fn needed_bytes(data: u64) -> u64 {
    2 * data + LOG_BYTES
}

/// Fails if the disk of a folder has less free space than `needed` bytes. Call this before an
/// engine is written: on a full disk the engine may end the process, and then nothing is cleaned
/// up.
pub fn check_free_space(folder: &Path, needed: u64) -> Result<(), Error> {
    // If the free space is unknown, the write itself fails on a full disk.
    let Ok(disk) = rustix::fs::statvfs(folder) else { return Ok(()) };
    let free = disk.f_bavail * disk.f_frsize;
    if free >= needed {
        return Ok(());
    }
    let (needed, free) = (text::humanize_bytes(needed), text::humanize_bytes(free));
    Err(Error::NoSpace(format!(
        "not enough disk space: this needs {needed} on the disk of {}, and {free} are free; free \
         some space",
        folder.display()
    )))
}
