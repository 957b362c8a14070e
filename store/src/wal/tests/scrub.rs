//! A scrub finds what a start would find, and the log gets rid of it.

use super::*;

const LAST: u64 = 120;

/// An open log of several segments.
fn open_log() -> (SimulatedDisk, Fixture) {
    let disk = SimulatedDisk::new();
    disk.record_events();
    let fixture = open(&disk).unwrap();
    for index in 1..=LAST {
        assert!(fixture.append(entries(1, index..index + 1)));
    }
    assert!(fixture.vote(b"me") && fixture.wal.wait_spare());
    (disk, fixture)
}

fn current_sequence(wal: &Wal) -> u32 {
    wal.lock().segments.back().unwrap().sequence()
}

fn flip(disk: &SimulatedDisk, sequence: u32, offset: usize) {
    let file = disk.open(&segment_path(sequence)).unwrap();
    let mut byte = [0];
    file.read_at(&mut byte, offset as u64).unwrap();
    file.write_at(&[byte[0] ^ 1], offset as u64).unwrap();
    file.sync().unwrap();
}

#[test]
fn an_intact_log_is_read_completely_and_not_written() {
    let (disk, fixture) = open_log();
    let before = disk.events().len();
    let mut read = 0;
    assert!(fixture.wal.scrub(&mut |bytes| read += bytes).unwrap().is_empty());
    assert!(fixture.wal.retire_damaged() && fixture.wal.damaged_upto().is_none());
    assert!(read >= fixture.wal.bytes_written(), "{read}");
    assert_eq!(disk.events().len(), before);
}

#[test]
fn damage_in_any_segment_is_found_and_retired() {
    let current = current_sequence(&open_log().1.wal);
    assert!(current >= 3);
    // In the header, and in the first sector of records.
    for (sequence, offset) in (1..=current).flat_map(|it| [(it, 20), (it, 600)]) {
        let (disk, fixture) = open_log();
        flip(&disk, sequence, offset);
        assert!(open(&disk.copy()).is_err(), "{sequence} {offset}");

        let wal = &fixture.wal;
        assert_eq!(wal.scrub(&mut |_| {}).unwrap().len(), 1, "{sequence} {offset}");
        assert!(!wal.retire_damaged() && fixture.vote(b"me"));
        let upto = wal.damaged_upto().unwrap();
        fixture.purge(upto);
        assert!(wal.retire_damaged() && wal.scrub(&mut |_| {}).unwrap().is_empty());

        let reused = format!("recycled-{sequence:08x}.tmp");
        assert!(!disk.list(dir()).unwrap().contains(&reused));
        let reopened = open(&disk.power_cut(0)).unwrap();
        assert_eq!(reopened.entries(), entries(1, upto + 1..LAST + 1));
        assert_eq!(reopened.recovered.vote.as_deref(), Some(&b"two"[..]));
    }
}

#[test]
fn a_scrub_beside_writes_and_purges_finds_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let fixture = open_with(Arc::new(RealDisk), folder.path(), options(8192, 0)).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 1..400 {
                assert!(fixture.append(entries(1, index..index + 1)));
                if index % 100 == 0 {
                    fixture.wal.purge(id(1, index - 10));
                }
            }
        });
        while !writer.is_finished() {
            let found = fixture.wal.scrub(&mut |_| {}).unwrap();
            assert!(found.is_empty(), "{found:?}");
        }
    });
}

#[test]
fn the_size_of_a_lost_end_includes_everything_behind_the_damage() {
    let (disk, fixture) = open_log();
    let current = current_sequence(&fixture.wal);
    fixture.wal.close();
    let lost_bytes = |disk: &SimulatedDisk| {
        let readable = read_damaged(disk, dir(), LogId::default(), &mut |_| {}).unwrap();
        bytes_after_entry(disk, dir(), readable.last.index)
    };
    assert!(lost_bytes(&disk).unwrap() <= 1024);

    let early = disk.copy();
    flip(&early, 1, 4096);
    assert!(lost_bytes(&early).unwrap() >= u64::from(current - 2) * 7000 + 3500);

    // Nothing shows how much a missing segment had.
    for missing in [vec![1], vec![2], vec![current, current + 1]] {
        let without = disk.copy();
        missing.iter().for_each(|sequence| without.delete_file(&segment_path(*sequence)));
        assert_eq!(lost_bytes(&without), None, "{missing:?}");
    }
}
