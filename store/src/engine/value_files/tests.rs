//! Value files against a map, with power cuts.

use std::collections::BTreeMap;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::row_io::checked_body;
use super::*;
use crate::disk::{Call, Failure, SimulatedDisk};

type Rows = BTreeMap<Revision, Bytes>;
type FileRows = BTreeMap<Bytes, Bytes>;

/// Value files on a simulated disk, and the rows that they must contain.
struct Fixture {
    disk: SimulatedDisk,
    files: Arc<ValueFiles>,
    /// The rows that were added and not removed.
    rows: Rows,
    /// Stands in for sled: the rows about value files, as of the last flush.
    file_rows: FileRows,
    flushed: Rows,
}

fn dir() -> &'static Path {
    Path::new("/db")
}

fn open(disk: &SimulatedDisk, file_rows: &FileRows) -> Result<Arc<ValueFiles>, OpenError> {
    let rows: Vec<_> = file_rows.iter().map(|(key, row)| (key.clone(), row.clone())).collect();
    let files = ValueFiles::open(Arc::new(disk.clone()), dir(), &rows)?;
    let count_files = || disk.list(&dir().join(VALUES_DIR)).unwrap_or_default().len();
    let (before, mut at_sync) = (count_files(), None);
    let sync = || {
        at_sync = Some(count_files());
        Ok(())
    };
    files.remove_leftovers(dir(), sync).unwrap();
    assert_eq!(count_files(), rows.len(), "files that a crash has left are removed");
    assert_eq!(at_sync, (before > rows.len()).then_some(before), "the rows are synced first");
    Ok(Arc::new(files))
}

/// Removes the rows that the store does not have, and returns false if a row is missing.
fn compare(files: &Arc<ValueFiles>, rows: &Rows) -> bool {
    let mut check = ValueCheck::new(files.clone());
    let has_all = rows.keys().all(|at| check.has(*at));
    check.finish();
    has_all
}

fn contents(files: &ValueFiles) -> Rows {
    let (mut rows, mut next) = (Rows::new(), Some(Bound::Unbounded));
    while let Some(start) = next {
        let start = start.as_ref().map(|key: &Bytes| &key[..]);
        let step = files.scan_step(start, Bound::Unbounded).unwrap();
        for (key, row) in step.rows {
            let at = revision_of(&key);
            assert!(rows.last_key_value().is_none_or(|(last, _)| *last < at), "in order");
            rows.insert(at, row);
        }
        next = step.next;
    }
    rows
}

impl Fixture {
    fn new() -> Self {
        let disk = SimulatedDisk::new();
        let files = open(&disk, &FileRows::new()).unwrap();
        let (rows, flushed) = (Rows::new(), Rows::new());
        Self { disk, files, rows, file_rows: FileRows::new(), flushed }
    }

    /// Adds rows from a revision on, in place of all that are there from it on.
    fn append(&mut self, from: Revision, rows: Vec<(Revision, Bytes)>) {
        self.rows.split_off(&from);
        self.files.append(dir(), &rows).unwrap();
        self.rows.extend(rows);
    }

    fn remove(&mut self, at: Revision) {
        self.rows.remove(&at);
        self.files.remove([key_of(at)].iter());
    }

    fn flush(&mut self) {
        let changes = self.files.seal(dir()).unwrap();
        self.file_rows.extend(changes.puts);
        changes.deletes.iter().for_each(|key| drop(self.file_rows.remove(key)));
        self.flushed = self.rows.clone();
        self.files.flushed(dir()).unwrap();
    }

    fn merge_all(&mut self) {
        while self.files.can_merge(u64::MAX) {
            self.files.merge_some(dir(), u64::MAX).unwrap();
            self.flush();
        }
    }

    /// Reopens the files after a power cut.
    fn restart(&mut self, seed: u64) {
        self.disk = self.disk.power_cut(seed);
        self.files = open(&self.disk, &self.file_rows).unwrap();
        self.rows = self.flushed.clone();
        assert!(compare(&self.files, &self.rows));
    }

    fn check(&self) {
        assert!(contents(&self.files) == self.rows);
        let (some, rows): (Vec<_>, Vec<_>) = self.rows.clone().into_iter().rev().step_by(3).unzip();
        let read = self.files.get_many(&some, Blocking::Forbidden).unwrap();
        assert!(read == ValueRead::Found(rows));
        for (at, row) in self.rows.iter().take(20) {
            assert_eq!(self.files.get(&key_of(*at)).unwrap().as_ref(), Some(row));
            let absent = key_of(Revision::new(at.main, at.sub + 7));
            assert_eq!(self.files.get(&absent).unwrap(), None);
        }
    }
}

