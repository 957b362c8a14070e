//! The engine on disk: sled, with the contract of the parent module. Only this file calls sled.
//!
//! sled keeps every leaf that it has written in memory until it is closed, syncs eight times when
//! it opens, hangs after a failed flush, and panics or loops forever on files that it does not
//! expect. Therefore:
//!
//! - sled is open only during checkpoints: the first change opens it, `maintain` closes it.
//!   At all other times rows are read from the files without it ([`ClosedEngineRows`]). A start
//!   needs no sync.
//! - Opening and closing hold no lock that a reader needs. A flush writes leaves only to places
//!   that were free after the previous flush. So the leaves of a flush can be read until the second
//!   flush after it, and closing flushes only once.
//! - The files are checked before sled opens them, and after its first error sled is never called
//!   again.
//! - Value rows are not in sled but in [value files](super::value_files). They are written before
//!   the other rows of a batch, and are durable before sled flushes.

use std::io;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;

use super::closed_engine::{ClosedEngine, before_values, continue_with_values, open_values};
use super::closed_rows::ClosedEngineRows;
use super::poison::{Poison, is_damage};
use super::rewrite::EngineCopy;
use super::value_files::{
    FileRowChanges, FragmentedFile, KEY_BYTES, VALUES_DIR, ValueCheck, ValueFiles, is_value_row,
};
use super::{
    Blocking, Engine, EngineStats, OpenError, ROW_BYTES_MAX, ROW_KEY_BYTES_MAX, Reader, ScanStep,
    StepLimit, ValueRead, ValueStep, Visit, WriteBatch, integrity, scan_in_steps,
};
use crate::disk::allocated_bytes;
use crate::{Fatal, Revision};

/// Rows of a leaf. A whole leaf is rewritten when one of its rows changes, and it has no limit in
/// bytes, so rows must stay small.
const LEAF_ROWS: usize = 64;
/// A leaf of exactly this size is unreadable after sled has written it: its slot is one byte short
/// of the leaf with its length and checksum, and the length overwrites the leaf's last byte.
const UNREADABLE_LEAF_BYTES: usize = 65_529;
/// Maximum size of a leaf: its rows with two lengths of 8 bytes each, the keys between which the
/// leaf lies, and 512 bytes for its numbers and for the frame of incompressible data.
const LEAF_BYTES_MAX: usize = LEAF_ROWS * (ROW_BYTES_MAX + 16) + 2 * ROW_KEY_BYTES_MAX + 512;
const _: () = assert!(LEAF_BYTES_MAX < UNREADABLE_LEAF_BYTES);
/// All rows are in one tree, because batches do not span trees.
const ROWS_TREE: &str = "s";
/// Interval of sled's own flush timer in milliseconds: 139 years. The timer would flush at any
/// time, and end the process if that fails, even for files that were abandoned long ago. It cannot
/// be switched off, because then every dropped handle flushes.
const TIMER_MS: usize = 1 << 42;
/// Higher levels cost more CPU time than the saved bytes are worth.
const ZSTD_LEVEL: i32 = 1;
/// Maximum rows and bytes copied out per step of a scan. Visitors run between steps, without a lock
/// or a handle.
const SCAN_ROWS: usize = 256;
const SCAN_BYTES: usize = 256 * 1024;
/// One of this many rows of a scan is also read through a lasting handle. sled only counts such
/// reads as a use of the leaf, and never evicts a leaf without a counted use.
const SCAN_TOUCH_ROWS: usize = 16;
/// Maximum number of idle handles that are kept for later readers.
const IDLE_HANDLES_MAX: usize = 8;
/// Number of attempts, and the pause between them, for operations that can fail temporarily.
const ATTEMPTS: usize = 100;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(10);
/// Interval of the checks whether the last reader has released a source. A step of a reader takes
/// about as long.
const READERS_PAUSE: Duration = Duration::from_millis(1);
/// File in the engine's directory that marks it as damaged; see [`SledEngine::open`].
const DAMAGE_MARK: &str = "DAMAGED";

type Db = ::sled::Db<LEAF_ROWS>;
/// A handle. Not `Sync`: each is used by one thread at a time.
type Tree = ::sled::Tree<LEAF_ROWS>;

#[derive(Clone, Debug)]
pub struct SledOptions {
    /// Size of the cache of leaves for reading.
    pub cache_bytes: usize,
    /// Counts the rows read, so that a watchdog can tell slow work from work that hangs.
    pub progress: Arc<AtomicU64>,
}

