//! Writes, finds, repairs and installs the snapshot files of this member.

use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use store::boot::{self, Installation, StatePaths};
use store::disk::remove_in_steps;
use store::error::is_damage;
use store::mvcc::Store;
use store::snapshot::{self, Checksum, Snapshot};
use store::{Fatal, LogId};
use tokio::sync::OwnedMutexGuard;

use crate::storage::space::Space;
use crate::telemetry::metrics::METRICS;

/// Delay after a snapshot file could not be written for lack of space, or was refused by a member, before
/// the next attempt, and how often it doubles at most while the file is damaged only during the transfer.
pub const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
pub const SNAPSHOT_RETRY_DOUBLINGS: u32 = 6;

/// A snapshot file, with the log ID and the membership of its state.
#[derive(Clone, Debug)]
pub struct SnapshotInfo {
    pub path: PathBuf,
    pub applied: LogId,
    pub membership: Option<(LogId, proto::internal::Membership)>,
}

/// The snapshot folder of a data directory.
pub struct Snapshots {
    paths: StatePaths,
    options: boot::Options,
    space: Space,
    /// Number of files that are kept while the disk has room. Two are always kept.
    kept_files: usize,
    state: Mutex<State>,
    /// Serializes writing, to limit the load on the engine and the disk.
    write_lock: Mutex<()>,
    /// Serializes the search for a file of the current state, so that concurrent requests share one
    /// file.
    open_lock: Mutex<()>,
    installing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct State {
    /// Newest first.
    files: Vec<SnapshotInfo>,
    /// Entry up to which the log is not needed.
    purgeable: Option<LogId>,
    /// Written in advance, and not passed to openraft yet.
    prepared: Option<SnapshotInfo>,
    /// Damaged or missing, and not replaced yet for lack of disk space.
    damaged: Option<PathBuf>,
}

/// A snapshot file, opened for reading from its beginning.
pub struct SnapshotReader {
    pub file: BufReader<File>,
    pub bytes: u64,
    /// The file loses this name when newer ones are written.
    pub path: PathBuf,
}

impl SnapshotReader {
    pub fn open(path: &Path) -> std::io::Result<Self> {
        let file = File::open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { file: BufReader::with_capacity(1 << 18, file), bytes, path: path.to_owned() })
    }
}

/// Result of checking a file that may be damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// No damage was found.
    Sound,
    /// Another file has taken its place.
    Replaced,
    /// It is damaged, and there is no disk space for another.
    NoRoom,
}

impl Snapshots {
    /// Lists the existing files, and sets damaged ones aside. Their contents were verified when they
    /// were written, and are verified again when they are used. Only a file without a substitute is
    /// verified here: the only one that the log continues after `purged`.
    pub fn open(
        paths: StatePaths,
        options: boot::Options,
        space: Space,
        purged: Option<LogId>,
        check: impl Fn(&proto::internal::Membership) -> Result<(), String>,
    ) -> Result<Self, Fatal> {
        let (mut state, listed) = (State::default(), snapshot::list(&paths.snap)?);
        let is_continued = |applied: LogId| purged.is_some_and(|it| applied.index >= it.index);
        let continued = listed.iter().filter(|(applied, _)| is_continued(*applied)).count();
        for (applied, path) in listed {
            let is_only = continued == 1 && is_continued(applied);
            let checksum = if is_only { Checksum::Verify } else { Checksum::Skip };
            let opened = snapshot::open_listed(&path, applied, checksum);
            match opened.and_then(|it| checked_info(&it, path.clone(), &check)) {
                Ok(info) => state.files.push(info),
                Err(error) if !matches!(error, Fatal::Io { .. }) || error.is_media_error() => {
                    snapshot::set_aside(&path, &error)?;
                }
                Err(error) => tracing::warn!(%error, "a snapshot file cannot be read"),
            }
        }
        // As after a new file: the state survives the loss of one of the newest two.
        state.purgeable = state.files.get(1).map(|second| second.applied);
        let (write_lock, open_lock, installing) = Default::default();
        Ok(Self {
            paths,
            options,
            space,
            kept_files: 0,
            state: Mutex::new(state),
            write_lock,
            open_lock,
            installing,
        })
    }

    /// Keeps this many files while the disk has room for them.
    pub fn keeping(self, files: usize) -> Self {
        Self { kept_files: files, ..self }
    }

