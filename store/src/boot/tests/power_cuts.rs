//! Power failures at any moment while a follower installs a snapshot file. The log and the engine
//! reach the disk in no fixed order, so each state of one is combined with each state of the other.

use std::collections::BTreeMap;
use std::sync::mpsc;

use bytes::Bytes;

use super::*;
use crate::disk::{Disk, Event, SimulatedDisk};
use crate::wal::{Recovered, Wal, WalOptions};

/// Last entry that the follower knows to be committed.
const COMMITTED: u64 = 3;
/// Last entry of the snapshot.
const SNAPSHOT: LogId = LogId { term: 5, index: 40 };
/// Marks the moment at which the snapshot file has its final name.
const ACCEPTED: u64 = 1;

/// Returns the entry at `index` in the log of the leader of `term`. All leaders have the same
/// committed entries.
fn entry(term: u64, index: u64) -> LogId {
    LogId { term: if index <= COMMITTED { 3 } else { term }, index }
}

/// Applies the entries of the snapshot's leader up to `last`, and returns the store.
fn state_at(member: &mut Member, last: u64) -> Arc<Store> {
    let (store, _) = member.open().unwrap();
    for index in 1..=last {
        let (key, value) = (format!("key/{}", index % 7).into_bytes(), vec![index as u8; 2000]);
        let put = Op::Put(PutRequest { key, value, ..PutRequest::default() });
        store.apply(entry(SNAPSHOT.term, index), ApplyInput::Command(&Command::from(put))).unwrap();
    }
    store
}

fn open_log(disk: &SimulatedDisk) -> (Wal, Recovered) {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let options = WalOptions { segment_bytes: 8192, ..WalOptions::new(|fatal| panic!("{fatal}")) };
    Wal::open(disk, Path::new("/wal"), options).unwrap()
}

/// Saves a vote. Returns once the vote and everything before it are synced.
fn vote(wal: &Wal) {
    let (done, written) = mpsc::channel();
    wal.save_vote(Bytes::from_static(b"vote"), Box::new(move |result| done.send(result).unwrap()));
    written.recv().unwrap().unwrap();
}

fn append(wal: &Wal, entries: impl Iterator<Item = LogId>) {
    let entries: Vec<_> = entries.map(|id| (id, Bytes::from_static(b"entry"))).collect();
    let last = entries.last().unwrap().0.index;
    wal.append(entries, Box::new(|written| written.unwrap()));
    assert!(wal.wait_flushed(last));
}

/// Returns the events of a follower's log during an installation. The log has `tail` entries after
/// the committed ones, from the deposed leader of `term`.
fn installation(term: u64, tail: u64) -> Vec<Event> {
    let disk = SimulatedDisk::new();
    disk.record_events();
    let (wal, _) = open_log(&disk);
    vote(&wal);
    append(&wal, (1..=COMMITTED + tail).map(|index| entry(term, index)));
    disk.mark(ACCEPTED);
    if COMMITTED + tail >= SNAPSHOT.index {
        wal.truncate_after(COMMITTED);
        vote(&wal);
    }
    wal.purge(SNAPSHOT);
    vote(&wal);
    append(&wal, (1..9).map(|more| entry(SNAPSHOT.term, SNAPSHOT.index + more)));
    wal.close();
    disk.events()
}

/// Returns a disk for each state in which a power cut may leave the log after the file was
/// accepted.
fn logs(events: &[Event]) -> Vec<SimulatedDisk> {
    let (disk, mut is_accepted) = (SimulatedDisk::new(), false);
    let mut found = BTreeMap::new();
    for (moment, event) in events.iter().enumerate() {
        disk.replay(event);
        is_accepted |= *event == Event::Mark(ACCEPTED);
        for seed in 0..if is_accepted { 4 } else { 0 } {
            let cut = disk.power_cut(moment as u64 * 4 + seed);
            let (wal, Recovered { last, purged, .. }) = open_log(&cut.copy());
            wal.close();
            found.entry((last, purged)).or_insert(cut);
        }
    }
    found.into_values().collect()
}

fn adopt_snapshot(member: &Member, wal: &Wal, recovered: &Recovered) {
    if let Some(snapshot) = SnapshotAhead::find(&member.paths(), wal, recovered).unwrap() {
        snapshot.adopt(wal);
    }
}

/// Starts copies of the member and of the log as a process does. Returns the resulting state.
fn start(member: &Member, log: &SimulatedDisk) -> (LogId, Dump) {
    let member = member.copy();
    let (wal, recovered) = open_log(&log.copy());
    adopt_snapshot(&member, &wal, &recovered);
    let (store, _) = open(&member.paths(), wal.purged(), &Member::options()).unwrap();
    let applied = store.applied();
    // openraft does not start without this entry.
    assert_eq!(wal.log_id(applied.index).unwrap(), Some(applied));
    wal.close();
    (applied, dump(&store))
}

/// Copies in which a file of the new engine is missing, empty, or has only its first half on the disk.
fn incomplete(follower: &Member) -> Vec<Member> {
    let building = |member: &Member| member.paths().db.with_extension("building");
    let mut members = Vec::new();
    for file in files_below(&building(follower)) {
        let bytes = std::fs::read(building(follower).join(&file)).unwrap();
        for written in [None, Some(0), Some(bytes.len() / 2)] {
            let member = follower.copy();
            let path = building(&member).join(&file);
            match written {
                None => std::fs::remove_file(&path).unwrap(),
                Some(length) => std::fs::write(&path, &bytes[..length]).unwrap(),
            }
            members.push(member);
        }
    }
    assert!(members.len() > 6, "the engine has several files");
    members
}

