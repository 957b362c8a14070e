//! Writes a snapshot file, and keeps the directory of these files: names, order, and removal of old
//! files.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::buckets::{self, meta};
use super::read::{Checksum, Snapshot};
use super::{Source, State};
use crate::disk::UNSYNCED_BYTES_MAX;
use crate::disk::{drop_cached_pages, remove_in_steps};
use crate::mutants::{Bug, injected};
use crate::{Fatal, LogId, Revision};
use bolt::{BoltImage, SHA_BYTES};

/// Maximum rows and bytes between two reports of progress.
const PROGRESS_ROWS: u64 = 1024;
const PROGRESS_BYTES: u64 = 1 << 20;

/// Result of [`save`].
#[derive(Clone, Debug)]
pub struct Saved {
    pub path: PathBuf,
    pub bytes: u64,
    pub changes: u64,
    pub sha: [u8; 32],
}

/// Saves `source` as the file `path`, which appears complete and verified or not at all.
///
/// Calls `progress` from time to time with the bytes written so far. If it breaks, the file is
/// discarded and the result is `None`.
///
/// # Errors
/// If the disk fails or returns other bytes than were written. No unfinished file is left behind.
pub fn save(
    source: &dyn Source,
    path: &Path,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Option<Saved>, Fatal> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(UNFINISHED_SUFFIX);
    let unfinished = PathBuf::from(unfinished);
    let saved = write(source, &unfinished, progress).and_then(|saved| {
        let Some(mut saved) = saved else { return Ok(None) };
        std::fs::rename(&unfinished, path).map_err(|e| Fatal::io("rename", path, e))?;
        saved.path = path.to_owned();
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.unwrap_or(Path::new("."));
        let sync = File::open(dir).and_then(|dir| dir.sync_all());
        sync.map_err(|source| Fatal::io("sync", dir, source))?;
        Ok(Some(saved))
    });
    if !matches!(saved, Ok(Some(_))) {
        // Frees the disk space. An error here matters less than the first one.
        let _ = remove_in_steps(&unfinished);
    }
    saved
}

fn write(
    source: &dyn Source,
    path: &Path,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Option<Saved>, Fatal> {
    let io = |source| Fatal::io("write", path, source);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600);
    let mut file = bolt::ImageFile::new(options.open(path).map_err(io)?, UNSYNCED_BYTES_MAX);
    let Some((image, changes)) = write_pages(source, &mut file, path, progress)? else {
        return Ok(None);
    };
    let mut file = file.finish(&image).map_err(io)?;
    file.sync_data().map_err(io)?;

    drop_cached_pages(&file).map_err(io)?;
    let written = BoltImage::open(path)?;
    let (sha, crc) = written.digest()?;
    if crc != image.crc || written.image_bytes() != image.bytes {
        return Err(written
            .damaged(0, "the file differs from the data that was written".into())
            .into());
    }
    io::Seek::seek(&mut file, io::SeekFrom::End(0)).map_err(io)?;
    file.write_all(&sha).map_err(io)?;
    file.sync_all().map_err(io)?;
    let bytes = image.bytes + SHA_BYTES;
    Ok(Some(Saved { path: path.to_owned(), bytes, changes, sha }))
}

/// Writes all pages but the first two. Returns the image and its number of changes, or `None` if
/// `progress` breaks. `path` is for errors.
pub(super) fn write_pages(
    source: &dyn Source,
    pages: &mut dyn Write,
    path: &Path,
    progress: &mut dyn FnMut(u64) -> ControlFlow<()>,
) -> Result<Option<(bolt::Image, u64)>, Fatal> {
    let io = |source| Fatal::io("write", path, source);
    let mut writer = bolt::Writer::new(pages);
    let state = source.state();
    let mut names: BTreeSet<&str> = buckets::EXPECTED.into();
    names.extend(state.tables.keys().map(String::as_str));
    let mut changes = 0;
    let mut reporter = ProgressReporter { progress, rows: 0, bytes: 0 };
    for name in names {
        let mut rows =
            Rows { bucket: writer.bucket(name.as_bytes()), path, reporter: &mut reporter };
        let control = match name {
            buckets::KEY => write_changes(source, &mut rows, &mut changes)?,
            buckets::META => {
                let table = meta_rows(&state);
                rows.put_all(table.iter().map(|(key, value)| (*key, &value[..])))?
            }
            buckets::LEASE => {
                let kept =
                    if injected(Bug::SnapshotWithoutLeases) { &[] } else { &state.leases[..] };
                rows.put_all(kept.iter().map(|lease| lease.to_bucket()))?
            }
            _ => rows.put_all(state.tables.get(name).into_iter().flatten())?,
        };
        if control.is_break() {
            return Ok(None);
        }
        rows.bucket.finish().map_err(io)?;
    }
    Ok(Some((writer.finish().map_err(io)?, changes)))
}

