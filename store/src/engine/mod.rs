//! The engine: an ordered map on disk that holds the applied state as of the last checkpoint.
//!
//! # Contract
//! - One thread mutates (`apply`, `delete_many`, `flush`, `maintain`). Any number of threads read,
//!   and do not wait for the syncs of the mutating thread.
//! - After any crash the contents equal a prefix of the sequence of `apply` and `delete_many` calls
//!   that includes everything before the last successful `flush`.
//! - A scan is not a snapshot: it is only consistent for rows that do not change. The rows of the
//!   store never do.
//! - Rows of the kind [`VALUE_ROWS`] may have any length, and a crash may undo their removal. They
//!   must be written in ascending order. If one is written again, all after it are removed. No key
//!   may begin with a higher byte than theirs.
//! - An error is fatal: nothing is retried, no destructor is trusted, and the process exits. The
//!   directory can be deleted; it is rebuilt from the snapshot file and the log.

use std::ops::{Bound, ControlFlow, Range};
use std::path::PathBuf;

use bytes::Bytes;

use crate::{Fatal, Revision};
use value_files::is_value_row;

mod file_errors;
pub mod memory;
mod poison;
mod rewrite;
pub mod sled;

mod closed_engine;
mod closed_rows;
mod flush_mark;
mod integrity;
mod value_files;

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod damage_tests;

/// Log target of sled's messages.
pub const LOG_TARGET: &str = "sled";

pub use closed_engine::ClosedEngine;
pub use memory::{LayeredEngine, MemoryEngine};
pub use sled::{SledEngine, SledOptions};
pub use value_files::{FragmentedFile, ValueCheck};
pub(crate) use value_files::{VALUE_ROWS, value_key};

/// Maximum length of a row's key and value together, and of its key alone, except for value rows.
/// The engine may be unable to read longer rows again, see [`sled`].
pub const ROW_BYTES_MAX: usize = 990;
pub const ROW_KEY_BYTES_MAX: usize = 32;

/// Rows to insert or replace together.
#[derive(Debug, Default)]
pub struct WriteBatch {
    /// All rows but value rows.
    puts: Vec<(Bytes, Bytes)>,
    values: Vec<(Revision, Bytes)>,
}

impl WriteBatch {
    /// Adds a row.
    ///
    /// # Panics
    /// If the row exceeds [`ROW_BYTES_MAX`] or its key [`ROW_KEY_BYTES_MAX`]: it might be
    /// unreadable.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        if is_value_row(&key) {
            return self.put_value(value_files::revision_of(&key), value);
        }
        let bytes = key.len() + value.len();
        assert!(
            bytes <= ROW_BYTES_MAX && key.len() <= ROW_KEY_BYTES_MAX,
            "a row of {bytes} bytes, {} of them its key, is too long for the engine",
            key.len()
        );
        self.puts.push((key, value));
    }

    /// Adds the value row of a revision.
    pub fn put_value(&mut self, at: Revision, value: Bytes) {
        self.values.push((at, value));
    }

    /// Returns the rows with their keys, value rows last.
    pub fn into_rows(self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let values = self.values.into_iter().map(|(at, row)| (value_files::key_of(at), row));
        self.puts.into_iter().chain(values)
    }

    pub fn len(&self) -> usize {
        self.puts.len() + self.values.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of all rows but value rows. The engine keeps these in memory until it is maintained.
    pub fn bytes_without_values(&self) -> usize {
        self.puts.iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}

impl FromIterator<(Bytes, Bytes)> for WriteBatch {
    fn from_iter<I: IntoIterator<Item = (Bytes, Bytes)>>(rows: I) -> Self {
        let mut batch = Self::default();
        rows.into_iter().for_each(|(key, value)| batch.put(key, value));
        batch
    }
}

/// Sizes in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct EngineStats {
    /// Allocated on disk; 0 for an engine in memory.
    pub physical_bytes: u64,
    /// The part of that which is not in value files.
    pub key_bytes: u64,
    /// Written since the last flush.
    pub dirty_bytes: u64,
}

/// Reason why an engine does not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The files fail their checks. Rebuilding the engine repairs this.
    #[error("{0}")]
    Damaged(String),
    /// Another version of kvd wrote the files. They are rebuilt.
    #[error("the engine was written by another version of kvd")]
    OtherFormat,
    /// A cause outside of the files: no space, no permission, or files in use. Rebuilding the
    /// engine would fail as well.
    // With `r#`, the field is no source for thiserror, and a chain of errors has its text once.
    #[error("{operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, r#source: std::io::Error },
}

impl From<OpenError> for Fatal {
    fn from(error: OpenError) -> Self {
        match error {
            error @ (OpenError::Damaged(_) | OpenError::OtherFormat) => {
                Self::Engine(error.to_string())
            }
            OpenError::Io { operation, path, source } => Self::Io { operation, path, source },
        }
    }
}

