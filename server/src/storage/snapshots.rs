//! Writes, finds, repairs and installs the snapshot files of this member.

use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use store::boot::{self, Installation, StatePaths};
use store::mvcc::Store;
use store::snapshot::{self, Checksum, Snapshot};
use store::{Fatal, LogId};
use tokio::sync::OwnedMutexGuard;

use crate::storage::space::Space;
use crate::telemetry::metrics::METRICS;

/// A snapshot file, with the log ID and the membership of its state.
#[derive(Clone, Debug)]
pub struct SnapshotInfo {
    pub path: PathBuf,
    pub applied: LogId,
    pub membership: Option<(LogId, proto::internal::Membership)>,
}

/// The snapshot folder of a data directory.
pub struct Snapshots {
    places: StatePaths,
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
    /// Damaged, and not replaced yet for lack of disk space.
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
    /// Lists the existing files. Their contents were verified when they were written, and are
    /// verified again when they are used.
    pub fn open(places: StatePaths, options: boot::Options, space: Space) -> Result<Self, Fatal> {
        let mut state = State::default();
        for (_, path) in snapshot::list(&places.snap)? {
            // A damaged file is moved aside when it is needed.
            let Ok(found) = Snapshot::open(&path, Checksum::Skip) else { continue };
            let (applied, membership) = (found.state().applied, found.state().membership.clone());
            state.files.push(SnapshotInfo { path, applied, membership });
        }
        let (writing, asking, installing) = Default::default();
        Ok(Self {
            places,
            options,
            space,
            kept_files: 0,
            state: Mutex::new(state),
            write_lock: writing,
            open_lock: asking,
            installing,
        })
    }

