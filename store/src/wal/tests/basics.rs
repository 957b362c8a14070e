//! Tests the log without faults.

use super::*;

#[test]
fn appended_entries_are_read_back() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    assert_eq!(log.recovered, Recovered { created: true, ..Recovered::default() });
    assert!(log.vote(b"vote one"));
    for index in (1..200).step_by(3) {
        assert!(log.append(entries(1, index..index + 3)));
    }
    log.wal.save_committed(id(1, 150));
    assert_eq!(log.wal.flushed_index(), 201);
    let all = log.entries();
    assert_eq!(all, entries(1, 1..202));
    log.wal.close();

    let log = open(&disk).unwrap();
    let expected = Recovered {
        vote: Some(Bytes::from_static(b"vote one")),
        committed: Some(id(1, 150)),
        last: Some(id(1, 201)),
        ..Recovered::default()
    };
    assert_eq!(log.recovered, expected);
    assert_eq!(log.entries(), all);
}

#[test]
fn evicted_entries_are_read_from_the_disk() {
    let log = open(&SimulatedDisk::new()).unwrap();
    assert!(log.append(entries(1, 1..101)));
    log.wal.evict(60);
    assert!(!log.wal.is_in_memory(60) && log.wal.is_in_memory(61));
    assert_eq!(log.entries(), entries(1, 1..101));
    log.wal.evict(u64::MAX);
    assert!(!log.wal.is_in_memory(100));
    assert!(log.append(entries(1, 101..111)));
    assert_eq!(log.entries(), entries(1, 1..111));
}

#[test]
fn entries_are_read_back_from_a_real_disk() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("wal");
    for round in 0..3 {
        let log = open_with(Arc::new(RealDisk), &path, options(64 << 10, 1000)).unwrap();
        let begin = round * 500 + 1;
        assert_eq!(log.entries(), entries(1, 1..begin));
        for index in (begin..begin + 500).step_by(50) {
            assert!(log.append(entries(1, index..index + 50)));
        }
        assert_eq!(log.entries(), entries(1, 1..begin + 500));
    }
}

#[test]
fn truncated_entries_stay_removed() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    assert!(log.append(entries(1, 1..101)));
    log.wal.truncate_after(40);
    assert_eq!(log.wal.last(), Some(id(1, 40)));
    assert_eq!(log.wal.flushed_index(), 40);
    assert!(log.append(entries(2, 41..61)));
    let all: Vec<_> = entries(1, 1..41).into_iter().chain(entries(2, 41..61)).collect();
    assert_eq!(log.entries(), all);
    assert_eq!(log.wal.log_id(61).unwrap(), None);
    drop(log);

    let log = open_with(Arc::new(disk.clone()), dir(), options(8192, 0)).unwrap();
    assert_eq!(log.entries(), all);
    log.wal.truncate_after(0);
    assert_eq!(log.wal.last(), None);
    assert!(log.append(entries(3, 1..3)));
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(log.entries(), entries(3, 1..3));
}

#[test]
fn purged_segments_are_recycled() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    for index in 1..1000 {
        assert!(log.append(entries(1, index..index + 1)));
        if index % 100 == 0 {
            log.wal.purge(id(1, index - 10));
            assert!(log.wal.wait_spare());
        }
    }
    assert!(log.wal.read(890, 891, 100).is_err(), "purged");
    assert_eq!(log.wal.log_id(890).unwrap(), Some(id(1, 890)));
    assert_eq!(log.wal.log_id(889).unwrap(), None);
    assert_eq!(log.entries(), entries(1, 891..1000));
    drop(log);
    let names = disk.list(dir()).unwrap();
    assert!(names.len() < 12, "{names:?}");
    let log = open(&disk).unwrap();
    assert_eq!(log.recovered.purged, Some(id(1, 890)));
    assert_eq!(log.entries(), entries(1, 891..1000));
}