/// Rows since the last report of progress, and bytes written until then.
struct ProgressReporter<'a> {
    progress: &'a mut dyn FnMut(u64) -> ControlFlow<()>,
    rows: u64,
    bytes: u64,
}

/// A bucket being written, with reports of progress.
struct Rows<'a, 'b, 'o> {
    bucket: bolt::Bucket<'a, 'o>,
    path: &'a Path,
    reporter: &'a mut ProgressReporter<'b>,
}

impl Rows<'_, '_, '_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<ControlFlow<()>, Fatal> {
        self.bucket.put(key, value).map_err(|source| Fatal::io("write", self.path, source))?;
        let (reporter, bytes) = (&mut *self.reporter, self.bucket.bytes_written());
        reporter.rows += 1;
        if reporter.rows < PROGRESS_ROWS && bytes - reporter.bytes < PROGRESS_BYTES {
            return Ok(ControlFlow::Continue(()));
        }
        (reporter.rows, reporter.bytes) = (0, bytes);
        Ok((reporter.progress)(bytes))
    }

    fn put_all<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        rows: impl IntoIterator<Item = (K, V)>,
    ) -> Result<ControlFlow<()>, Fatal> {
        for (key, value) in rows {
            if self.put(key.as_ref(), value.as_ref())?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Writes the bucket `key` and counts its changes.
fn write_changes(
    source: &dyn Source,
    rows: &mut Rows<'_, '_, '_>,
    changes: &mut u64,
) -> Result<ControlFlow<()>, Fatal> {
    let mut control = Ok(ControlFlow::Continue(()));
    source.changes(&mut |change| {
        let (key, len) = buckets::encode_revision(change.revision, change.tombstone);
        *changes += 1;
        control = rows.put(&key[..len], change.value);
        match control {
            Ok(control) => control,
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    control
}

/// Returns the rows of the bucket `meta`, in the order of their keys.
fn meta_rows(state: &State) -> Vec<(&'static [u8], Vec<u8>)> {
    let mark = |main| buckets::encode_revision(Revision::new(main, 0), false).0[..17].to_vec();
    let mut rows = Vec::new();
    if let Some((_, membership)) = &state.membership {
        rows.push((meta::CONF_STATE, buckets::conf_state(membership)));
    }
    let applied = state.applied.index + u64::from(injected(Bug::SnapshotSkipsEntry));
    rows.push((meta::APPLIED_INDEX, applied.to_be_bytes().to_vec()));
    if let Some(main) = state.compaction_finished {
        rows.push((meta::COMPACTION_FINISHED, mark(main)));
    }
    if !state.compaction_hashes.is_empty() {
        let hashes = buckets::encode_hashes(&state.compaction_hashes);
        rows.push((meta::COMPACTION_HASHES, hashes));
    }
    if let Some((id, membership)) = &state.membership {
        rows.push((meta::MEMBERSHIP, buckets::encode_membership(*id, membership)));
    }
    if let Some(main) = state.compaction_scheduled {
        rows.push((meta::COMPACTION_SCHEDULED, mark(main)));
    }
    rows.push((meta::STORAGE_VERSION, buckets::STORAGE_VERSION.into()));
    rows.push((meta::APPLIED_TERM, state.applied.term.to_be_bytes().to_vec()));
    rows
}

/// Minimum number of files to keep. Two, so that one is left if the newest turns out to be unreadable.
const KEPT_FILES: usize = 2;
const SUFFIX: &str = ".db";
const UNFINISHED_SUFFIX: &str = ".tmp";

/// Returns the name of the file with the state at `applied`.
pub fn file_name(applied: LogId) -> String {
    format!("{:016x}-{:016x}{SUFFIX}", applied.index, applied.term)
}

/// Returns the name of an unfinished file. The next start removes such files.
pub fn unfinished_name(stem: &str) -> String {
    format!("{stem}{UNFINISHED_SUFFIX}")
}

fn parse_name(name: &str) -> Option<LogId> {
    let (index, term) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let parse =
        |digits: &str| (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok()).flatten();
    Some(LogId { index: parse(index)?, term: parse(term)? })
}

/// Returns the finished files of a directory, newest first. Other files are ignored.
pub fn list(dir: &Path) -> Result<Vec<(LogId, PathBuf)>, Fatal> {
    let io = |source| Fatal::io("list", dir, source);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io)? {
        let entry = entry.map_err(io)?;
        if let Some(applied) = entry.file_name().to_str().and_then(parse_name) {
            files.push((applied, entry.path()));
        }
    }
    files.sort_by_key(|(applied, _)| std::cmp::Reverse(applied.index));
    Ok(files)
}

/// Removes all files but the newest `kept`, which are at least two, and `in_use`, which is about to
/// be read. Returns the entry up to which the log may be purged.
///
/// That is the entry of the second newest file, so that the state survives the loss of one file.
/// Nothing is purged before there are two. To be called only after the newest file was verified, as
/// [`save`] does.
pub fn prune(dir: &Path, kept: usize, in_use: &Path) -> Result<Option<LogId>, Fatal> {
    let files = list(dir)?;
    for (_, path) in files.iter().skip(kept.max(KEPT_FILES)).filter(|(_, path)| path != in_use) {
        remove_in_steps(path).map_err(|source| Fatal::io("remove", path, source))?;
    }
    Ok(files.get(KEPT_FILES - 1).map(|(applied, _)| *applied))
}

/// Opens a file of [`list`], and checks that it has the state that its name gives.
pub fn open_listed(path: &Path, applied: LogId, checksum: Checksum) -> Result<Snapshot, Fatal> {
    let snapshot = Snapshot::open(path, checksum)?;
    match snapshot.state().applied == applied {
        true => Ok(snapshot),
        false => Err(snapshot.damaged("its name does not match its content")),
    }
}

/// Renames a damaged file, because it would otherwise count as one of the two to keep.
pub fn set_aside(path: &Path, error: &Fatal) -> Result<(), Fatal> {
    let aside = path.with_added_extension("damaged");
    // Without the remedy, which is for a file that a user has given.
    let what = match error {
        Fatal::Damaged { what, .. } => what.clone(),
        other => other.to_string(),
    };
    tracing::warn!(what, aside = %aside.display(), "a snapshot file is damaged");
    std::fs::rename(path, &aside).map_err(|source| Fatal::io("rename", path, source))
}

/// Removes the files of [`set_aside`]. To be called after a new file was written.
pub fn remove_damaged(dir: &Path) -> Result<(), Fatal> {
    remove_with_suffix(dir, ".db.damaged")
}

/// Removes unfinished files that a crash has left.
pub fn remove_unfinished(dir: &Path) -> Result<(), Fatal> {
    remove_with_suffix(dir, UNFINISHED_SUFFIX)
}

fn remove_with_suffix(dir: &Path, suffix: &str) -> Result<(), Fatal> {
    for entry in std::fs::read_dir(dir).map_err(|source| Fatal::io("list", dir, source))? {
        let path = entry.map_err(|source| Fatal::io("list", dir, source))?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        if name.is_some_and(|name| name.ends_with(suffix)) {
            remove_in_steps(&path).map_err(|source| Fatal::io("remove", &path, source))?;
        }
    }
    Ok(())
}
