//! Whatever happens to the engine's files, the state after replaying the log is the same as before.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use proto::internal::{Command, MemberAttributes, MemberNode, Membership, VoterSet, command::Op};
use tempfile::TempDir;

use super::*;
use crate::mvcc::{ApplyInput, Meta, StoredRow};
use crate::snapshot::{Checksum, Snapshot};

mod power_cuts;

/// A member's directory, and its log, which these tests only keep in memory.
struct Member {
    dir: TempDir,
    log: Vec<Command>,
    /// Last entry that was purged from the log.
    purged: Option<LogId>,
    files: Vec<PathBuf>,
}

#[derive(PartialEq)]
struct Dump {
    meta: Meta,
    rows: Vec<StoredRow>,
}

/// Omits the rows: a failed comparison would print megabytes.
impl std::fmt::Debug for Dump {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} and {} rows", self.meta, self.rows.len())
    }
}

fn id(index: usize) -> LogId {
    LogId { term: 3, index: index as u64 }
}

fn dump(store: &Arc<Store>) -> Dump {
    try_dump(store).unwrap()
}

fn try_dump(store: &Arc<Store>) -> Result<Dump, Fatal> {
    // Finishes the compactions that were applied again, and so computes their hashes.
    while store.compact_step()? {}
    let source = store.snapshot_source();
    let rows = source.rows().collect::<Result<_, _>>()?;
    Ok(Dump { meta: source.meta.clone(), rows })
}

/// Returns a new directory in memory if the system has such a file system. These tests copy states of
/// files instead of losing them, so no real sync is needed, and thousands of them take minutes.
fn dir_in_memory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

impl Member {
    fn new() -> Self {
        let dir = dir_in_memory();
        std::fs::create_dir(dir.path().join("snap")).unwrap();
        std::fs::create_dir(dir.path().join("db")).unwrap();
        Self { dir, log: Vec::new(), purged: None, files: Vec::new() }
    }

    /// Returns a member with two snapshots, a purged log, a checkpoint and later commands.
    fn with_history() -> (Self, Dump) {
        let mut member = Self::new();
        let (store, report) = member.open().unwrap();
        assert_eq!(report, OpenReport::Created);
        for round in 0..4 {
            for n in 0..60 {
                member.put(&store, &format!("key/{:02}", n % 25), round * 60 + n);
            }
            let range = (b"key/1".to_vec(), b"key/12".to_vec());
            let (key, range_end) = range;
            let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
            member.apply(&store, Op::DeleteRange(delete));
            let revision = store.revision() - 30;
            member.apply(&store, Op::Compaction(CompactionRequest { revision, physical: false }));
            while store.compact_step().unwrap() {}
            match round {
                0 | 1 => member.snapshot(&store),
                2 => store.checkpoint().unwrap(),
                _ => {}
            }
        }
        member.purged = snapshot::prune(&member.paths().snap, 2, Path::new("")).unwrap();
        assert!(member.purged.is_some());
        let dump = dump(&store);
        (member, dump)
    }

    fn paths(&self) -> StatePaths {
        StatePaths { db: self.dir.path().join("db"), snap: self.dir.path().join("snap") }
    }

    /// Returns the names in the member's directory.
    fn names(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.dir.path()).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn options() -> Options {
        let (store, engine) = (StoreOptions::default(), SledOptions::default());
        Options { store, engine, stall: Duration::from_secs(60) }
    }

    /// Opens the state and applies the rest of the log.
    fn open(&self) -> Result<(Arc<Store>, OpenReport), Fatal> {
        let (store, report) = open(&self.paths(), self.purged, &Self::options())?;
        for index in store.applied().index as usize..self.log.len() {
            assert!(
                self.purged.is_none_or(|purged| purged.index <= index as u64),
                "the log entry was purged"
            );
            store.apply(id(index + 1), ApplyInput::Command(&self.log[index])).unwrap();
        }
        Ok((store, report))
    }

    fn apply(&mut self, store: &Store, op: Op) {
        self.log.push(Command::from(op));
        store.apply(id(self.log.len()), ApplyInput::Command(self.log.last().unwrap())).unwrap();
    }

    fn put(&mut self, store: &Store, key: &str, n: usize) {
        let value = vec![n as u8; n * 97 % 9000];
        let key = key.to_owned().into();
        self.apply(store, Op::Put(PutRequest { key, value, ..PutRequest::default() }));
    }

    fn snapshot(&mut self, store: &Arc<Store>) {
        let source = store.snapshot_source();
        let path = self.paths().snap.join(snapshot::file_name(source.meta.applied));
        snapshot::save(&source, &path, &mut |_| ControlFlow::Continue(())).unwrap().unwrap();
        self.files.push(path);
    }