    /// Keeps this many files while the disk has room for them.
    pub fn keeping(self, files: usize) -> Self {
        Self { kept_files: files, ..self }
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

    /// Returns the file that [`Self::prepare`] wrote last, or writes one.
    pub fn build(&self, store: &Arc<Store>) -> Result<SnapshotInfo, Fatal> {
        let prepared = self.lock().prepared.take();
        if let Some(prepared) = prepared {
            return Ok(prepared);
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
        // Twice the size of the file must be free, so that it does not fill the disk.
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
        let Ok(_one) = self.write_lock.try_lock() else { return Ok(()) };
        if self.kept_files > 2 {
            let in_use = self.newest(applied).map(|newest| newest.path).unwrap_or_default();
            snapshot::prune(&self.places.snap, 2, &in_use)?;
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
        let _one = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        store.take_compaction_hashes()?;
        let source = store.snapshot_source();
        let (applied, membership) = (source.meta.applied, source.meta.membership.clone());
        let path = self.places.snap.join(snapshot::file_name(applied));
        let saved = snapshot::save(&source, &path, &mut |_| match may_continue() {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })?;
        let Some(saved) = saved else { return Ok(None) };
        METRICS.disk.snapshots.record(began.elapsed());
        tracing::info!(index = applied.index, bytes = saved.bytes, "snapshot file written");
        let written = SnapshotInfo { path, applied, membership };
        let purgeable = snapshot::prune(&self.places.snap, self.kept_files, &written.path)?;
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
        self.places.snap.join(snapshot::unfinished_name(&format!("from-{from:x}-{number}")))
    }

    /// Verifies a received file, its membership by `check`, and gives the file its final name.
    pub fn accept(
        &self,
        path: &Path,
        check: impl Fn(&proto::internal::Membership) -> Result<(), String>,
    ) -> Result<SnapshotInfo, Fatal> {
        let accepted = Snapshot::open(path, Checksum::Verify).and_then(|received| {
            let (applied, membership) =
                (received.state().applied, received.state().membership.clone());
            if let Some((_, membership)) = &membership {
                let wrong = |what| Fatal::Engine(format!("cannot decode its membership: {what}"));
                check(membership).map_err(wrong)?;
            }
            let named = self.places.snap.join(snapshot::file_name(applied));
            std::fs::rename(path, &named).map_err(|error| Fatal::io("rename", path, error))?;
            let synced = File::open(&self.places.snap).and_then(|dir| dir.sync_all());
            synced.map_err(|error| Fatal::io("sync", &self.places.snap, error))?;
            Ok(SnapshotInfo { path: named, applied, membership })
        });
        if accepted.is_err() {
            // If this fails, the next start removes the file.
            let _ = std::fs::remove_file(path);
        }
        accepted
    }

    /// Excludes other installations. To be held from the preparation of an installation to its end.
    pub fn installing(&self) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        self.installing.clone().lock_owned()
    }

    /// Builds and opens the state of an accepted file, beside the one in use.
    pub fn prepare_installation(&self, path: &Path) -> Result<Installation, Fatal> {
        let _one = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let received = Snapshot::open(path, Checksum::Skip)?;
        Installation::prepare(&self.places, &received, &self.options)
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
        before: &Store,
    ) -> Result<(), Fatal> {
        let _one = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        installation.finish(before)?;
        // Newer files may have been accepted meanwhile, which are not installed yet.
        let in_use = self.lock().files.first().map(|it| it.path.clone()).unwrap_or_default();
        let purgeable = snapshot::prune(&self.places.snap, self.kept_files, &in_use)?;
        self.lock().purgeable = purgeable;
        Ok(())
    }

    /// Opens a file of the store's current state: the newest one if nothing has changed since, or
    /// else a new one. Returns `None` if there is not enough disk space for it.
    pub fn open_current(&self, store: &Arc<Store>) -> Result<Option<SnapshotReader>, Fatal> {
        let _asking = self.open_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let applied = store.applied();
        let mut current = self.newest(applied).filter(|newest| newest.applied == applied);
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
        let path = self.places.snap.join(snapshot::unfinished_name("for-client"));
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(&path)?;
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
        let _asking = self.open_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.lock().files.iter().any(|file| file.path == path) {
            return Ok(RepairOutcome::Replaced);
        }
        let what = match self.is_damaged(path) {
            true => path.display().to_string(),
            false => match Snapshot::open(path, Checksum::Verify) {
                Ok(_) => return Ok(RepairOutcome::Sound),
                Err(error) if is_about_this_process(&error) => return Ok(RepairOutcome::Sound),
                Err(error) => error.to_string(),
            },
        };
        // Renamed first, or it would count as one of the two files to keep.
        let aside = path.with_added_extension("damaged");
        let is_aside = match std::fs::rename(path, &aside) {
            Ok(()) => true,
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(Fatal::io("rename", path, error)),
        };
        let written = self.write_if_room(store);
        if !matches!(written, Ok(Some(_))) && is_aside {
            std::fs::rename(&aside, path).map_err(|error| Fatal::io("rename", &aside, error))?;
        }
        let Some(written) = written? else {
            self.lock().damaged = Some(path.to_owned());
            return Ok(RepairOutcome::NoRoom);
        };
        if is_aside {
            std::fs::remove_file(&aside).map_err(|error| Fatal::io("remove", &aside, error))?;
        }
        let index = written.applied.index;
        tracing::warn!(what, index, "a snapshot file was damaged; it was replaced by a new one");
        Ok(RepairOutcome::Replaced)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// True if an error is about the resources of this process, and not about the file.
fn is_about_this_process(error: &Fatal) -> bool {
    use rustix::io::Errno;
    let Fatal::Io { source, .. } = error else { return false };
    let errno = Errno::from_io_error(source);
    errno.is_some_and(|errno| [Errno::MFILE, Errno::NFILE, Errno::NOMEM].contains(&errno))
}

pub fn is_out_of_space(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    //! Tests with and without free disk space.

    use proto::etcdserverpb::PutRequest;
    use proto::internal::{Command, command::Op};
    use store::datadir::DataDir;
    use store::disk::RealDisk;
    use store::mvcc::{ApplyInput, StoreOptions};
    use store::wal::{Wal, WalOptions};

    use super::*;
    use crate::limits;

    struct Member {
        snapshots: Snapshots,
        store: Arc<Store>,
        wal: Wal,
        data_dir: DataDir,
        _folder: tempfile::TempDir,
    }

    impl Member {
        /// Creates a member that keeps `margin` bytes free.
        fn new(margin: u64) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let data_dir = DataDir::open(folder.path().join("data")).unwrap();
            let options = WalOptions::new(|fatal: Fatal| panic!("{fatal}"));
            let (wal, _) = Wal::open(Arc::new(RealDisk), &data_dir.wal(), options).unwrap();
            let places = StatePaths::of(&data_dir);
            let options = boot::Options {
                store: StoreOptions::default(),
                engine: Default::default(),
                stall: limits::ENGINE_STALL_TIMEOUT,
            };
            let (store, _) = boot::open(&places, None, &options).unwrap();
            let space = Space::new(data_dir.path().to_owned(), wal.clone()).with_margin(margin);
            let snapshots = Snapshots::open(places, options, space).unwrap();
            Self { snapshots, store, wal, data_dir, _folder: folder }
        }

        fn put(&self) {
            let put = PutRequest { key: "a".into(), ..PutRequest::default() };
            let id = LogId { term: 1, index: self.store.applied().index + 1 };
            let command = Command::from(Op::Put(put));
            self.store.apply(id, ApplyInput::Command(&command)).unwrap();
        }

        fn files(&self) -> usize {
            std::fs::read_dir(self.data_dir.snap()).unwrap().count()
        }
    }

    impl Drop for Member {
        fn drop(&mut self) {
            self.wal.close();
        }
    }

    #[test]
    fn no_snapshot_is_written_without_disk_space() {
        let member = Member::new(u64::MAX);
        member.put();
        assert!(!member.snapshots.prepare(&member.store).unwrap());
        let opened = member.snapshots.open_current(&member.store);
        assert!(opened.is_ok_and(|file| file.is_none()));
        assert_eq!(member.files(), 0);
    }

    #[test]
    fn extra_files_are_removed_without_disk_space() {
        let mut member = Member::new(0);
        member.snapshots.kept_files = 4;
        for written in 1..=5 {
            member.put();
            assert!(member.snapshots.prepare(&member.store).unwrap());
            assert_eq!(member.files(), written.min(4));
        }
        assert_eq!(member.snapshots.purgeable().unwrap().index, 4);
        let space = Space::new(member.data_dir.path().to_owned(), member.wal.clone());
        let Snapshots { places, options, .. } = &member.snapshots;
        let restarted =
            Snapshots::open(places.clone(), options.clone(), space.with_margin(u64::MAX));
        member.snapshots = restarted.unwrap().keeping(4);
        assert!(!member.snapshots.prepare(&member.store).unwrap());
        assert_eq!(member.files(), 2);
        assert!(member.snapshots.newest(member.store.applied()).unwrap().path.exists());
    }

    #[test]
    fn a_current_file_that_was_removed_is_written_again() {
        let member = Member::new(0);
        member.put();
        let open = || member.snapshots.open_current(&member.store).unwrap().unwrap();
        std::fs::remove_file(open().path).unwrap();
        assert!(open().path.exists());
    }

    #[test]
    fn openraft_gets_the_installed_file_in_place_of_a_prepared_one() {
        let member = Member::new(0);
        member.put();
        assert!(member.snapshots.prepare(&member.store).unwrap());
        member.put();
        let received = member.data_dir.path().join("received.db");
        member.snapshots.installed(received.clone(), &member.store);
        assert_eq!(member.snapshots.build(&member.store).unwrap().path, received);
    }

    #[test]
    fn the_installed_file_stays_beside_newer_ones_that_wait() {
        let member = Member::new(0);
        let receive = || {
            member.put();
            let path = member.snapshots.incoming_path(7, 0);
            let source = member.store.snapshot_source();
            snapshot::save(&source, &path, &mut |_| ControlFlow::Continue(())).unwrap();
            member.snapshots.accept(&path, |_| Ok(())).unwrap().path
        };
        let first = receive();
        let installation = member.snapshots.prepare_installation(&first).unwrap();
        member.snapshots.installed(first.clone(), &member.store);
        let newer = [receive(), receive()];
        member.snapshots.finish_installation(installation, &member.store).unwrap();
        assert!(first.exists() && newer.iter().all(|path| path.exists()));
    }

    #[test]
    fn a_snapshot_file_is_written_once_per_state() {
        let member = Member::new(0);
        for files in 1..=2 {
            member.put();
            for _ in 0..2 {
                let opened = member.snapshots.open_current(&member.store);
                assert!(opened.is_ok_and(|file| file.is_some_and(|file| file.bytes > 0)));
            }
            assert_eq!(member.files(), files);
        }
    }

    /// Otherwise the member would send a file that ends before its log begins.
    #[test]
    fn an_older_snapshot_does_not_replace_an_installed_one() {
        let (member, other) = (Member::new(0), Member::new(0));
        member.put();
        (0..3).for_each(|_| other.put());
        let sent = other.snapshots.open_current(&other.store).unwrap().unwrap();
        let from = other.snapshots.newest(other.store.applied()).unwrap().path;
        let received = member.snapshots.incoming_path(7, 0);
        assert_eq!(std::fs::copy(from, &received).unwrap(), sent.bytes);
        let accepted = member.snapshots.accept(&received, |_| Ok(())).unwrap();
        let installation = member.snapshots.prepare_installation(&accepted.path).unwrap();
        let installed = installation.store().clone();
        member.snapshots.installed(accepted.path, &installed);
        member.snapshots.finish_installation(installation, &member.store).unwrap();
        // This store was loaded before the installation.
        let opened = member.snapshots.open_current(&member.store);
        assert!(opened.is_ok_and(|file| file.is_some()));
        let newest = member.snapshots.newest(installed.applied()).unwrap();
        assert_eq!(newest.applied, installed.applied());
    }

    /// Both may be received from another member while it is written.
    #[test]
    fn a_new_snapshot_is_readable_beside_two_newer_ones() {
        let (member, other) = (Member::new(0), Member::new(0));
        member.put();
        for number in 0..2 {
            (0..2).for_each(|_| other.put());
            assert!(other.snapshots.prepare(&other.store).unwrap());
            let from = other.snapshots.newest(other.store.applied()).unwrap().path;
            let received = member.snapshots.incoming_path(7, number);
            std::fs::copy(from, &received).unwrap();
            member.snapshots.accept(&received, |_| Ok(())).unwrap();
        }
        let opened = member.snapshots.open_current(&member.store);
        assert!(opened.is_ok_and(|file| file.is_some()));
        assert_eq!(member.files(), 3);
    }

    #[test]
    fn a_damaged_snapshot_is_replaced() {
        let member = Member::new(0);
        let names = || {
            let files = std::fs::read_dir(member.data_dir.snap()).unwrap();
            let name = |file: std::fs::DirEntry| file.file_name().into_string().unwrap();
            files.map(|file| name(file.unwrap())).collect::<std::collections::BTreeSet<String>>()
        };
        member.put();
        assert!(member.snapshots.prepare(&member.store).unwrap());
        let path = member.snapshots.newest(member.store.applied()).unwrap().path;
        let sound = std::fs::read(&path).unwrap();
        assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::Sound);
        assert_eq!(names().len(), 1);

        let mut damaged = sound.clone();
        damaged[sound.len() / 2] ^= 1;
        std::fs::write(&path, &damaged).unwrap();
        assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::Replaced);
        // The state is the same, so the new file has the same name and contents.
        let name = path.file_name().unwrap().to_str().unwrap();
        assert_eq!(names(), [name.to_owned()].into());
        assert!(std::fs::read(&path).unwrap() == sound);

        std::fs::remove_file(&path).unwrap();
        member.put();
        assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::Replaced);
        let newest = member.snapshots.newest(member.store.applied()).unwrap();
        assert!(newest.path != path && newest.path.exists());
        assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::Replaced);
    }

    /// openraft must have a file to send.
    #[test]
    fn a_damaged_snapshot_is_kept_without_disk_space() {
        let mut member = Member::new(0);
        let space = |member: &Member, margin| {
            Space::new(member.data_dir.path().to_owned(), member.wal.clone()).with_margin(margin)
        };
        member.put();
        assert!(member.snapshots.prepare(&member.store).unwrap());
        let path = member.snapshots.newest(member.store.applied()).unwrap().path;
        std::fs::write(&path, "damaged").unwrap();
        assert!(!member.snapshots.is_damaged(&path), "the file has not been checked yet");
        member.snapshots.space = space(&member, u64::MAX);
        assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::NoRoom);
        assert_eq!(member.snapshots.newest(member.store.applied()).unwrap().path, path);
        assert!(path.exists() && member.snapshots.is_damaged(&path));
        assert_eq!(member.files(), 1);

        member.snapshots.space = space(&member, 0);
        assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::Replaced);
        assert!(!member.snapshots.is_damaged(&path));
    }

    /// openraft must never write a file itself, as there may be no space for it.
    #[test]
    fn a_newer_snapshot_replaces_the_prepared_one() {
        let member = Member::new(0);
        member.put();
        assert!(member.snapshots.prepare(&member.store).unwrap());
        member.put();
        assert!(member.snapshots.open_current(&member.store).is_ok());
        let newest = member.store.applied();
        member.put();
        assert_eq!(member.snapshots.build(&member.store).unwrap().applied, newest);
    }
}