fn row(random: &mut StdRng) -> Bytes {
    let length = if random.random_ratio(1, 50) { 200_000 } else { random.random_range(1..2000) };
    // Begins like an encoded `KeyValue`, so that it is sorted.
    [vec![0x0a, 1], vec![random.random(); length]].concat().into()
}

/// Rows of the next revisions, some of which have several.
fn next_rows(random: &mut StdRng, from: i64, count: i64) -> Vec<(Revision, Bytes)> {
    let mut rows = Vec::new();
    for main in from..from + count {
        let subs = if random.random_ratio(1, 4) { 3 } else { 1 };
        rows.extend((0..subs).map(|sub| (Revision::new(main, sub), row(random))));
    }
    rows
}

#[test]
#[ignore = "slow"]
fn random_calls_and_power_cuts_match_a_map() {
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut fixture = Fixture::new();
        let mut merged = 0;
        for _ in 0..120 {
            let last = fixture.rows.last_key_value().map_or(0, |(at, _)| at.main);
            match random.random_range(0..23) {
                0..8 => {
                    let count = random.random_range(1..60);
                    fixture.append(
                        Revision::new(last + 1, 0),
                        next_rows(&mut random, last + 1, count),
                    );
                }
                // A checkpoint that was interrupted is written again.
                8 => {
                    let from = (last - random.random_range(0..40)).max(1);
                    fixture.append(Revision::new(from, 0), next_rows(&mut random, from, 5));
                }
                9..14 => {
                    let share = random.random_range(0.0..0.6);
                    let removed: Vec<Revision> = fixture
                        .rows
                        .keys()
                        .copied()
                        .filter(|_| random.random_bool(share))
                        .collect();
                    removed.into_iter().for_each(|at| fixture.remove(at));
                }
                14..17 => fixture.flush(),
                17 => {
                    for file in fixture.files.fragmented() {
                        assert!(fixture.files.rewrite(dir(), file).unwrap());
                    }
                    assert!(fixture.files.fragmented().is_empty());
                }
                18..22 => {
                    merged += usize::from(fixture.files.can_merge(u64::MAX));
                    fixture.files.merge_some(dir(), u64::MAX).unwrap();
                }
                _ => fixture.restart(random.random()),
            }
            fixture.check();
        }
        assert!(merged > 0, "seed {seed}");
        fixture.append(Revision::new(1 << 20, 0), next_rows(&mut random, 1 << 20, 1));
        fixture.flush();
        let on_disk = fixture.disk.list(&dir().join(VALUES_DIR)).unwrap().len();
        assert_eq!(on_disk, fixture.file_rows.len(), "only files that are needed are left");
    }
}

#[test]
#[ignore = "slow"]
fn scans_respect_their_bounds() {
    use Bound::{Excluded, Included, Unbounded};
    let mut fixture = Fixture::new();
    for from in [10, 20, 40] {
        let rows = (from..from + 5).flat_map(|main| [0, 1].map(|sub| Revision::new(main, sub)));
        fixture.append(Revision::new(from, 0), rows.map(|at| (at, key_of(at))).collect());
        fixture.flush();
    }
    let bounds: Vec<Bytes> = (8..46)
        .flat_map(|main| [key_of(Revision::new(main, 0)), key_of(Revision::new(main, 1))])
        .chain([
            Bytes::new(),
            Bytes::from("\x01"),
            Bytes::from(vec![0xF0]),
            Bytes::from(vec![0xFF]),
        ])
        .chain([key_of(Revision::new(21, 0)).slice(..9), key_of(Revision::new(21, 0)).slice(..12)])
        .collect();
    for low in &bounds {
        for high in &bounds {
            for low in [Included(&low[..]), Excluded(&low[..]), Unbounded] {
                for high in [Included(&high[..]), Excluded(&high[..]), Unbounded] {
                    let mut found = Vec::new();
                    let mut next = Some(low.map(Bytes::copy_from_slice));
                    while let Some(start) = next {
                        let step =
                            fixture.files.scan_step(start.as_ref().map(|key| &key[..]), high);
                        let step = step.unwrap();
                        found.extend(step.rows.into_iter().map(|(key, _)| key));
                        next = step.next;
                    }
                    let has = |key: &Bytes| {
                        (match low {
                            Included(low) => key[..] >= *low,
                            Excluded(low) => key[..] > *low,
                            Unbounded => true,
                        }) && match high {
                            Included(high) => key[..] <= *high,
                            Excluded(high) => key[..] < *high,
                            Unbounded => true,
                        }
                    };
                    let keys = fixture.rows.keys().map(|at| key_of(*at));
                    assert_eq!(found, keys.filter(has).collect::<Vec<_>>(), "{low:?} to {high:?}");
                }
            }
        }
    }
}

