//! Value files: the long rows of the engine, outside of sled.
//!
//! sled compresses and rewrites up to 64 rows together. With values among them, a read would
//! decompress 60 KB for one value, and a change would rewrite the values of other keys. So rows of
//! the kind [`VALUE_ROWS`] are in files of their own. The rows of a batch are in the order of the
//! clients' keys, so a range of keys needs one read for each batch, and not one for each key.
//!
//! ```text
//! db/values/<number>       rows | footer | bytes of the footer u32 | crc32 of the footer
//! a row                    its body | crc32 of its revision and body
//! the footer               first revision | number of rows | for each: revision, start, bytes
//! sled's row 0xFF number   bytes of the file u64 | crc32 of the footer u32 | format u8
//! ```
//! # Invariants
//! - A file is written between two flushes of the engine, and never changes afterwards. It is
//!   durable before sled gets a row about it. A file without such a row is left from a crash.
//! - The files are in order of revision. Where two overlap after a crash, the later one has all rows
//!   from its first revision on, so the end of the earlier one is ignored.
//! - A removed row stays in its file until the file is merged with others. Which rows are removed
//!   is only in memory: opening a store removes those without a key row again ([`ValueCheck`]).

mod file;
mod merge;
mod revision_list;
mod row_io;

#[cfg(test)]
mod tests;

use std::io;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::{Buf, BufMut, Bytes};

use self::file::{Seal, ValueFile};
use self::row_io::{CRC_BYTES, RowPlace, read_row, read_rows, read_with_revisions, write_rows};
use super::file_errors::{damaged, io_error};
use super::{Blocking, OpenError, ScanStep, StepLimit, ValueRead, ValueStep};
use crate::Revision;
use crate::disk::{Disk, DiskFile};

pub use self::merge::FragmentedFile;

/// First byte of the keys of rows that are in value files. Two numbers of 8 bytes follow: main and
/// sub-revision.
pub(crate) const VALUE_ROWS: u8 = 0xF0;
pub(super) const KEY_BYTES: usize = 17;
/// First byte of the keys of sled's rows about value files.
pub(super) const FILE_ROWS: u8 = 0xFF;
pub(super) const VALUES_DIR: &str = "values";
/// A file of this size gets no more rows.
const FILE_BYTES_MAX: u32 = 64 << 20;
/// Format of the files. An engine with another one is rebuilt.
const FORMAT: u8 = 2;

/// All value files of an engine. One thread changes them.
pub(super) struct ValueFiles {
    disk: Arc<dyn Disk>,
    /// In order of revision.
    files: RwLock<Vec<ValueFile>>,
    unflushed: Mutex<Unflushed>,
}

/// Changes that no flush has made durable.
#[derive(Default)]
struct Unflushed {
    sealed: Vec<(u32, Seal)>,
    /// Files to remove after the flush.
    obsolete: Vec<u32>,
    next_number: u32,
    /// True once the directory is known to exist.
    has_dir: bool,
}

/// Changes of sled's rows about value files.
#[derive(Debug, Default)]
pub(super) struct FileRowChanges {
    pub(super) puts: Vec<(Bytes, Bytes)>,
    pub(super) deletes: Vec<Bytes>,
}

impl FileRowChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.deletes.is_empty()
    }
}

pub(super) fn is_value_row(key: &[u8]) -> bool {
    key.first() == Some(&VALUE_ROWS)
}

/// Returns the revision in the key of a value row.
///
/// # Panics
/// If the key is not one of a value row.
pub(super) fn revision_of(key: &[u8]) -> Revision {
    assert!(is_value_row(key) && key.len() == KEY_BYTES, "{key:02x?} is no key of a value row");
    lowest_revision(key)
}

/// Returns the lowest revision whose key is not below `key`, which may be only a prefix.
fn lowest_revision(key: &[u8]) -> Revision {
    let mut numbers = [0; KEY_BYTES - 1];
    let part = key.get(1..).unwrap_or_default();
    let length = part.len().min(numbers.len());
    numbers[..length].copy_from_slice(&part[..length]);
    let mut numbers = &numbers[..];
    Revision::new(numbers.get_i64(), numbers.get_i64())
}

/// Returns the key of a value row.
pub(crate) fn value_key(at: Revision) -> [u8; KEY_BYTES] {
    let mut key = [VALUE_ROWS; KEY_BYTES];
    key[1..9].copy_from_slice(&at.main.to_be_bytes());
    key[9..].copy_from_slice(&at.sub.to_be_bytes());
    key
}

