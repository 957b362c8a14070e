//! Reads the database of a running etcd, without its help and without a lock.
//!
//! bbolt overwrites no page of its newest committed transaction. So what was read is valid if that
//! transaction is still the newest afterwards. The file is read in steps that are short enough to fit
//! between two commits, and a step that overlaps a commit is repeated.
//!
//! The result is good for a rehearsal, but it is no backup: a compaction that runs meanwhile may remove
//! versions before they are read.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bolt::{BoltImage, ImageFile, Item};

use super::save::write_pages;
use super::{Change, Checksum, Snapshot, Source, State, buckets};
use crate::disk::UNSYNCED_BYTES_MAX;
use crate::{Fatal, Revision};

/// Bytes that one step reads.
const STEP_BYTES: usize = 128 << 10;
/// Attempts of one step. A repeated step is quick, because it reads from the page cache.
const ATTEMPTS: usize = 200;

/// The contents that a database had when it was opened.
pub struct LiveDatabase {
    path: PathBuf,
    state: State,
    revision: i64,
    storage_version: String,
}

/// A [`Change`] that owns its value.
struct Row {
    revision: Revision,
    tombstone: bool,
    value: Vec<u8>,
}

impl LiveDatabase {
    pub fn open(path: &Path) -> Result<Self, Fatal> {
        between_commits(path, |_| {
            let snapshot = Snapshot::open(path, Checksum::Skip)?;
            Ok(Self {
                path: path.to_owned(),
                state: snapshot.state().clone(),
                revision: snapshot.revision()?,
                storage_version: snapshot.storage_version().to_owned(),
            })
        })
    }

    /// Returns the version of etcd's storage format; empty before 3.6.
    pub fn storage_version(&self) -> &str {
        &self.storage_version
    }

    /// Returns the size of a copy. Reads the whole database.
    pub fn copy_bytes(&self) -> Result<u64, Fatal> {
        Ok(self.write(&mut io::sink())?.bytes)
    }

    /// Copies the contents into an empty file, and opens that.
    pub fn copy_to(&self, file: File) -> Result<Snapshot, Fatal> {
        let mut file = ImageFile::new(file, UNSYNCED_BYTES_MAX);
        let image = self.write(&mut file)?;
        let file = file.finish(&image).map_err(|error| Fatal::io("copy", &self.path, error))?;
        Snapshot::from_file(file, &self.path, Checksum::Skip)
    }

    fn write(&self, pages: &mut dyn io::Write) -> Result<bolt::Image, Fatal> {
        let written = write_pages(self, pages, &self.path, &mut |_| ControlFlow::Continue(()))?;
        Ok(written.expect("the progress does not end the work").0)
    }
}

impl Source for LiveDatabase {
    fn state(&self) -> State {
        self.state.clone()
    }

    fn changes(&self, visit: &mut dyn FnMut(Change<'_>) -> ControlFlow<()>) -> Result<(), Fatal> {
        let mut next = Revision::default();
        loop {
            let rows = between_commits(&self.path, |image| read_step(image, next))?;
            if rows.is_empty() {
                return Ok(());
            }
            for Row { revision, tombstone, value } in rows {
                let change = Change { revision, tombstone, value: &value };
                if revision.main > self.revision || visit(change).is_break() {
                    return Ok(());
                }
                next = Revision::new(revision.main, revision.sub.saturating_add(1));
            }
        }
    }
}

/// Repeats `read` until no commit overlaps it. Until then, even its errors mean nothing.
fn between_commits<T>(
    path: &Path,
    read: impl Fn(&BoltImage) -> Result<T, Fatal>,
) -> Result<T, Fatal> {
    // The file may grow between the reads of its length and of its metas.
    let open = || BoltImage::open(path).or_else(|_| BoltImage::open(path));
    for _ in 0..ATTEMPTS {
        let image = open()?;
        let result = read(&image);
        if open()?.transaction() == image.transaction() {
            return result;
        }
    }
    let reason = "etcd changes it faster than it can be read; try again under a lighter load";
    Err(Fatal::io("read", path, io::Error::other(reason)))
}

/// Returns the next rows of the bucket `key`, beginning at `from`.
fn read_step(image: &BoltImage, from: Revision) -> Result<Vec<Row>, Fatal> {
    let mut buckets = image.root()?;
    let root = loop {
        match buckets.next()? {
            Some(Item::Bucket { name, root }) if name == buckets::KEY.as_bytes() => break root,
            Some(_) => {}
            None => return Ok(Vec::new()),
        }
    };

    let (first_key, length) = buckets::encode_revision(from, false);
    let mut cursor = image.rows_from(root, &first_key[..length])?;
    let mut rows = Vec::new();
    let mut bytes = 0;
    while bytes < STEP_BYTES
        && let Some(Item::Row { key, value }) = cursor.next()?
    {
        let (revision, tombstone) = buckets::decode_revision(key)
            .filter(|(revision, _)| *revision >= from)
            .ok_or_else(|| image.damaged(0, format!("{key:02x?} is not the next revision")))?;
        bytes += key.len() + value.len();
        rows.push(Row { revision, tombstone, value: value.to_vec() });
    }
    Ok(rows)
}