#[test]
fn many_small_files_become_one_and_removed_rows_free_their_space() {
    let mut fixture = Fixture::new();
    let mut random = StdRng::seed_from_u64(5);
    for main in 1..=64 {
        fixture.append(Revision::new(main, 0), next_rows(&mut random, main, 1));
        fixture.flush();
        fixture.merge_all();
    }
    fixture.flush();
    assert!(fixture.file_rows.len() < 2 * merge::SHORT_FILES, "{}", fixture.file_rows.len());
    let rows: Vec<Revision> = fixture.rows.keys().copied().collect();
    rows[..60].iter().for_each(|at| fixture.remove(*at));
    fixture.merge_all();
    fixture.flush();
    let size = |name: &String| fixture.disk.file(&dir().join(VALUES_DIR).join(name)).unwrap().len();
    let on_disk: usize = fixture.disk.list(&dir().join(VALUES_DIR)).unwrap().iter().map(size).sum();
    let live: usize = fixture.rows.values().map(Bytes::len).sum();
    assert!(on_disk < 2 * live + 1000, "{on_disk} bytes for {live}");
    fixture.restart(1);
    fixture.check();
}

#[test]
fn a_row_takes_16_bytes_of_memory_and_8_if_revisions_are_consecutive() {
    for (step, bytes) in [(2, 16), (1, 8)] {
        let mut fixture = Fixture::new();
        let row = |n: i64| (Revision::new(n * step, 0), Bytes::from("v"));
        for from in [1, 5001, 10_001] {
            fixture.append(row(from).0, (from..from + 5000).map(row).collect());
            fixture.flush();
        }
        assert_eq!(fixture.files.memory_bytes(), 15_000 * bytes);
        fixture.restart(1);
        assert_eq!(fixture.files.memory_bytes(), 15_000 * bytes);
    }
}

#[test]
fn damage_is_detected_when_the_files_are_opened() {
    let mut fixture = Fixture::new();
    let mut random = StdRng::seed_from_u64(7);
    fixture.append(Revision::new(1, 0), next_rows(&mut random, 1, 50));
    fixture.flush();
    let path = path_of(dir(), 0);
    let content = fixture.disk.file(&path).unwrap();
    let row_bytes: usize = fixture.rows.values().map(|body| body.len() + CRC_BYTES).sum();
    let damaged = |change: &dyn Fn(&mut Vec<u8>)| {
        let disk = fixture.disk.copy();
        let mut content = content.clone();
        change(&mut content);
        disk.set_file(&path, content);
        matches!(open(&disk, &fixture.file_rows), Err(OpenError::Damaged(_)))
    };
    assert!(!damaged(&|_| {}));
    for at in row_bytes..content.len() {
        assert!(damaged(&|content| content[at] ^= 1), "the footer, at {at}");
    }
    for length in [0, 1, row_bytes, content.len() - 1] {
        assert!(damaged(&|content| content.truncate(length)), "cut to {length}");
    }
    for (at, body) in &fixture.rows {
        assert!(checked_body(*at, body).is_err(), "a row without its CRC");
    }
    let disk = fixture.disk.copy();
    disk.delete_file(&path);
    assert!(matches!(open(&disk, &fixture.file_rows), Err(OpenError::Damaged(_))));
    // A row that the store has and the files lack.
    let files = open(&fixture.disk, &fixture.file_rows).unwrap();
    let mut rows = fixture.rows.clone();
    rows.insert(Revision::new(99, 0), Bytes::new());
    assert!(!compare(&files, &rows));
}

#[test]
#[ignore = "slow"]
fn large_files_are_merged_if_there_are_too_many() {
    let mut fixture = Fixture::new();
    // Too long for a short file.
    let body = Bytes::from(vec![7; 4 << 20]);
    let mut merged = false;
    for main in 1..=merge::FILES_MAX as i64 + 8 {
        fixture.append(Revision::new(main, 0), vec![(Revision::new(main, 0), body.clone())]);
        fixture.flush();
        let has_too_many_files = fixture.file_rows.len() > merge::FILES_MAX;
        assert_eq!(fixture.files.can_merge(u64::MAX), has_too_many_files, "{main}");
        merged |= has_too_many_files;
        fixture.merge_all();
        assert!(fixture.file_rows.len() <= merge::FILES_MAX);
    }
    assert!(merged);
    fixture.check();
}