pub trait Engine: Send + Sync + 'static {
    /// Returns a handle for reading. Cheap; usable while the engine is written, flushed or
    /// maintained.
    fn reader(&self) -> Box<dyn Reader>;
    /// Inserts all rows at once. Visible on return, durable after the next `flush`.
    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal>;
    /// Removes rows; absent ones are ignored. Ordered after earlier calls, not atomic, repeatable.
    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal>;
    /// Makes all earlier calls durable.
    fn flush(&self) -> Result<(), Fatal>;
    /// Makes all earlier calls durable, and frees memory and some of the unused disk space.
    fn maintain(&self) -> Result<(), Fatal>;
    /// True if another `maintain` would free disk space.
    fn has_unused_space(&self) -> bool {
        false
    }
    /// Limits the bytes that one `maintain` copies in order to free disk space. There is no limit at first.
    fn limit_merges(&self, _bytes_max: u64) {}
    /// Returns the value files that have removed rows.
    fn fragmented_files(&self) -> Vec<FragmentedFile> {
        Vec::new()
    }
    /// Rewrites a value file without its removed rows, and flushes.
    fn rewrite_file(&self, _file: FragmentedFile) -> Result<(), Fatal> {
        self.flush()
    }
    /// Rewrites all but the value rows, so that they take as little space as possible. Readers can continue
    /// meanwhile. After an error the engine is unchanged, unless its other calls fail as well.
    fn rewrite_keys(&self) -> Result<(), Fatal> {
        self.maintain()
    }
    fn stats(&self) -> EngineStats;
    /// Ends the use of the files for good. Afterwards nothing reads or writes them. This includes
    /// the destructor, which might fail on the damage for which the engine was abandoned.
    fn abandon(&self) {}
}

/// Callback for each row of a scan; returns `Break` to end it. It may read other rows.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Permission for a read to wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocking {
    Allowed,
    Forbidden,
}

/// Result of reading value rows by their revisions.
#[derive(Debug, PartialEq, Eq)]
pub enum ValueRead {
    /// In the order of the revisions.
    Found(Vec<Bytes>),
    Missing(Revision),
    WouldBlock,
}

/// Rows and bytes after which a step takes no further row.
#[derive(Clone, Copy, Debug)]
pub struct StepLimit {
    rows: usize,
    bytes: usize,
}

impl StepLimit {
    /// For threads that serve clients.
    pub const SHORT: Self = Self { rows: 256, bytes: 256 << 10 };
    /// For work on all rows. Consecutive revisions are spread over a value file, and the more of
    /// them are read together, the fewer reads they need. The tests have few rows, and need several
    /// steps as well.
    pub const LONG: Self = Self { rows: if cfg!(test) { 256 } else { 32 << 10 }, bytes: 6 << 20 };

    pub fn is_reached(self, rows: usize, bytes: usize) -> bool {
        rows >= self.rows || bytes >= self.bytes
    }
}

/// The first value rows of a range of revisions.
pub struct ValueStep {
    pub rows: Vec<(Revision, Bytes)>,
    /// Start of the next step, or the end of the range.
    pub next: Revision,
}

pub trait Reader: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal>;
    /// Reads the value rows of these revisions.
    fn get_values(&self, revisions: &[Revision], _: Blocking) -> Result<ValueRead, Fatal> {
        let mut rows = Vec::with_capacity(revisions.len());
        for at in revisions {
            let Some(row) = self.get(&value_key(*at))? else { return Ok(ValueRead::Missing(*at)) };
            rows.push(row);
        }
        Ok(ValueRead::Found(rows))
    }
    /// Reads value rows in order of revision, within the limit.
    fn scan_values(&self, range: Range<Revision>, limit: StepLimit) -> Result<ValueStep, Fatal> {
        let (mut rows, mut bytes, mut next) = (Vec::new(), 0, range.end);
        let (start, end) = (value_key(range.start), value_key(range.end));
        self.scan((Bound::Included(&start), Bound::Excluded(&end)), &mut |key, row| {
            let at = value_files::revision_of(key);
            bytes += row.len();
            rows.push((at, Bytes::copy_from_slice(row)));
            if !limit.is_reached(rows.len(), bytes) {
                return ControlFlow::Continue(());
            }
            next = value_files::after(at);
            ControlFlow::Break(())
        })?;
        Ok(ValueStep { rows, next })
    }
    /// Begins to compare the value rows with those that a store has. `None` if the removal of value
    /// rows is as durable as that of others.
    fn check_values(&self) -> Option<ValueCheck> {
        None
    }
    /// Visits rows in ascending key order.
    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal>;
}

/// Some rows of a scan, in order.
#[derive(Default)]
struct ScanStep {
    rows: Vec<(Bytes, Bytes)>,
    /// Start of the next step; `None` at the end of the scan.
    next: Option<Bound<Bytes>>,
}

/// Scans a range in steps that copy rows out, so that the visitor runs while nothing is locked.
fn scan_in_steps(
    range: (Bound<&[u8]>, Bound<&[u8]>),
    visit: Visit<'_>,
    step: impl Fn(Bound<&[u8]>, Bound<&[u8]>) -> Result<ScanStep, Fatal>,
) -> Result<(), Fatal> {
    let mut start = range.0.map(Bytes::copy_from_slice);
    // A step may end on the last row of the range.
    while !is_empty_range((start.as_ref().map(|key| &key[..]), range.1)) {
        let step = step(start.as_ref().map(|key| &key[..]), range.1)?;
        for (key, value) in &step.rows {
            if visit(key, value).is_break() {
                return Ok(());
            }
        }
        let Some(next) = step.next else { break };
        start = next;
    }
    Ok(())
}

/// True if no key lies between the two bounds.
fn is_empty_range(range: (Bound<&[u8]>, Bound<&[u8]>)) -> bool {
    use Bound::{Excluded, Included};
    match range {
        (Included(first), Included(last)) => first > last,
        (Included(first) | Excluded(first), Excluded(end)) => first >= end,
        (Excluded(before), Included(last)) => before >= last,
        _ => false,
    }
}
