//! Merges value files, so that removed rows take no disk space and the number of files stays small.

use std::io;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::ops::Range;
use std::path::Path;

use super::file::{Seal, ValueFile};
use super::row_io::{read_with_revisions, write_rows};
use super::{FILE_BYTES_MAX, VALUES_DIR, ValueFiles, path_of};
use crate::Revision;
use crate::engine::StepLimit;

/// A file with fewer bytes of rows than this is short.
const SHORT_BYTES: u64 = 4 << 20;
/// Number of short files next to each other that are merged. With fewer, the same rows would be
/// copied often.
pub(super) const SHORT_FILES: usize = 8;
/// Number of files above which large ones are merged, too, because each file stays open.
pub(super) const FILES_MAX: usize = 256;
/// Maximum bytes of rows that a merge of small files copies, except those of a single file.
const MERGE_BYTES_MAX: u64 = 32 << 20;

/// A value file with removed rows.
#[derive(Clone, Copy, Debug)]
pub struct FragmentedFile {
    number: u32,
    /// Bytes of the rows that are not removed.
    pub live_bytes: u64,
}

impl ValueFiles {
    /// True if [`Self::merge_some`] would free something.
    pub(in crate::engine) fn can_merge(&self, bytes_max: u64) -> bool {
        let files = self.files();
        files.iter().any(|file| file.live_bytes == 0) || files_to_merge(&files, bytes_max).is_some()
    }

    /// Copies the remaining rows of some files, `bytes_max` at most, to a new one. The old ones are
    /// removed after the next flush. Gives up, without an error, if the disk becomes full.
    pub(in crate::engine) fn merge_some(&self, dir: &Path, bytes_max: u64) -> io::Result<()> {
        self.drop_empty();
        let Some(range) = files_to_merge(&self.files(), bytes_max) else { return Ok(()) };
        self.merge(dir, range).map(drop)
    }

    /// Returns the files that have removed rows, those with the fewest bytes to copy first.
    pub(in crate::engine) fn fragmented(&self) -> Vec<FragmentedFile> {
        let files = self.files();
        let fragmented = files.iter().filter(|file| file.live_bytes < file.row_bytes().into());
        let mut fragmented: Vec<_> = fragmented
            .map(|file| FragmentedFile { number: file.number, live_bytes: file.live_bytes })
            .collect();
        fragmented.sort_by_key(|file| file.live_bytes);
        fragmented
    }

    /// Copies the remaining rows of a file to a new one, unless it was merged meanwhile. Returns false if
    /// the disk became full.
    pub(in crate::engine) fn rewrite(&self, dir: &Path, file: FragmentedFile) -> io::Result<bool> {
        self.drop_empty();
        let position = self.files().iter().position(|it| it.number == file.number);
        position.map_or(Ok(true), |position| self.merge(dir, position..position + 1))
    }

    /// Returns false if the disk became full. The files are unchanged then.
    fn merge(&self, dir: &Path, range: Range<usize>) -> io::Result<bool> {
        let is_full = |error: &io::Error| matches!(error.kind(), StorageFull | QuotaExceeded);
        let (number, file) = match self.create(dir) {
            Err(error) if is_full(&error) => return Ok(false),
            created => created?,
        };
        let mut merged = ValueFile::new(number, file, self.files()[range.start].first());
        let seal = match self.write_merged(dir, range.clone(), &mut merged) {
            Err(error) if is_full(&error) => {
                return self.disk.remove(&path_of(dir, number)).map(|()| false);
            }
            written => written?,
        };
        merged.set_sealed(seal);
        let replaced: Vec<ValueFile> = self.files_mut().splice(range, [merged]).collect();
        let mut unflushed = self.unflushed();
        unflushed.sealed.push((number, seal));
        unflushed.obsolete.extend(replaced.iter().map(|file| file.number));
        Ok(true)
    }

    /// Makes the new file complete and durable, so that the next flush needs no space for it.
    fn write_merged(
        &self,
        dir: &Path,
        files: Range<usize>,
        merged: &mut ValueFile,
    ) -> io::Result<Seal> {
        self.copy_rows(files, merged)?;
        let seal = merged.seal()?;
        self.disk.sync_dir(&dir.join(VALUES_DIR)).map(|()| seal)
    }