#[test]
fn rows_of_neighbouring_keys_are_neighbours_also_after_a_merge() {
    let key = |main: i64| (main * 37 % 251) as u8;
    let mut fixture = Fixture::new();
    let rows = (1..=250).map(|main| (Revision::new(main, 0), vec![0x0a, 1, key(main)].into()));
    fixture.append(Revision::new(1, 0), rows.collect());
    fixture.flush();
    let check = |fixture: &Fixture| {
        let place = |at: &Revision| place_of(&fixture.files.files(), *at).unwrap();
        let mut places: Vec<RowPlace> = fixture.rows.keys().map(place).collect();
        places.sort_by_key(|place| key(place.at.main));
        assert!(places.windows(2).all(|pair| pair[0].end == pair[1].start));
    };
    check(&fixture);
    (1..200).for_each(|main| fixture.remove(Revision::new(main, 0)));
    fixture.merge_all();
    check(&fixture);
}

#[test]
fn files_of_another_format_are_not_called_damaged() {
    let file_rows = FileRows::from([(file_row(0), Bytes::from(vec![0; 12]))]);
    assert!(matches!(open(&SimulatedDisk::new(), &file_rows), Err(OpenError::OtherFormat)));
}

/// On a nearly full disk, files without rows are still removed.
#[test]
fn a_merge_copies_no_more_than_its_limit() {
    let mut fixture = Fixture::new();
    let at = |main| Revision::new(main, 0);
    for first in [1, 11] {
        let rows = (first..first + 10).map(|main| (at(main), Bytes::from(vec![7; 1000])));
        fixture.append(at(first), rows.collect());
        fixture.flush();
    }
    (1..19).for_each(|main| fixture.remove(at(main)));
    assert!(fixture.files.can_merge(0));
    fixture.files.merge_some(dir(), 0).unwrap();
    fixture.flush();
    let row_bytes: Vec<u32> = fixture.files.files().iter().map(ValueFile::row_bytes).collect();
    assert_eq!(row_bytes, [10 * (1000 + CRC_BYTES as u32)]);
    assert!(!fixture.files.can_merge(2000) && fixture.files.can_merge(3000));
    fixture.check();
}

#[test]
fn files_with_few_removed_rows_are_merged_if_the_disk_is_short_of_space() {
    let mut fixture = Fixture::new();
    let at = |main| Revision::new(main, 0);
    for first in [1, 11, 21] {
        let rows = (first..first + 10).map(|main| (at(main), Bytes::from(vec![7; 1000])));
        fixture.append(at(first), rows.collect());
        fixture.flush();
    }
    (1..31).filter(|main| main % 10 > 5).for_each(|main| fixture.remove(at(main)));
    assert!(!fixture.files.can_merge(u64::MAX));
    assert!(fixture.files.can_merge(7000));
    fixture.files.merge_some(dir(), 7000).unwrap();
    fixture.flush();
    assert_eq!(fixture.files.files()[0].row_bytes(), 6 * (1000 + CRC_BYTES as u32));
    fixture.check();
}

#[test]
fn a_merge_gives_up_wherever_the_disk_becomes_full() {
    let mut fixture = Fixture::new();
    let at = |main| Revision::new(main, 0);
    fixture.append(at(1), (1..11).map(|main| (at(main), Bytes::from(vec![7; 1000]))).collect());
    fixture.flush();
    fixture.remove(at(3));
    let file = fixture.files.fragmented()[0];
    // The second write is that of the footer.
    let calls = [
        (Call::Create, 0),
        (Call::Write, 0),
        (Call::Write, 1),
        (Call::Sync, 0),
        (Call::SyncDir, 0),
    ];
    for (call, nth) in calls {
        fixture.disk.fail(call, nth, Failure::Error(libc::ENOSPC));
        assert!(!fixture.files.rewrite(dir(), file).unwrap(), "{call:?} {nth}");
        fixture.flush();
        assert_eq!(fixture.disk.list(&dir().join(VALUES_DIR)).unwrap().len(), 1);
        fixture.check();
    }
    assert!(fixture.files.rewrite(dir(), file).unwrap());
    fixture.flush();
    fixture.restart(1);
    assert!(fixture.files.fragmented().is_empty());
    fixture.check();
}
