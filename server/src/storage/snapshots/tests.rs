//! Tests of the snapshot files, in real directories, with and without free disk space.

use proto::etcdserverpb::PutRequest;
use proto::internal::Command;
use proto::internal::command::Op;
use store::datadir::DataDir;
use store::disk::RealDisk;
use store::mvcc::{ApplyInput, StoreOptions};
use store::wal::{Wal, WalOptions};

use super::*;
use crate::storage::ENGINE_STALL_TIMEOUT;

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
        let paths = StatePaths::of(&data_dir);
        let options = boot::Options {
            store: StoreOptions::default(),
            engine: Default::default(),
            stall: ENGINE_STALL_TIMEOUT,
        };
        let (store, _) = boot::open(&paths, None, &options).unwrap();
        let space = Space::new(data_dir.path().to_owned(), wal.clone()).with_margin(margin);
        let snapshots = Snapshots::open(paths, options, space, None, |_| Ok(())).unwrap();
        Self { snapshots, store, wal, data_dir, _folder: folder }
    }

    fn put(&self) {
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        let id = LogId { term: 1, index: self.store.applied().index + 1 };
        let command = Command::from(Op::Put(put));
        self.store.apply(id, ApplyInput::Command(&command)).unwrap();
    }

    /// Lists the files as a start does.
    fn reopened(&self, margin: u64, purged: Option<LogId>) -> Snapshots {
        let (paths, options) = (self.snapshots.paths.clone(), self.snapshots.options.clone());
        Snapshots::open(paths, options, self.space(margin), purged, |_| Ok(())).unwrap()
    }

    fn space(&self, margin: u64) -> Space {
        Space::new(self.data_dir.path().to_owned(), self.wal.clone()).with_margin(margin)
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

/// A second attempt may find no room before openraft has asked for the file of the first.
#[test]
fn openraft_gets_the_newest_file_without_disk_space() {
    let mut member = Member::new(0);
    member.put();
    assert!(member.snapshots.prepare(&member.store).unwrap());
    member.put();
    member.snapshots.space = member.space(u64::MAX);
    assert!(!member.snapshots.prepare(&member.store).unwrap());
    assert_eq!(member.snapshots.build(&member.store).unwrap().applied.index, 1);
    assert_eq!(member.files(), 1);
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
    member.snapshots = member.reopened(u64::MAX, None).keeping(4);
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
    member.put();
    assert!(member.snapshots.prepare(&member.store).unwrap());
    let path = member.snapshots.newest(member.store.applied()).unwrap().path;
    std::fs::write(&path, "damaged").unwrap();
    assert!(!member.snapshots.is_damaged(&path), "the file has not been checked yet");
    member.snapshots.space = member.space(u64::MAX);
    assert_eq!(member.snapshots.repair(&path, &member.store).unwrap(), RepairOutcome::NoRoom);
    assert_eq!(member.snapshots.newest(member.store.applied()).unwrap().path, path);
    assert!(path.exists() && member.snapshots.is_damaged(&path));
    assert_eq!(member.files(), 1);

    member.snapshots.space = member.space(0);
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

#[test]
fn a_current_file_that_is_damaged_is_written_again() {
    let member = Member::new(0);
    member.put();
    let open = || member.snapshots.open_current(&member.store).unwrap().unwrap();
    let path = open().path;
    let sound = std::fs::read(&path).unwrap();
    let mut damaged = sound.clone();
    damaged[sound.len() / 2] ^= 1;
    std::fs::write(&path, damaged).unwrap();
    assert!(std::fs::read(open().path).unwrap() == sound);
}

#[test]
fn a_lost_file_is_replaced_once_there_is_disk_space() {
    let mut member = Member::new(0);
    member.put();
    assert!(member.snapshots.prepare(&member.store).unwrap());
    let older = member.store.applied();
    member.put();
    let applied = member.store.applied();
    member.snapshots.replace_lost_file(&member.store, older, 0).unwrap();
    assert_eq!(member.snapshots.newest(applied).unwrap().applied, older);

    member.snapshots.space = member.space(u64::MAX);
    member.snapshots.replace_lost_file(&member.store, applied, 0).unwrap();
    let newest = member.snapshots.newest(applied).unwrap();
    assert_eq!(newest.applied, applied);
    assert!(member.snapshots.needs_replacement() && !newest.path.exists());

    member.snapshots.space = member.space(0);
    let repaired = member.snapshots.repair(&newest.path, &member.store);
    assert_eq!(repaired.unwrap(), RepairOutcome::Replaced);
    assert!(!member.snapshots.needs_replacement() && newest.path.exists());
}

#[test]
fn a_file_that_the_replay_of_the_log_reaches_is_not_lost() {
    let (member, engine_after_crash) = (Member::new(0), Member::new(0));
    engine_after_crash.put();
    let purged = engine_after_crash.store.applied();
    (0..3).for_each(|_| member.put());
    assert!(member.snapshots.prepare(&member.store).unwrap());
    member.snapshots.replace_lost_file(&engine_after_crash.store, purged, 3).unwrap();
    assert_eq!(member.files(), 1);
    member.snapshots.replace_lost_file(&engine_after_crash.store, purged, 2).unwrap();
    assert_eq!(member.files(), 2);
}

#[test]
fn damaged_files_are_set_aside_at_the_start() {
    let flip = |bytes: &mut Vec<u8>, text: &[u8], offset: usize| {
        let start = bytes.windows(text.len()).position(|it| it == text).unwrap();
        bytes[start + offset] ^= 0x40;
    };
    for damage in ["truncated", "another term", "checksum of the only file"] {
        let member = Member::new(0);
        member.put();
        assert!(member.snapshots.prepare(&member.store).unwrap());
        let (applied, mut purged) = (member.store.applied(), None);
        let path = member.snapshots.newest(applied).unwrap().path;
        let mut bytes = std::fs::read(&path).unwrap();
        match damage {
            "truncated" => bytes.truncate(5000),
            "another term" => flip(&mut bytes, b"term\0\0\0", 11),
            _ => (*bytes.last_mut().unwrap(), purged) = (!bytes[bytes.len() - 1], Some(applied)),
        }
        std::fs::write(&path, bytes).unwrap();
        assert!(member.reopened(0, purged).newest(applied).is_none(), "{damage}");
        assert!(!path.exists() && path.with_added_extension("damaged").exists(), "{damage}");
        assert!(member.snapshots.prepare(&member.store).unwrap());
        assert!(path.exists() && member.files() == 1, "{damage}");
    }
}