    /// Writes a file if the log does not continue the newest one up to the index `committed`, which
    /// openraft takes after its replay. To be called at the start: a follower could not catch up
    /// from an older file.
    pub fn replace_lost_file(
        &self,
        store: &Arc<Store>,
        purged: LogId,
        committed: u64,
    ) -> Result<(), Fatal> {
        let applied = store.applied();
        let usable = purged.index..=committed.max(applied.index);
        let indexes: Vec<u64> = self.lock().files.iter().map(|it| it.applied.index).collect();
        if indexes.iter().any(|index| usable.contains(index)) {
            return Ok(());
        }
        if indexes.iter().all(|index| *index < purged.index) {
            tracing::warn!(
                index = purged.index,
                "the snapshot file that the log continues is damaged or missing; writing a new one"
            );
        }
        if self.write_if_room(store)?.is_some() {
            return Ok(());
        }
        tracing::warn!(
            "not enough disk space for a snapshot file: free twice the size of the data"
        );
        // openraft must have a file. `repair` writes it when a follower needs it.
        let path = self.paths.snap.join(snapshot::file_name(applied));
        let mut state = self.lock();
        state.files.retain(|file| file.applied.index > applied.index);
        state.damaged = Some(path.clone());
        state.files.push(SnapshotInfo { path, applied, membership: store.membership() });
        Ok(())
    }

    /// True if a file is damaged or missing, and there was no disk space to replace it.
    pub fn needs_replacement(&self) -> bool {
        self.lock().damaged.is_some()
    }

    /// Space on the disk that has the files.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// Returns the newest file that has no entries after `applied`.
    ///
    /// After a crash there may be a file that is newer than the engine. It is not used: replaying
    /// the log leads to the same state, and needs neither an intact file nor a new engine.
    pub fn newest(&self, applied: LogId) -> Option<SnapshotInfo> {
        let state = self.lock();
        state.files.iter().find(|file| file.applied.index <= applied.index).cloned()
    }

    /// Entry up to which the snapshot files replace the log.
    pub fn purgeable(&self) -> Option<LogId> {
        self.lock().purgeable
    }

    /// Returns the file that [`Self::prepare`] wrote last, or writes one. Without disk space for that, it
    /// returns the newest one, because openraft would stop after an error.
    pub fn build(&self, store: &Arc<Store>) -> Result<SnapshotInfo, Fatal> {
        let prepared = self.lock().prepared.take();
        if let Some(prepared) = prepared {
            return Ok(prepared);
        }
        if let Some(file) = self.write_if_room(store)?.or_else(|| self.newest(store.applied())) {
            return Ok(file);
        }
        let written = self.write_while(store, &|| true)?;
        Ok(written.expect("this write is never canceled"))
    }

    /// Writes a file before openraft requests one, because openraft would stop if that failed.
    /// Returns false if there is not enough disk space.
    pub fn prepare(&self, store: &Arc<Store>) -> Result<bool, Fatal> {
        let written = self.write_if_room(store)?;
        let had_room = written.is_some();
        self.lock().prepared = written;
        Ok(had_room)
    }

    /// Writes a file, or returns `None` if there is not enough disk space before or during the write.
    fn write_if_room(&self, store: &Arc<Store>) -> Result<Option<SnapshotInfo>, Fatal> {
        let sizes = store.sizes();
        // Twice the size of the data must be free, so that the file does not fill the disk.
        let has_room = || self.space.has_room(2 * (sizes.live_bytes + sizes.history_bytes));
        if !has_room() {
            self.remove_extra_files(store.applied())?;
            if !has_room() {
                return Ok(None);
            }
        }
        match self.write_while(store, &|| self.space.has_room(0)) {
            Err(Fatal::Io { source, .. }) if is_out_of_space(&source) => Ok(None),
            written => written,
        }
    }

    /// Removes all files but the newest two, and the newest one that has no entries after `applied`.
    pub fn remove_extra_files(&self, applied: LogId) -> Result<(), Fatal> {
        // The writer of a file removes old ones itself.
        let Ok(_write_guard) = self.write_lock.try_lock() else { return Ok(()) };
        if self.kept_files > 2 {
            let in_use = self.newest(applied).map(|newest| newest.path).unwrap_or_default();
            snapshot::prune(&self.paths.snap, 2, &in_use)?;
            // Older files are never used: `applied` only grows.
            self.lock().files.retain(|it| it.path == in_use || it.applied.index > applied.index);
        }
        Ok(())
    }