    /// Copies the member, so that one history can be damaged in many ways.
    fn copy(&self) -> Self {
        let dir = dir_in_memory();
        copy_dir(self.dir.path(), dir.path());
        let moved = |path: &PathBuf| dir.path().join(path.strip_prefix(self.dir.path()).unwrap());
        let files = self.files.iter().map(moved).collect();
        Self { files, dir, log: self.log.clone(), purged: self.purged }
    }

    fn engine_files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        collect(&self.paths().db, &mut files);
        files.retain(|file| std::fs::metadata(file).unwrap().len() > 0);
        files.sort();
        files
    }
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        match entry.file_type().unwrap().is_dir() {
            true => collect(&entry.path(), files),
            false => files.push(entry.path()),
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).unwrap()),
        }
    }
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 4;
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn an_intact_engine_is_used() {
    let (member, before) = Member::with_history();
    for _ in 0..2 {
        let (store, report) = member.open().unwrap();
        assert_eq!(report, OpenReport::Opened);
        assert_eq!(dump(&store), before);
    }
    assert!(!member.dir.path().join("db.opening").exists());
}

/// Returns every file below a directory with its contents.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    collect(dir, &mut files);
    files.sort();
    files.into_iter().map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn states_can_be_opened_read_only_and_compared() {
    let (member, before) = Member::with_history();
    let files = contents(member.dir.path());
    let options = StoreOptions::default;
    let mut stores = vec![open_engine_read_only(&member.paths().db, options()).unwrap().unwrap()];
    for file in &member.files {
        stores.push(
            open_snapshot_read_only(Snapshot::open(file, Checksum::Verify).unwrap(), options())
                .unwrap(),
        );
    }
    for store in &stores {
        for index in store.applied().index as usize..member.log.len() {
            store.apply(id(index + 1), ApplyInput::Command(&member.log[index])).unwrap();
        }
        assert_eq!(dump(store).rows, before.rows);
        assert_eq!(difference(&stores[0], store).unwrap(), None);
    }
    assert!(contents(member.dir.path()) == files, "nothing was changed");

    let put = |key: &str| PutRequest { key: key.into(), ..PutRequest::default() };
    for (store, key) in stores.iter().zip(["x", "y"]) {
        let command = Command::from(Op::Put(put(key)));
        store.apply(id(member.log.len() + 1), ApplyInput::Command(&command)).unwrap();
    }
    let found = difference(&stores[0], &stores[1]).unwrap().unwrap();
    assert!(found.starts_with("the key \"x\" at revision "), "{found}");
    assert!(difference(&stores[0], &stores[2]).unwrap().unwrap().contains("log entry"));
}

#[test]
fn a_compaction_rewrites_the_engine() {
    let (member, before) = Member::with_history();
    assert!(compact(&member.paths(), &Member::options()).unwrap());
    let (store, report) = member.open().unwrap();
    assert_eq!((report, dump(&store)), (OpenReport::Opened, before));
    assert_eq!(member.names(), ["db", "snap"]);

    let copy = member.copy();
    drop((store, member));
    std::fs::remove_dir_all(copy.paths().db).unwrap();
    assert!(!compact(&copy.paths(), &Member::options()).unwrap());
}

#[test]
fn a_missing_engine_is_rebuilt() {
    let (member, before) = Member::with_history();
    std::fs::remove_dir_all(member.paths().db).unwrap();
    let (store, report) = member.open().unwrap();
    assert_eq!(dump(&store), before);
    let OpenReport::Rebuilt { from, .. } = report else { panic!("{report:?}") };
    assert_eq!(from.as_ref(), member.files.last());
    // The engine is complete: the next start needs nothing else.
    drop(store);
    assert_eq!(member.open().unwrap().1, OpenReport::Opened);
}

#[test]
fn damage_to_any_file_loses_no_data() {
    let (original, before) = Member::with_history();
    let check = |what: &str, damage: &dyn Fn(&Path), file: &Path| {
        let member = original.copy();
        damage(&member.dir.path().join(file.strip_prefix(original.dir.path()).unwrap()));
        let (store, report) = member.open().unwrap();
        let (after, report) = match try_dump(&store) {
            Ok(dump) => (dump, report),
            Err(fatal) => {
                // A value is read only when it is needed. The process then ends, and starts again.
                assert!(matches!(fatal, Fatal::Engine(_)), "{fatal}");
                drop(store);
                let (store, report) = member.open().unwrap();
                assert!(matches!(report, OpenReport::Rebuilt { .. }), "{report:?}");
                (dump(&store), report)
            }
        };
        assert_eq!(after, before, "{what} {file:?}");
        report != OpenReport::Opened
    };
    let mut rebuilt = 0;
    for file in original.engine_files() {
        let length = std::fs::metadata(&file).unwrap().len() as usize;
        let delete = |path: &Path| std::fs::remove_file(path).unwrap();
        let cut = |path: &Path| {
            let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
            file.set_len(length as u64 / 2).unwrap();
        };
        rebuilt += usize::from(check("deleted", &delete, &file));
        rebuilt += usize::from(check("cut", &cut, &file));
        for part in 1..3 {
            let at = (length - 1) * part / 3;
            rebuilt += usize::from(check("flipped", &|path| flip(path, at), &file));
        }
    }
    assert!(rebuilt > 5, "only {rebuilt} damages were noticed");
}