/// Paths of all files in a folder and its folders, from there.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in std::fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => folders.push(path),
                false => files.push(path.strip_prefix(folder).unwrap().to_owned()),
            }
        }
    }
    files
}

/// Returns the member's directory after each step of the installation, in order.
fn steps(follower: &Member, file: &Path) -> Vec<(&'static str, Member)> {
    let mut steps = Vec::new();
    let paths = follower.paths();
    let received = paths.snap.join(file.file_name().unwrap());
    std::fs::copy(file, &received).unwrap();
    steps.push(("accepted", follower.copy()));

    let (before, _) = open(&paths, None, &Member::options()).unwrap();
    let snapshot = Snapshot::open(&received, Checksum::Verify).unwrap();
    let installation = Installation::prepare(&paths, &snapshot, &Member::options()).unwrap();
    assert_eq!(installation.store().applied(), SNAPSHOT);
    for member in incomplete(follower) {
        steps.push(("building", member));
    }
    steps.push(("prepared", follower.copy()));

    let aside = follower.copy();
    let db = aside.paths().db;
    std::fs::rename(&db, db.with_extension("replaced")).unwrap();
    steps.push(("set aside", aside.copy()));
    std::fs::rename(db.with_extension("building"), &db).unwrap();
    steps.push(("moved", aside));

    let store = installation.store().clone();
    installation.finish(&before).unwrap();
    assert_eq!(follower.names(), ["db", "snap"]);
    // The new store continues to write at the final path.
    let more = Command::from(Op::Put(PutRequest { key: "more".into(), ..PutRequest::default() }));
    let next = entry(SNAPSHOT.term, SNAPSHOT.index + 1);
    let done = follower.copy();
    store.apply(next, ApplyInput::Command(&more)).unwrap();
    store.checkpoint().unwrap();
    assert_eq!(follower.names(), ["db", "snap"]);
    assert_eq!(open(&paths, None, &Member::options()).unwrap().0.applied(), next);
    steps.push(("finished", done));
    steps
}

#[test]
#[ignore = "slow"]
fn a_snapshot_installation_survives_a_power_cut() {
    let mut leader = Member::new();
    let store = state_at(&mut leader, SNAPSHOT.index);
    leader.snapshot(&store);
    let installed = dump(&store);
    let mut follower = Member::new();
    state_at(&mut follower, COMMITTED).checkpoint().unwrap();
    let steps = steps(&follower, &leader.files[0]);
    // The log is shorter than the snapshot, or longer. Its last term is older, or newer.
    for (term, tail) in [(4, 2), (4, 2 * SNAPSHOT.index), (6, 2 * SNAPSHOT.index)] {
        let logs = logs(&installation(term, tail));
        assert!(logs.len() > 2, "before, purged, and with more entries");
        for (position, log) in logs.iter().enumerate() {
            // The log does not matter to a new engine that is incomplete: one is enough.
            let steps = steps.iter().filter(|(step, _)| position == 0 || *step != "building");
            for (step, member) in steps {
                let (applied, state) = start(member, log);
                assert_eq!(applied, SNAPSHOT, "{step}, {tail} entries to remove");
                assert_eq!(state, installed, "{step}, {tail} entries to remove");
            }
        }
    }
}

/// The log may have been created again after it was lost. Then this member must not vote with its
/// old ID.
#[test]
fn a_log_without_a_vote_adopts_no_snapshot() {
    let mut member = Member::new();
    let store = state_at(&mut member, SNAPSHOT.index);
    member.snapshot(&store);
    let (wal, recovered) = open_log(&SimulatedDisk::new());
    adopt_snapshot(&member, &wal, &recovered);
    assert_eq!(wal.last(), None);
    wal.close();
}

#[test]
fn a_damaged_snapshot_is_not_adopted() {
    let mut member = Member::new();
    let store = state_at(&mut member, SNAPSHOT.index);
    member.snapshot(&store);
    flip(&member.files[0], 9000);
    let log = logs(&installation(4, 2)).remove(0);
    let (wal, recovered) = open_log(&log);
    let last = wal.last();
    adopt_snapshot(&member, &wal, &recovered);
    assert_eq!((wal.last(), last), (last, Some(entry(4, COMMITTED + 2))));
    wal.close();
}

#[test]
fn a_snapshot_does_not_replace_committed_entries() {
    let mut member = Member::new();
    let store = state_at(&mut member, SNAPSHOT.index);
    member.snapshot(&store);
    let (disk, last) = (SimulatedDisk::new(), entry(6, 2 * SNAPSHOT.index));
    let (wal, _) = open_log(&disk);
    append(&wal, (1..=last.index).map(|index| entry(last.term, index)));
    wal.save_committed(entry(last.term, SNAPSHOT.index));
    vote(&wal);
    wal.close();
    let (wal, recovered) = open_log(&disk);
    adopt_snapshot(&member, &wal, &recovered);
    assert_eq!((wal.purged(), wal.last()), (None, Some(last)));
    wal.close();
}