    /// Writes and verifies a file of the store's current state, unless `may_continue` becomes
    /// false. Then removes the oldest files.
    fn write_while(
        &self,
        store: &Arc<Store>,
        may_continue: &dyn Fn() -> bool,
    ) -> Result<Option<SnapshotInfo>, Fatal> {
        let _write_guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        store.take_compaction_hashes()?;
        let source = store.snapshot_source();
        let (applied, membership) = (source.meta.applied, source.meta.membership.clone());
        let path = self.paths.snap.join(snapshot::file_name(applied));
        let saved = snapshot::save(&source, &path, &mut |_| match may_continue() {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })?;
        let Some(saved) = saved else { return Ok(None) };
        METRICS.disk.snapshots.record(began.elapsed());
        tracing::info!(index = applied.index, bytes = saved.bytes, "snapshot file written");
        let written = SnapshotInfo { path, applied, membership };
        let purgeable = snapshot::prune(&self.paths.snap, self.kept_files, &written.path)?;
        snapshot::remove_damaged(&self.paths.snap)?;
        let mut state = self.lock();
        // openraft gets the newest file: it must not write one itself, as there may be no space for it.
        let prepared = state.prepared.take().map(|_| written.clone());
        // A file of another member may have been installed after `store` was loaded. Without that
        // file this member would send one that ends before the log begins.
        let mut files = std::mem::take(&mut state.files);
        files.retain(|file| file.applied.index > applied.index);
        files.push(written.clone());
        *state = State { files, purgeable, prepared, damaged: None };
        Ok(Some(written))
    }

    /// Path for a file that is received from another member.
    pub fn incoming_path(&self, from: u64, number: u64) -> PathBuf {
        self.paths.snap.join(snapshot::unfinished_name(&format!("from-{from:x}-{number}")))
    }

    /// Verifies a received file, its membership by `check`, and gives the file its final name.
    pub fn accept(
        &self,
        path: &Path,
        check: impl Fn(&proto::internal::Membership) -> Result<(), String>,
    ) -> Result<SnapshotInfo, Fatal> {
        let accepted = Snapshot::open(path, Checksum::Verify).and_then(|received| {
            let named = self.paths.snap.join(snapshot::file_name(received.state().applied));
            let info = checked_info(&received, named.clone(), check)?;
            std::fs::rename(path, &named).map_err(|error| Fatal::io("rename", path, error))?;
            let synced = File::open(&self.paths.snap).and_then(|dir| dir.sync_all());
            synced.map_err(|error| Fatal::io("sync", &self.paths.snap, error))?;
            Ok(info)
        });
        if accepted.is_err() {
            // If this fails, the next start removes the file.
            let _ = remove_in_steps(path);
        }
        accepted
    }