    /// Copies rows in slices. The rows of a slice are sorted together, also if they are from several
    /// files.
    fn copy_rows(&self, files: Range<usize>, merged: &mut ValueFile) -> io::Result<()> {
        let (mut slice, mut bytes) = (Vec::new(), 0);
        let (mut file, mut row) = (files.start, 0);
        while file < files.end {
            let end = Revision::new(i64::MAX, i64::MAX);
            let (places, next) = self.files()[file].places(row, end, StepLimit::SHORT);
            bytes += places.iter().map(|place| (place.end - place.start) as usize).sum::<usize>();
            slice.extend(places);
            (file, row) =
                if next < self.files()[file].len() { (file, next) } else { (file + 1, 0) };
            if StepLimit::LONG.is_reached(slice.len(), bytes) || file == files.end {
                let rows = read_with_revisions(&std::mem::take(&mut slice))?;
                merged.extend(&rows, &write_rows(&*merged.file, merged.row_bytes(), &rows)?);
                bytes = 0;
            }
        }
        Ok(())
    }
}

/// Returns the range of the files to merge next: one that has lost half of its rows, with its
/// short neighbours, or many short ones, or any neighbours if there are too many files.
fn files_to_merge(files: &[ValueFile], bytes_max: u64) -> Option<Range<usize>> {
    let has_too_many_files = files.len() > FILES_MAX;
    small_neighbours(files, bytes_max)
        .or_else(|| has_too_many_files.then(|| cheapest_neighbours(files, bytes_max)).flatten())
}

fn small_neighbours(files: &[ValueFile], bytes_max: u64) -> Option<Range<usize>> {
    let removed = |file: &ValueFile| u64::from(file.row_bytes()).saturating_sub(file.live_bytes);
    // `bytes_max` follows the free disk space. If that is less than the removed rows take, a tenth
    // of a file is worth a copy.
    let parts = if files.iter().map(removed).sum::<u64>() > bytes_max { 10 } else { 2 };
    let is_sparse = |file: &ValueFile| removed(file) * parts > u64::from(file.row_bytes());
    let is_small = |file: &ValueFile| file.live_bytes < SHORT_BYTES || is_sparse(file);
    let mut start = 0;
    while start < files.len() {
        let (mut end, mut bytes) = (start, 0);
        while let Some(file) = files.get(end).filter(|file| file.seal.is_some() && is_small(file))
            && bytes + file.live_bytes <= bytes_max
            && (end == start
                || bytes + file.live_bytes <= MERGE_BYTES_MAX && file.can_merge_with(&files[start]))
        {
            bytes += file.live_bytes;
            end += 1;
        }
        let group = &files[start..end];
        if group.iter().any(is_sparse) || group.len() >= SHORT_FILES {
            return Some(start..end);
        }
        start = end.max(start + 1);
    }
    None
}

/// Returns the neighbours that fit into one file and of which the fewest bytes are copied for each
/// file less.
fn cheapest_neighbours(files: &[ValueFile], bytes_max: u64) -> Option<Range<usize>> {
    let mut cheapest: Option<(u64, Range<usize>)> = None;
    for (start, first) in files.iter().enumerate() {
        let mut bytes = 0;
        for (last, file) in files.iter().enumerate().skip(start) {
            bytes += file.live_bytes;
            let fits = bytes <= bytes_max.min(FILE_BYTES_MAX.into()) && file.can_merge_with(first);
            if file.seal.is_none() || !fits {
                break;
            }
            let Some(cost) = bytes.checked_div((last - start) as u64) else { continue };
            if cheapest.as_ref().is_none_or(|(least, _)| cost < *least) {
                cheapest = Some((cost, start..last + 1));
            }
        }
    }
    cheapest.map(|(_, range)| range)
}

impl ValueFile {
    /// True if one file can have the rows of both.
    fn can_merge_with(&self, first: &Self) -> bool {
        let last = self.len().checked_sub(1).map_or(self.first(), |last| self.revision(last));
        first.can_pack(last)
    }
}