#[test]
fn an_older_snapshot_is_used_if_the_newest_is_damaged() {
    let (member, before) = Member::with_history();
    std::fs::remove_dir_all(member.paths().db).unwrap();
    flip(&member.files[1], 9000);
    let (store, report) = member.open().unwrap();
    assert_eq!(dump(&store), before);
    let OpenReport::Rebuilt { from, .. } = report else { panic!("{report:?}") };
    assert_eq!(from.as_ref(), Some(&member.files[0]));
    // The damaged file does not count among the two that are kept.
    assert_eq!(snapshot::list(&member.paths().snap).unwrap().len(), 1);
}

#[test]
fn a_rebuild_without_a_snapshot_needs_the_whole_log() {
    let (mut member, before) = Member::with_history();
    for file in &member.files {
        flip(file, 9000);
    }
    // The engine is intact, and sufficient.
    assert_eq!(dump(&member.copy().open().unwrap().0), before);
    std::fs::remove_dir_all(member.paths().db).unwrap();
    let error = member.open().err().unwrap();
    assert!(matches!(error, Fatal::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("kvutl repair"), "{error}");
    member.purged = None;
    let (store, _) = member.open().unwrap();
    assert_eq!(dump(&store), before);
}

#[test]
fn an_engine_older_than_the_log_is_rebuilt() {
    let (mut member, before) = Member::with_history();
    let old = member.dir.path().join("old");
    std::fs::rename(member.paths().db, &old).unwrap();
    // An engine that was built from the log alone is empty until a checkpoint.
    member.purged = None;
    let files: Vec<PathBuf> = std::mem::take(&mut member.files);
    for file in &files {
        std::fs::rename(file, file.with_extension("away")).unwrap();
    }
    drop(member.open().unwrap());
    for file in &files {
        std::fs::rename(file.with_extension("away"), file).unwrap();
    }
    member.purged = Some(snapshot::list(&member.paths().snap).unwrap()[1].0);
    let (store, report) = member.open().unwrap();
    assert_eq!(dump(&store), before);
    let OpenReport::Rebuilt { reason, .. } = report else { panic!("{report:?}") };
    assert!(reason.contains("before the log"), "{reason}");
}

#[test]
fn an_engine_that_repeatedly_fails_to_open_is_rebuilt() {
    let (member, before) = Member::with_history();
    let mark = member.dir.path().join("db.opening");
    // A single unfinished attempt may have been a power failure.
    for content in [&b"1\n"[..], b"", b"\xff\xfe"] {
        std::fs::write(&mark, content).unwrap();
        assert_eq!(member.open().unwrap().1, OpenReport::Opened);
        assert!(!mark.exists());
    }
    std::fs::write(&mark, "2\n").unwrap();
    let (store, report) = member.open().unwrap();
    assert!(matches!(report, OpenReport::Rebuilt { .. }), "{report:?}");
    assert_eq!(dump(&store), before);
    assert!(!mark.exists());
}

#[test]
fn an_engine_marked_for_rebuild_is_rebuilt() {
    let (member, before) = Member::with_history();
    for _ in 0..2 {
        mark_for_rebuild(&member.paths()).unwrap();
        let (store, report) = member.open().unwrap();
        assert!(matches!(report, OpenReport::Rebuilt { .. }), "{report:?}");
        assert_eq!(dump(&store), before);
    }
    assert_eq!(member.names(), ["db", "db.damaged-1", "snap"]);
}

fn install(member: &Member, before: &Store, snapshot: &Snapshot) -> Arc<Store> {
    let installation =
        Installation::prepare(&member.paths(), snapshot, &Member::options()).unwrap();
    let store = installation.store().clone();
    installation.finish(before).unwrap();
    store
}

#[test]
fn an_installed_snapshot_replaces_the_state() {
    let (leader, _) = Member::with_history();
    let mut follower = Member::new();
    let (store, _) = follower.open().unwrap();
    follower.put(&store, "stale", 1);
    store.checkpoint().unwrap();
    let target = follower.paths().snap.join(leader.files[1].file_name().unwrap());
    std::fs::copy(&leader.files[1], &target).unwrap();
    let snapshot = Snapshot::open(&target, Checksum::Verify).unwrap();
    let installed = install(&follower, &store, &snapshot);
    assert_eq!(installed.applied(), snapshot.state().applied);
    // Readers can still use the old state, although its directory is gone.
    assert_eq!(store.revision(), 2);
    assert_eq!(follower.names(), ["db", "snap"]);
    drop(installed);
    follower.purged = Some(snapshot.state().applied);
    follower.log = leader.log.clone();
    let (reopened, report) = follower.open().unwrap();
    assert_eq!(report, OpenReport::Opened);
    assert_eq!(dump(&reopened), dump(&leader.open().unwrap().0));
}

#[test]
fn a_failed_installation_leaves_no_files() {
    let (leader, _) = Member::with_history();
    let follower = Member::new();
    let _store = follower.open().unwrap();
    let snapshot = Snapshot::open(&leader.files[1], Checksum::Verify).unwrap();
    std::fs::File::create(&leader.files[1]).unwrap();
    assert!(Installation::prepare(&follower.paths(), &snapshot, &Member::options()).is_err());
    assert_eq!(follower.names(), ["db", "snap"]);
}

#[test]
fn installing_a_snapshot_keeps_a_damaged_engine() {
    let (mut member, before) = Member::with_history();
    mark_for_rebuild(&member.paths()).unwrap();
    drop(member.open().unwrap());
    assert_eq!(member.names(), ["db", "db.damaged-1", "snap"]);
    let damaged = member.dir.path().join("db.damaged-1");
    std::fs::write(damaged.join("mark"), "").unwrap();
    let snapshot = Snapshot::open(&member.files[1], Checksum::Verify).unwrap();
    member.purged = Some(snapshot.state().applied);
    let (store, _) = open(&member.paths(), None, &Member::options()).unwrap();
    install(&member, &store, &snapshot);
    assert_eq!(member.names(), ["db", "db.damaged-1", "snap"]);
    assert!(damaged.join("mark").exists());
    assert_eq!(dump(&member.open().unwrap().0), before);
}

#[test]
fn leftovers_of_an_interrupted_installation_are_removed() {
    let (member, before) = Member::with_history();
    for leftover in ["db.replaced", "db.building"] {
        let leftover = member.dir.path().join(leftover);
        std::fs::create_dir(&leftover).unwrap();
        std::fs::write(leftover.join("heap"), "rows").unwrap();
    }
    let (store, report) = member.open().unwrap();
    assert_eq!((dump(&store), report), (before, OpenReport::Opened));
    assert_eq!(member.names(), ["db", "snap"]);
}

#[test]
fn snapshots_contain_members_and_membership() {
    let mut member = Member::new();
    let (store, _) = member.open().unwrap();
    let node = |id| MemberNode {
        id,
        peer_urls: vec![format!("http://m{id}:2380")],
        name: format!("m{id}"),
        to_vote: false,
    };
    let membership =
        Membership { configs: vec![VoterSet { ids: vec![7] }], nodes: vec![node(7), node(9)] };
    store.apply(id(1), ApplyInput::Membership(&membership)).unwrap();
    let client_urls = vec!["http://m7:2379".into()];
    let attributes = MemberAttributes { id: 7, name: "seven".into(), client_urls, log: 77 };
    let command = Command::from(Op::MemberAttributes(attributes));
    store.apply(id(2), ApplyInput::Command(&command)).unwrap();
    member.snapshot(&store);
    let rows = dump(&store).rows;
    let (members, expected) = (store.members(), store.membership());
    assert_eq!(members[0].name, "seven");
    drop(store);
    std::fs::remove_dir_all(member.paths().db).unwrap();
    member.purged = Some(id(2));
    let (store, _) = member.open().unwrap();
    assert_eq!((store.members(), store.membership()), (members, expected));
    assert_eq!(dump(&store).rows, rows);
}

#[test]
fn the_watchdog_distinguishes_panics_from_hangs() {
    let progress = AtomicU64::new(0);
    let long = Duration::from_secs(60);
    assert_eq!(run_with_watchdog(long, &progress, || 5), Ok(5));
    let panicked: Result<(), WatchdogError> =
        run_with_watchdog(long, &progress, || panic!("as tested"));
    assert_eq!(panicked, Err(WatchdogError::Panicked));
    let (_never, wait) = std::sync::mpsc::channel::<()>();
    let hung = run_with_watchdog(Duration::from_millis(20), &progress, move || wait.recv().is_ok());
    assert_eq!(hung, Err(WatchdogError::Hung));
}