impl Default for SledOptions {
    fn default() -> Self {
        Self { cache_bytes: 1 << 20, progress: Arc::default() }
    }
}

pub struct SledEngine {
    shared: Arc<Shared>,
}

struct Shared {
    /// Changed only by the thread that writes.
    dir: RwLock<PathBuf>,
    options: SledOptions,
    /// Source from which rows are read. Locked only to copy or to replace it.
    source: RwLock<Source>,
    values: Arc<ValueFiles>,
    /// The first error. sled is not called after it.
    poison: Poison,
    /// See [`Engine::limit_merges`].
    merge_bytes_max: AtomicU64,
    dirty_bytes: AtomicU64,
    /// Updated by the thread that writes, because listing a directory may block for as long as the
    /// disk does.
    physical_bytes: AtomicU64,
    key_bytes: AtomicU64,
}

#[derive(Clone)]
enum Source {
    /// The files, while sled is closed.
    Files(Arc<ClosedEngineRows>),
    /// sled, while it is open.
    Sled(Arc<Handles>),
}

/// Handles of one opening of sled. Never empty: dropping the last handle closes sled.
struct Handles {
    idle: Mutex<Vec<Tree>>,
}

impl SledEngine {
    /// Opens or creates the engine in `dir`. sled itself is opened by the first change.
    ///
    /// sled runs the program `sync` twice when it opens. Nothing relies on that, and a process may
    /// prevent it.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if a file fails its checks, or if the engine was marked as damaged
    /// after an error at run time.
    pub fn open(dir: &Path, options: SledOptions) -> Result<Self, OpenError> {
        check_damage_mark(dir)?;
        let rows =
            match ClosedEngineRows::open(dir, LEAF_ROWS as u64, ROWS_TREE, options.cache_bytes)? {
                Some(rows) => rows,
                None => {
                    integrity::create(dir)?;
                    ClosedEngineRows::none(dir)
                }
            };
        let values = open_values(dir, &rows)?;
        values.remove_leftovers(dir, || integrity::sync_all(dir))?;
        let shared = Shared {
            dir: RwLock::new(dir.to_owned()),
            options,
            source: RwLock::new(Source::Files(Arc::new(rows))),
            values: Arc::new(values),
            poison: Poison::default(),
            dirty_bytes: AtomicU64::new(0),
            merge_bytes_max: AtomicU64::new(u64::MAX),
            physical_bytes: AtomicU64::default(),
            key_bytes: AtomicU64::default(),
        };
        shared.measure_files();
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Moves the files to another path on the same file system. Readers keep the files they have
    /// open.
    pub fn move_to(&self, dir: &Path) -> Result<(), Fatal> {
        self.maintain()?;
        let from = self.shared.dir();
        std::fs::rename(&from, dir).map_err(|error| Fatal::io("rename", &from, error))?;
        *self.shared.dir.write().unwrap_or_else(PoisonError::into_inner) = dir.to_owned();
        Ok(())
    }

    pub(super) fn write_copy(&self) -> Result<EngineCopy, Fatal> {
        let shared = &self.shared;
        self.flush()?;
        shared.close_sled()?;
        let read = |start: Bound<&[u8]>| shared.scan_keys(start, Bound::Unbounded);
        let open = |dir: &Path| Ok(Box::new(Self::open(dir, shared.options.clone())?) as Box<_>);
        EngineCopy::write(&shared.dir(), &read, &open)
    }

    /// Returns the rows of an engine that no process uses, after the same checks. Does not change
    /// the files, which opening sled would do. Returns `None` if there never was an engine.
    pub fn open_read_only(dir: &Path) -> Result<Option<ClosedEngine>, OpenError> {
        check_damage_mark(dir)?;
        let cache_bytes = SledOptions::default().cache_bytes;
        let rows = ClosedEngineRows::open(dir, LEAF_ROWS as u64, ROWS_TREE, cache_bytes)?;
        rows.map(|rows| ClosedEngine::open(dir, rows)).transpose()
    }
}

fn check_damage_mark(dir: &Path) -> Result<(), OpenError> {
    match std::fs::read_to_string(dir.join(DAMAGE_MARK)) {
        Ok(reason) => Err(OpenError::Damaged(format!("marked as damaged: {reason}"))),
        Err(_) => Ok(()),
    }
}

impl Engine for SledEngine {
    fn reader(&self) -> Box<dyn Reader> {
        Box::new(SledReader { shared: self.shared.clone() })
    }