#[test]
fn the_size_of_the_entries_after_an_index_is_known() {
    let log = open_with(Arc::new(SimulatedDisk::new()), dir(), options(1 << 20, 0)).unwrap();
    let entry = |index| vec![(id(1, index), Bytes::from(vec![7; 10_000]))];
    (1..1000).for_each(|index| assert!(log.append(entry(index))));
    assert_eq!(log.wal.entry_before(999, 11_000_000), 0);
    for (upto, entries) in [(999, 10), (999, 500), (700, 600), (200, 1)] {
        let found = log.wal.entry_before(upto, entries * 10_000);
        // Ends of segments stay unused, and only some positions are indexed.
        let (least, most) = (entries * 97 / 100, entries + 16);
        assert!((least..=most).contains(&(upto - found)), "{upto} {entries} {found}");
    }
    for (index, entries) in [(0, 999), (1, 998), (500, 499), (999, 0)] {
        let bytes = log.wal.bytes_after(index);
        let (least, most) = (entries * 10_000, (entries * 103 / 100 + 16) * 10_000);
        assert!((least..=most).contains(&bytes), "{index}: {bytes}");
    }
}

#[test]
fn a_purge_beyond_the_end_resets_the_log() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    assert!(log.append(entries(1, 1..300)));
    log.wal.purge(id(4, 1000));
    assert_eq!(log.wal.last(), Some(id(4, 1000)));
    assert!(log.append(entries(5, 1001..1010)));
    assert!(log.wal.wait_spare());
    assert_eq!(log.entries(), entries(5, 1001..1010));
    drop(log);
    let log = open_with(Arc::new(disk), dir(), options(8192, 0)).unwrap();
    assert_eq!(log.recovered.purged, Some(id(4, 1000)));
    assert_eq!(log.entries(), entries(5, 1001..1010));
}

#[test]
fn a_record_larger_than_a_segment_gets_its_own_segment() {
    let disk = SimulatedDisk::new();
    let large = Bytes::from(vec![7; 100_000]);
    let log = open_with(Arc::new(disk.clone()), dir(), options(8192, 0)).unwrap();
    assert!(log.append(entries(1, 1..10)));
    assert!(log.append(vec![(id(1, 10), large.clone()), entry(1, 11)]));
    assert!(log.append(entries(1, 12..200)));
    let mut expected = entries(1, 1..200);
    expected[9].1 = large;
    assert_eq!(log.entries(), expected);
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(log.entries(), expected);
    log.purge(199);
    assert!(log.wal.retained_bytes() < 8192);
}

#[test]
fn new_segments_are_filled_with_zeroes_only_while_groups_are_small() {
    const SEGMENT_BYTES: u64 = 1 << 20;
    let disk = SimulatedDisk::new();
    let open = |disk| open_with(Arc::new(disk), dir(), options(SEGMENT_BYTES, 0)).unwrap();
    let (log, mut all) = (open(disk.clone()), Vec::new());
    // Returns the number of writes that prepare the segment after the next one.
    let mut fill_segment = |group_bytes: usize| {
        let other_writes = || {
            assert!(log.wal.wait_spare());
            disk.count(crate::disk::Call::Write) - log.wal.stats().writes
        };
        let (before, segments) = (other_writes(), log.wal.stats().segments);
        while log.wal.stats().segments == segments {
            all.push((id(1, all.len() as u64 + 1), Bytes::from(vec![7; group_bytes])));
            assert!(log.append(all[all.len() - 1..].to_vec()));
        }
        other_writes() - before
    };
    // The header, with or without zeroes in pieces of 64 KiB.
    assert_eq!([8 << 10, 100 << 10, 100 << 10, 8 << 10].map(&mut fill_segment), [17, 1, 1, 17]);
    assert!(open(disk.power_cut(1)).entries() == all);
}

#[test]
fn a_complete_segment_has_one_file_descriptor() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().canonicalize().unwrap();
    let log = open_with(Arc::new(RealDisk), &path, options(8192, 0)).unwrap();
    assert!((0..10).all(|group| log.append(entries(1, group * 10 + 1..group * 10 + 11))));
    let files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let paths = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    assert_eq!(paths.filter(|open| *open == path.join(segment::name(1))).count(), 1);
}