pub(super) fn key_of(at: Revision) -> Bytes {
    Bytes::copy_from_slice(&value_key(at))
}

pub(super) fn after(at: Revision) -> Revision {
    Revision::new(at.main, at.sub.saturating_add(1))
}

fn file_row(number: u32) -> Bytes {
    [&[FILE_ROWS][..], &number.to_be_bytes()].concat().into()
}

fn path_of(dir: &Path, number: u32) -> PathBuf {
    dir.join(VALUES_DIR).join(format!("{number:08x}"))
}

impl ValueFiles {
    /// Opens the files of the engine in `dir` that sled's rows name.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        file_rows: &[(Bytes, Bytes)],
    ) -> Result<Self, OpenError> {
        let malformed = || damaged(dir, "has a malformed row about a value file");
        let mut files = Vec::new();
        for (key, row) in file_rows {
            let number = key.get(1..).and_then(|number| number.try_into().ok());
            let number = u32::from_be_bytes(number.ok_or_else(malformed)?);
            let mut row = &row[..];
            let (Ok(file_bytes), Ok(footer_crc)) = (row.try_get_u64_le(), row.try_get_u32_le())
            else {
                return Err(malformed());
            };
            if row != [FORMAT] {
                return Err(OpenError::OtherFormat);
            }
            let path = path_of(dir, number);
            let file = match disk.open_to_read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(damaged(&path, "is missing"));
                }
                file => file.map_err(io_error("open", &path))?,
            };
            files.push(ValueFile::open(number, &path, file, Seal { file_bytes, footer_crc })?);
        }
        // Of two that begin with the same revision, the later one is valid.
        files.sort_by_key(|file| (file.first(), file.number));
        for index in 1..files.len() {
            let next = files[index].first();
            files[index - 1].truncate(next);
        }
        let next_number = files.iter().map(|file| file.number + 1).max().unwrap_or(0);
        let unflushed = Mutex::new(Unflushed { next_number, ..Unflushed::default() });
        Ok(Self { disk, files: RwLock::new(files), unflushed })
    }

    fn files(&self) -> RwLockReadGuard<'_, Vec<ValueFile>> {
        self.files.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn files_mut(&self) -> RwLockWriteGuard<'_, Vec<ValueFile>> {
        self.files.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn unflushed(&self) -> MutexGuard<'_, Unflushed> {
        self.unflushed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds rows, whose revisions must ascend. They replace all that is there from the first one on:
    /// a checkpoint writes the rows of an interrupted one again.
    pub(super) fn append(&self, dir: &Path, rows: &[(Revision, Bytes)]) -> io::Result<()> {
        let Some((first, _)) = rows.first() else { return Ok(()) };
        self.truncate(*first);
        let mut rest = rows;
        while let Some((first, _)) = rest.first() {
            let (file, start, count) = self.prepare_write(dir, *first, rest)?;
            let (written, remaining) = rest.split_at(count);
            let starts = write_rows(&*file, start, written)?;
            self.files_mut()
                .last_mut()
                .expect("the file was just written")
                .extend(written, &starts);
            rest = remaining;
        }
        Ok(())
    }

    /// Forgets all rows from a revision on.
    fn truncate(&self, from: Revision) {
        let mut files = self.files_mut();
        while let Some(removed) = files.pop_if(|last| last.first() >= from) {
            self.unflushed().obsolete.push(removed.number);
        }
        if let Some(last) = files.last_mut() {
            last.truncate(from);
        }
    }

    /// Returns the file for the next rows, the position to write at, and how many of `rows` it
    /// takes.
    fn prepare_write(
        &self,
        dir: &Path,
        first: Revision,
        rows: &[(Revision, Bytes)],
    ) -> io::Result<(Arc<dyn DiskFile>, u32, usize)> {
        let has_room = |file: &ValueFile| {
            file.seal.is_none() && file.row_bytes() < FILE_BYTES_MAX && file.can_pack(first)
        };
        if !self.files().last().is_some_and(has_room) {
            let (number, file) = self.create(dir)?;
            self.files_mut().push(ValueFile::new(number, file, first));
        }
        let files = self.files();
        let last = files.last().expect("there is one");
        let mut end = last.row_bytes();
        let fitting = rows.iter().take_while(|(at, row)| {
            let fits = end < FILE_BYTES_MAX && last.can_pack(*at);
            end = end.saturating_add((row.len() + CRC_BYTES) as u32);
            fits
        });
        let count = fitting.count();
        Ok((last.file.clone(), last.row_bytes(), count))
    }

    fn create(&self, dir: &Path) -> io::Result<(u32, Arc<dyn DiskFile>)> {
        let mut unflushed = self.unflushed();
        if !unflushed.has_dir {
            // Fails if the data directory was removed, which the next call would recreate.
            self.disk.list(dir)?;
            self.disk.create_dir(&dir.join(VALUES_DIR))?;
            self.disk.sync_dir(dir)?;
            unflushed.has_dir = true;
        }
        let number = unflushed.next_number;
        unflushed.next_number += 1;
        Ok((number, self.disk.create(&path_of(dir, number))?))
    }

    /// Removes the files that a crash has left. To be called before the first change.
    ///
    /// If there are any, `sync_file_rows` is called first. The rows of sled that end the use of a
    /// file may be in the page cache only, and a power cut would restore the older ones.
    pub(super) fn remove_leftovers(
        &self,
        dir: &Path,
        sync_file_rows: impl FnOnce() -> Result<(), OpenError>,
    ) -> Result<(), OpenError> {
        let values = dir.join(VALUES_DIR);
        let in_use: Vec<PathBuf> = self.files().iter().map(|it| path_of(dir, it.number)).collect();
        let names = match self.disk.list(&values) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names.map_err(io_error("list", &values))?,
        };
        let names = names.into_iter().filter(|name| u32::from_str_radix(name, 16).is_ok());
        let leftovers: Vec<PathBuf> =
            names.map(|name| values.join(name)).filter(|path| !in_use.contains(path)).collect();
        if !leftovers.is_empty() {
            sync_file_rows()?;
        }
        leftovers
            .iter()
            .try_for_each(|path| self.disk.remove(path).map_err(io_error("remove", path)))
    }

    /// Removes rows; absent ones are ignored.
    pub(super) fn remove<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        let mut files = self.files_mut();
        for at in keys.map(|key| revision_of(key)) {
            if let Some((file, row)) = find(&files, at) {
                files[file].remove(row);
            }
        }
    }

    /// Makes the new files durable. The returned changes of sled's rows must be flushed next, and
    /// then [`Self::flushed`] be called.
    pub(super) fn seal(&self, dir: &Path) -> io::Result<FileRowChanges> {
        self.drop_empty();
        let mut sealed = Vec::new();
        for (index, file) in self.files().iter().enumerate().filter(|(_, it)| it.seal.is_none()) {
            sealed.push((index, file.number, file.seal()?));
        }
        if !sealed.is_empty() {
            self.disk.sync_dir(&dir.join(VALUES_DIR))?;
        }
        let (mut files, mut unflushed) = (self.files_mut(), self.unflushed());
        for (index, number, seal) in sealed {
            files[index].set_sealed(seal);
            unflushed.sealed.push((number, seal));
        }
        let is_obsolete = |number: &u32| unflushed.obsolete.contains(number);
        let puts = unflushed.sealed.iter().filter(|(number, _)| !is_obsolete(number));
        let put = |(number, seal): &(u32, Seal)| {
            let mut row = Vec::new();
            row.put_u64_le(seal.file_bytes);
            row.put_u32_le(seal.footer_crc);
            row.put_u8(FORMAT);
            (file_row(*number), row.into())
        };
        let deletes = unflushed.obsolete.iter().map(|number| file_row(*number)).collect();
        Ok(FileRowChanges { puts: puts.map(put).collect(), deletes })
    }

    /// Drops the files of which all rows are removed. Returns true if there are any.
    fn drop_empty(&self) -> bool {
        let (mut files, mut unflushed) = (self.files_mut(), self.unflushed());
        let before = files.len();
        files.retain(|file| {
            let is_used = file.live_bytes > 0;
            if !is_used {
                unflushed.obsolete.push(file.number);
            }
            is_used
        });
        files.len() < before
    }

    /// Removes the files that are not needed since the last flush. Readers can still use them.
    pub(super) fn flushed(&self, dir: &Path) -> io::Result<()> {
        let mut unflushed = self.unflushed();
        unflushed.sealed.clear();
        for number in std::mem::take(&mut unflushed.obsolete) {
            self.disk.remove(&path_of(dir, number))?;
        }
        Ok(())
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(place) = place_of(&self.files(), revision_of(key)) else { return Ok(None) };
        read_row(&place, Blocking::Allowed)
    }

    /// See [`Reader::get_values`](super::Reader::get_values).
    pub(super) fn get_many(
        &self,
        revisions: &[Revision],
        blocking: Blocking,
    ) -> io::Result<ValueRead> {
        let (files, mut found) = (self.files(), Vec::with_capacity(revisions.len()));
        // Two passes: a place clones an `Arc`, and that atomic operation waits for all earlier loads.
        for at in revisions {
            let Some(row) = find(&files, *at) else { return Ok(ValueRead::Missing(*at)) };
            found.push(row);
        }
        let places: Vec<RowPlace> =
            found.into_iter().map(|(file, row)| files[file].place(row)).collect();
        drop(files);
        Ok(read_rows(&places, blocking)?.map_or(ValueRead::WouldBlock, ValueRead::Found))
    }

    /// Returns some rows of a range, in order.
    pub(super) fn scan_step(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> io::Result<ScanStep> {
        let beyond = Revision::new(i64::MAX, i64::MAX);
        let lowest = |key: &[u8], is_after: bool| match key.first().map_or(0, |kind| *kind) {
            ..VALUE_ROWS => Revision::default(),
            VALUE_ROWS if is_after && key.len() >= KEY_BYTES => after(lowest_revision(key)),
            VALUE_ROWS => lowest_revision(key),
            _ => beyond,
        };
        let from = match start {
            Bound::Included(key) => lowest(key, false),
            Bound::Excluded(key) => lowest(key, true),
            Bound::Unbounded => Revision::default(),
        };
        let end = match end {
            Bound::Included(key) => lowest(key, true),
            Bound::Excluded(key) => lowest(key, false),
            Bound::Unbounded => beyond,
        };
        let ValueStep { rows, next } = self.scan(from..end, StepLimit::SHORT)?;
        let rows = rows.into_iter().map(|(at, row)| (key_of(at), row)).collect();
        Ok(ScanStep { rows, next: (next < end).then(|| Bound::Included(key_of(next))) })
    }

    /// See [`Reader::scan_values`](super::Reader::scan_values).
    pub(super) fn scan(&self, range: Range<Revision>, limit: StepLimit) -> io::Result<ValueStep> {
        let Range { start: mut from, end } = range;
        while from < end {
            let files = self.files();
            let index = files.partition_point(|file| file.first() <= from).saturating_sub(1);
            let Some(file) = files.get(index) else { break };
            let (places, next) = file.places(file.position(from), end, limit);
            let next = match files.get(index + 1) {
                _ if next < file.len() => file.revision(next),
                Some(next_file) => next_file.first(),
                None => end,
            };
            drop(files);
            from = next;
            if !places.is_empty() {
                return Ok(ValueStep { rows: read_with_revisions(&places)?, next: from.min(end) });
            }
        }
        Ok(ValueStep { rows: Vec::new(), next: end })
    }

    /// Bytes that the positions of all rows take in memory.
    #[cfg(test)]
    fn memory_bytes(&self) -> usize {
        self.files().iter().map(ValueFile::memory_bytes).sum()
    }
}