    fn apply(&self, batch: WriteBatch) -> Result<(), Fatal> {
        let shared = &self.shared;
        let value_bytes: usize = batch.values.iter().map(|(_, row)| KEY_BYTES + row.len()).sum();
        let bytes = (batch.bytes_without_values() + value_bytes) as u64;
        let WriteBatch { puts, values } = batch;
        shared.open_if_closed()?;
        shared.change_values("write", |files, dir| files.append(dir, &values))?;
        let mut rows = ::sled::Batch::default();
        puts.iter().for_each(|(key, value)| rows.insert(&key[..], &value[..]));
        shared.write("write", |tree| tree.apply_batch(rows))?;
        shared.dirty_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn delete_many(&self, keys: &[Bytes]) -> Result<(), Fatal> {
        let is_value = |key: &&Bytes| is_value_row(key);
        self.shared.change_values("remove", |files, _| {
            files.remove(keys.iter().filter(is_value));
            Ok(())
        })?;
        if keys.iter().all(|key| is_value_row(key)) && !keys.is_empty() {
            return Ok(());
        }
        // One by one: sled never merges leaves that a batch has emptied.
        self.shared.write("remove", |tree| {
            for key in keys.iter().filter(|key| !is_value(key)) {
                tree.remove(key)?;
            }
            Ok(())
        })?;
        let bytes = keys.iter().map(|key| key.len() as u64).sum();
        self.shared.dirty_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&self) -> Result<(), Fatal> {
        self.shared.flush()
    }

    fn maintain(&self) -> Result<(), Fatal> {
        if self.has_unused_space() {
            self.shared.open_if_closed()?;
            let bytes_max = self.shared.merge_bytes_max.load(Ordering::Relaxed);
            self.shared.change_values("merge", |files, dir| files.merge_some(dir, bytes_max))?;
        }
        self.flush()?;
        self.shared.close_sled()
    }

    fn has_unused_space(&self) -> bool {
        self.shared.values.can_merge(self.shared.merge_bytes_max.load(Ordering::Relaxed))
    }

    fn limit_merges(&self, bytes_max: u64) {
        self.shared.merge_bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    fn fragmented_files(&self) -> Vec<FragmentedFile> {
        self.shared.values.fragmented()
    }

    fn rewrite_file(&self, file: FragmentedFile) -> Result<(), Fatal> {
        self.shared.open_if_closed()?;
        let had_room = self.shared.change_values("merge", |files, dir| files.rewrite(dir, file))?;
        self.flush()?;
        let no_room = || Fatal::io("write", self.shared.dir(), io::ErrorKind::StorageFull.into());
        had_room.then_some(()).ok_or_else(no_room)
    }

    fn rewrite_keys(&self) -> Result<(), Fatal> {
        let (shared, copy) = (&self.shared, self.write_copy()?);
        copy.swap()?;
        copy.finish_swap().map_err(|error| shared.fail("rename", error))?;
        let rows = shared.read_files().map_err(|error| shared.open_failed("open", error))?;
        shared.replace_source(Source::Files(Arc::new(rows)));
        shared.record_flush();
        copy.remove()
    }

    fn stats(&self) -> EngineStats {
        EngineStats {
            physical_bytes: self.shared.physical_bytes.load(Ordering::Relaxed),
            key_bytes: self.shared.key_bytes.load(Ordering::Relaxed),
            dirty_bytes: self.shared.dirty_bytes.load(Ordering::Relaxed),
        }
    }

    fn abandon(&self) {
        self.shared.poison.set(Fatal::Engine("the engine was abandoned".into()));
    }
}

struct SledReader {
    shared: Arc<Shared>,
}

impl Reader for SledReader {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let shared = &self.shared;
        if is_value_row(key) {
            return shared.read_values(|files| files.get(key));
        }
        match shared.source()? {
            Source::Files(rows) => rows.get(key).map_err(|fatal| shared.read_failed(fatal)),
            Source::Sled(handles) => {
                let value = shared.with_tree(&handles, "read", |tree| tree.get(key))?;
                Ok(value.map(|value| Bytes::copy_from_slice(&value)))
            }
        }
    }

    fn get_values(&self, revisions: &[Revision], blocking: Blocking) -> Result<ValueRead, Fatal> {
        self.shared.read_values(|files| files.get_many(revisions, blocking))
    }

    fn scan_values(&self, range: Range<Revision>, limit: StepLimit) -> Result<ValueStep, Fatal> {
        self.shared.read_values(|files| files.scan(range, limit))
    }

    fn check_values(&self) -> Option<ValueCheck> {
        Some(ValueCheck::new(self.shared.values.clone()))
    }

    fn scan(&self, range: (Bound<&[u8]>, Bound<&[u8]>), visit: Visit<'_>) -> Result<(), Fatal> {
        let shared = &self.shared;
        scan_in_steps(range, visit, |start, end| {
            let Some(end) = before_values(start, end) else {
                let step = shared.read_values(|files| files.scan_step(start, end))?;
                shared.options.progress.fetch_add(step.rows.len() as u64, Ordering::Relaxed);
                return Ok(step);
            };
            let step = shared.scan_keys(start, end)?;
            shared.options.progress.fetch_add(step.rows.len() as u64, Ordering::Relaxed);
            Ok(continue_with_values(step))
        })
    }
}

fn scan_step(tree: &Tree, start: Bound<&[u8]>, end: Bound<&[u8]>) -> io::Result<ScanStep> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    // With an upper bound, sled's iterator reads all leaves after that bound before it ends.
    for row in tree.range::<&[u8], _>((start, Bound::Unbounded)) {
        let (key, value) = row?;
        let past_end = match end {
            Bound::Included(last) => key[..] > *last,
            Bound::Excluded(end) => key[..] >= *end,
            Bound::Unbounded => false,
        };
        if past_end {
            break;
        }
        bytes += key.len() + value.len();
        if rows.len() % SCAN_TOUCH_ROWS == 0 {
            tree.contains_key(&key)?;
        }
        let key = Bytes::copy_from_slice(&key);
        rows.push((key.clone(), Bytes::copy_from_slice(&value)));
        if rows.len() >= SCAN_ROWS || bytes >= SCAN_BYTES {
            return Ok(ScanStep { rows, next: Some(Bound::Excluded(key)) });
        }
    }
    Ok(ScanStep { rows, next: None })
}

impl Shared {
    fn dir(&self) -> PathBuf {
        self.dir.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns some of the rows of a range that are in sled.
    fn scan_keys(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Result<ScanStep, Fatal> {
        match self.source()? {
            Source::Files(rows) => rows.scan_step(start, end).map_err(|it| self.read_failed(it)),
            Source::Sled(handles) => {
                self.with_tree(&handles, "scan", |tree| scan_step(tree, start, end))
            }
        }
    }

    fn read_values<T>(&self, read: impl FnOnce(&ValueFiles) -> io::Result<T>) -> Result<T, Fatal> {
        self.poison.check()?;
        let failed = |source| self.read_failed(Fatal::io("read", self.dir(), source));
        read(&self.values).map_err(failed)
    }

    fn change_values<T>(
        &self,
        operation: &'static str,
        change: impl FnOnce(&ValueFiles, &Path) -> io::Result<T>,
    ) -> Result<T, Fatal> {
        self.poison.check()?;
        change(&self.values, &self.dir()).map_err(|error| self.fail(operation, error))
    }

    /// Makes all rows durable: first the value files, then sled's rows, which name them.
    fn flush(&self) -> Result<(), Fatal> {
        let changes = self.change_values("flush", |files, dir| files.seal(dir))?;
        if !changes.is_empty() {
            self.write("write", |tree| {
                let FileRowChanges { puts, deletes } = changes;
                let mut batch = ::sled::Batch::default();
                puts.iter().for_each(|(key, row)| batch.insert(&key[..], &row[..]));
                deletes.iter().for_each(|key| batch.remove(&key[..]));
                tree.apply_batch(batch)
            })?;
        }
        let Source::Sled(handles) = self.source()? else { return Ok(()) };
        self.with_tree(&handles, "flush", |tree| tree.flush())?;
        self.change_values("remove", |files, dir| files.flushed(dir))?;
        self.dirty_bytes.store(0, Ordering::Relaxed);
        self.record_flush();
        Ok(())
    }

    /// Returns the current source. The caller must release it after each step.
    fn source(&self) -> Result<Source, Fatal> {
        self.poison.check()?;
        Ok(self.source.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// True if sled is open. The thread that writes must not hold a source while it replaces it.
    fn is_open(&self) -> Result<bool, Fatal> {
        let is_open = matches!(self.source()?, Source::Sled(_));
        Ok(is_open)
    }

    /// Switches readers to another source, and waits until none uses the previous one. Returns the
    /// handles if sled was the previous source.
    fn replace_source(&self, source: Source) -> Option<Handles> {
        let mut current = self.source.write().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *current, source);
        drop(current);
        match before {
            Source::Files(rows) => {
                wait_for_readers(rows);
                None
            }
            Source::Sled(handles) => Some(wait_for_readers(handles)),
        }
    }

    /// Changes rows, and opens sled first if it is closed.
    fn write<T>(
        &self,
        operation: &'static str,
        work: impl FnOnce(&Tree) -> io::Result<T>,
    ) -> Result<T, Fatal> {
        self.open_if_closed()?;
        let Source::Sled(handles) = self.source()? else {
            unreachable!("only the thread that writes closes sled")
        };
        self.with_tree(&handles, operation, work)
    }

    /// Opens sled while readers use the files, which sled does not change until it flushes. To be
    /// called before value files are changed: opening makes sled's rows about them durable.
    fn open_if_closed(&self) -> Result<(), Fatal> {
        if self.is_open()? {
            return Ok(());
        }
        let opened = Handles::open_durably(&self.dir(), &self.options);
        let handles = opened.map_err(|error| self.open_failed("open", error))?;
        self.replace_source(Source::Sled(Arc::new(handles)));
        self.record_flush();
        Ok(())
    }

    /// Closes sled, after everything in it was flushed, and so frees its memory. Readers use the
    /// files meanwhile.
    fn close_sled(&self) -> Result<(), Fatal> {
        if !self.is_open()? {
            return Ok(());
        }
        let rows = self.read_files().map_err(|error| self.open_failed("close", error))?;
        let closed = self.replace_source(Source::Files(Arc::new(rows)));
        if let Err(failed) = self.source() {
            // A reader has met an error, after which closing sled could block forever.
            std::mem::forget(closed);
            return Err(failed);
        }
        // The last handle: joins sled's threads and releases the lock on the directory.
        drop(closed);
        self.record_flush();
        Ok(())
    }

    /// Reads the places of the rows as of the last flush. sled may be replacing its older logs by a
    /// snapshot at that moment, so a failed attempt is repeated.
    fn read_files(&self) -> Result<ClosedEngineRows, OpenError> {
        let (dir, cache_bytes) = (&self.dir(), self.options.cache_bytes);
        let mut attempts = 0;
        loop {
            attempts += 1;
            match ClosedEngineRows::open(dir, LEAF_ROWS as u64, ROWS_TREE, cache_bytes) {
                Ok(rows) => return Ok(rows.unwrap_or_else(|| ClosedEngineRows::none(dir))),
                Err(OpenError::Damaged(_)) if attempts < ATTEMPTS => {
                    std::thread::sleep(ATTEMPT_PAUSE);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn measure_files(&self) {
        let (all, values) =
            (allocated_bytes(&self.dir()), allocated_bytes(&self.dir().join(VALUES_DIR)));
        self.physical_bytes.store(all, Ordering::Relaxed);
        self.key_bytes.store(all.saturating_sub(values), Ordering::Relaxed);
    }

    /// Records that everything in the files is durable.
    fn record_flush(&self) {
        self.measure_files();
        let dir = self.dir();
        if let Err(error) = integrity::end_of_logs(&dir).and_then(|flushed| flushed.save(&dir)) {
            // The old record stays valid: it has a smaller length.
            tracing::warn!(%error, "cannot save the flush position of the engine");
        }
    }

    /// Runs `work` with a handle. After an error sled is not called again.
    fn with_tree<T>(
        &self,
        handles: &Handles,
        operation: &'static str,
        work: impl FnOnce(&Tree) -> io::Result<T>,
    ) -> Result<T, Fatal> {
        let tree = handles.take();
        match work(&tree) {
            Ok(result) => {
                handles.put_back(tree);
                Ok(result)
            }
            Err(error) => {
                let damage = is_damage(&error).then(|| error.to_string());
                let fatal = self.fail(operation, error);
                if let Some(reason) = damage {
                    self.mark_damaged(&reason);
                }
                // Dropping the handle could block forever.
                std::mem::forget(tree);
                Err(fatal)
            }
        }
    }

    /// Handles the error of a read without sled like [`Self::with_tree`]. The error has a path already.
    fn read_failed(&self, error: Fatal) -> Fatal {
        let fatal = self.poison.set(error);
        if let Fatal::Engine(reason) = &fatal {
            self.mark_damaged(reason);
        }
        fatal
    }

    fn fail(&self, operation: &'static str, error: io::Error) -> Fatal {
        self.poison.set(Fatal::io(operation, self.dir(), error))
    }

    fn open_failed(&self, operation: &str, error: OpenError) -> Fatal {
        self.poison.set(match error {
            OpenError::Io { .. } => error.into(),
            _ => Fatal::Engine(format!("{operation} {}: {error}", self.dir().display())),
        })
    }

    /// Makes the next start rebuild the engine, which would otherwise fail at the same row again.
    fn mark_damaged(&self, reason: &str) {
        let dir = self.dir();
        if let Err(error) = std::fs::write(dir.join(DAMAGE_MARK), reason) {
            tracing::warn!(%error, dir = %dir.display(), "cannot mark the engine as damaged");
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Closing sled makes its rows durable, so the value rows have to be durable as well.
        if self.is_open().is_ok_and(|is_open| is_open) {
            let _ = self.flush();
        }
        if self.poison.check().is_err() {
            let source = self.source.get_mut().unwrap_or_else(PoisonError::into_inner);
            std::mem::forget(source.clone());
        }
    }
}

/// Waits until every reader has finished its step.
fn wait_for_readers<T>(mut source: Arc<T>) -> T {
    loop {
        match Arc::try_unwrap(source) {
            Ok(unused) => return unused,
            Err(used) => source = used,
        }
        std::thread::sleep(READERS_PAUSE);
    }
}

impl Handles {
    /// Checks and opens the files. On return, everything in them and all new files are durable.
    fn open_durably(dir: &Path, options: &SledOptions) -> Result<Self, OpenError> {
        // They may have been damaged since the last opening, and sled would silently drop rows then.
        integrity::EngineFiles::find(dir, LEAF_ROWS as u64)?;
        let is_new = integrity::is_new(dir)?;
        match is_new {
            true => integrity::prepare_new(dir)?,
            false => integrity::prepare(dir)?,
        }
        let db = Self::open(dir, options)?;
        let opened =
            db.open_tree(ROWS_TREE).map_err(|error| open_error(dir, error)).and_then(|tree| {
                if is_new {
                    integrity::complete_first_opening(dir)?;
                }
                Ok(Self { idle: Mutex::new(vec![tree]) })
            });
        if opened.is_err() {
            // Closing sled would flush, and abort the process if that fails, too.
            std::mem::forget(db);
        }
        opened
    }

    fn open(dir: &Path, options: &SledOptions) -> Result<Db, OpenError> {
        let config = ::sled::Config::new()
            .path(dir)
            .cache_capacity_bytes(options.cache_bytes)
            .zstd_compression_level(ZSTD_LEVEL)
            .flush_every_ms(Some(TIMER_MS));
        cap_threads();
        let mut attempts = 0;
        // A child process that another thread has just started holds the old lock until its exec.
        loop {
            attempts += 1;
            match config.open() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && attempts < ATTEMPTS => {
                    std::thread::sleep(ATTEMPT_PAUSE);
                }
                opened => return opened.map_err(|error| open_error(dir, error)),
            }
        }
    }

    fn take(&self) -> Tree {
        let mut idle = self.idle.lock().expect("no code panics while it holds this lock");
        match idle.len() {
            1 => idle[0].clone(),
            _ => idle.pop().expect("a pool of handles is never empty"),
        }
    }

    fn put_back(&self, tree: Tree) {
        let mut idle = self.idle.lock().expect("no code panics while it holds this lock");
        if idle.len() < IDLE_HANDLES_MAX {
            idle.push(tree);
        }
    }
}

/// Limits sled's thread pool to one thread, which is enough for work in the background. The pool is
/// shared by the whole process, and has one thread per core by default.
fn cap_threads() {
    // An error means that the pool exists already, which is fine.
    let _ = rayon::ThreadPoolBuilder::new()
        .num_threads(1)
        .thread_name(|_| "kvd-sled".into())
        .build_global();
}

fn open_error(dir: &Path, source: io::Error) -> OpenError {
    if is_damage(&source) {
        return OpenError::Damaged(format!("{}: {source}", dir.display()));
    }
    OpenError::Io { operation: "open", path: dir.to_owned(), source }
}