    /// Excludes other installations. To be held from the preparation of an installation to its end.
    pub fn installing(&self) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        self.installing.clone().lock_owned()
    }

    /// Builds and opens the state of an accepted file, beside the one in use. If that fails, the file
    /// is removed, because the leader sends it again.
    pub fn prepare_installation(&self, path: &Path) -> Result<Installation, Fatal> {
        let _write_guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let prepared = Snapshot::open(path, Checksum::Skip)
            .and_then(|received| Installation::prepare(&self.paths, &received, &self.options));
        if prepared.is_err() && !self.lock().files.iter().any(|own| own.path == path) {
            // If this fails, the file is removed with the older ones.
            let _ = remove_in_steps(path);
        }
        prepared
    }

    /// Called when the state of that file is in use. openraft must not get an older file.
    pub fn installed(&self, path: PathBuf, store: &Store) {
        let (applied, membership) = (store.applied(), store.membership());
        let installed = SnapshotInfo { path, applied, membership };
        let mut state = self.lock();
        // A request to openraft for the prepared file may be under way.
        let prepared = state.prepared.take().map(|_| installed.clone());
        *state = State { files: vec![installed], prepared, ..State::default() };
        tracing::info!(index = applied.index, "snapshot installed");
    }

    /// Moves the engine of the installed state to its final place, and removes files that are not needed.
    pub fn finish_installation(
        &self,
        installation: Installation,
        old_store: &Store,
    ) -> Result<(), Fatal> {
        let _write_guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        installation.finish(old_store)?;
        let in_use = self.lock().files.first().map(|it| it.path.clone()).unwrap_or_default();
        let purgeable = snapshot::prune(&self.paths.snap, self.kept_files, &in_use)?;
        self.lock().purgeable = purgeable;
        Ok(())
    }

    /// Opens a file with all entries that were applied before the call: the newest one if it is intact and
    /// has them, or else a new one. Returns `None` if there is not enough disk space for it.
    pub fn open_current(&self, store: &Arc<Store>) -> Result<Option<SnapshotReader>, Fatal> {
        let wanted = store.applied();
        let _open_guard = self.open_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut current = self.newest(store.applied()).filter(|newest| {
            newest.applied.index >= wanted.index
                && Snapshot::open(&newest.path, Checksum::Verify).is_ok()
        });
        loop {
            if let Some(SnapshotInfo { path, .. }) = current {
                match SnapshotReader::open(&path) {
                    // Another thread has removed it as one of the older files.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    opened => return opened.map(Some).map_err(|it| Fatal::io("open", path, it)),
                }
            }
            current = self.write_if_room(store)?;
            if current.is_none() {
                return Ok(None);
            }
        }
    }

    /// Creates a file without a name, if the disk has twice this much space. For one caller at a time.
    pub fn temporary_file(&self, bytes: u64) -> std::io::Result<File> {
        if !self.space.has_room(2 * bytes) {
            return Err(ErrorKind::StorageFull.into());
        }
        let path = self.paths.snap.join(snapshot::unfinished_name("for-client"));
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        std::fs::remove_file(path).map(|()| file)
    }

    /// True if this file is damaged and could not be replaced.
    pub fn is_damaged(&self, path: &Path) -> bool {
        self.lock().damaged.as_deref() == Some(path)
    }

    /// Checks a file that may have been damaged when it was sent, and replaces it if it is.
    /// openraft always has a file, and never sends the damaged one again.
    pub fn repair(&self, path: &Path, store: &Arc<Store>) -> Result<RepairOutcome, Fatal> {
        // Clients must not open the file meanwhile.
        let _open_guard = self.open_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.lock().files.iter().any(|file| file.path == path) {
            return Ok(RepairOutcome::Replaced);
        }
        let what = match self.is_damaged(path) {
            true => path.display().to_string(),
            false => match Snapshot::open(path, Checksum::Verify) {
                Ok(_) => return Ok(RepairOutcome::Sound),
                Err(error) if is_resource_exhaustion(&error) => return Ok(RepairOutcome::Sound),
                Err(error) => error.to_string(),
            },
        };
        // Renamed first, or it would count as one of the two files to keep.
        let damaged_path = path.with_added_extension("damaged");
        let is_renamed = match std::fs::rename(path, &damaged_path) {
            Ok(()) => true,
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(Fatal::io("rename", path, error)),
        };
        let written = self.write_if_room(store);
        // Another thread may have written a file meanwhile, and removed this one.
        if !matches!(written, Ok(Some(_)))
            && is_renamed
            && let Err(error) = std::fs::rename(&damaged_path, path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(Fatal::io("rename", &damaged_path, error));
        }
        let Some(written) = written? else {
            self.lock().damaged = Some(path.to_owned());
            return Ok(RepairOutcome::NoRoom);
        };
        let index = written.applied.index;
        tracing::warn!(what, index, "a snapshot file was damaged; it was replaced by a new one");
        Ok(RepairOutcome::Replaced)
    }

    /// Reads all files from the disk, and returns those that seem damaged. A file that is removed meanwhile
    /// seems so, too. `pace` is called with the size of each read, and may sleep.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64)) -> Result<Vec<(PathBuf, Fatal)>, Fatal> {
        let paths = snapshot::list(&self.paths.snap)?.into_iter().map(|(_, path)| path);
        let mut suspects = Vec::new();
        for path in paths {
            match snapshot::scrub(&path, pace) {
                Ok(()) => {}
                Err(damage) if is_damage(&damage) => suspects.push((path, damage)),
                Err(other) => return Err(other),
            }
        }
        Ok(suspects)
    }

    /// Checks a file from [`Self::scrub`] again, and writes a new one in its place if it is damaged.
    pub fn replace_suspect(&self, path: &Path, store: &Arc<Store>) -> Result<RepairOutcome, Fatal> {
        if self.lock().files.iter().any(|file| file.path == path) {
            return self.repair(path, store);
        }

        // Files are removed only under this lock.
        let write_guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let damage = Snapshot::open(path, Checksum::Verify).err().filter(is_damage);
        let Some(damage) = damage.filter(|_| path.exists()) else {
            return Ok(RepairOutcome::Sound);
        };
        snapshot::set_aside(path, &damage)?;
        drop(write_guard);

        // A newer file is intact, so this one is only the reserve, which can wait for space.
        self.write_if_room(store)?;
        Ok(RepairOutcome::Replaced)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Describes a file whose membership passes `check`.
fn checked_info(
    snapshot: &Snapshot,
    path: PathBuf,
    check: impl Fn(&proto::internal::Membership) -> Result<(), String>,
) -> Result<SnapshotInfo, Fatal> {
    let (applied, membership) = (snapshot.state().applied, snapshot.state().membership.clone());
    if let Some((_, membership)) = &membership {
        let malformed = |what| Fatal::Engine(format!("cannot decode its membership: {what}"));
        check(membership).map_err(malformed)?;
    }
    Ok(SnapshotInfo { path, applied, membership })
}

/// True if an error is about the resources of this process, and not about the file.
fn is_resource_exhaustion(error: &Fatal) -> bool {
    use rustix::io::Errno;
    let Fatal::Io { source, .. } = error else { return false };
    let errno = Errno::from_io_error(source);
    errno.is_some_and(|errno| [Errno::MFILE, Errno::NFILE, Errno::NOMEM].contains(&errno))
}

pub fn is_out_of_space(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests;