/// Returns the file and the position in it of a row that is not removed.
fn find(files: &[ValueFile], at: Revision) -> Option<(usize, usize)> {
    let index = files.partition_point(|file| file.first() <= at).checked_sub(1)?;
    Some((index, files[index].find(at)?))
}

fn place_of(files: &[ValueFile], at: Revision) -> Option<RowPlace> {
    find(files, at).map(|(file, row)| files[file].place(row))
}

/// Compares the value rows of an engine with the rows that a store has, when the store is opened.
/// Value rows that the store does not have were removed before the last stop. They are removed
/// again.
pub struct ValueCheck {
    values: Arc<ValueFiles>,
    /// The first row that was not compared.
    file: usize,
    row: usize,
}

impl ValueCheck {
    pub(super) fn new(values: Arc<ValueFiles>) -> Self {
        Self { values, file: 0, row: 0 }
    }

    /// To be called for each row of the store, in order of revision. Returns false if the engine
    /// has no such value row.
    pub fn has(&mut self, at: Revision) -> bool {
        let mut files = self.values.files_mut();
        while let Some(file) = files.get_mut(self.file) {
            while self.row < file.len() {
                let found = file.revision(self.row);
                if found >= at {
                    self.row += usize::from(found == at);
                    return found == at;
                }
                file.remove(self.row);
                self.row += 1;
            }
            (self.file, self.row) = (self.file + 1, 0);
        }
        false
    }

    /// To be called after the last row.
    pub fn finish(mut self) {
        self.has(Revision::new(i64::MAX, i64::MAX));
    }
}
