//! Fails every call to the disk, one at a time: no acknowledged entry is lost, and nothing is
//! acknowledged after the failure.
//!
//! A full disk fails the preparation of the next segment before it fails the log, and the log
//! recovers when space is freed.

use crate::disk::{Call, Failure};

use super::model::{Driver, SEGMENT, contents, expect_one_of};
use super::*;

const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// Runs the script with one planned failure and checks the result. Returns whether the call was
/// reached, and whether the log failed.
fn run(call: Call, nth: u64, failure: Failure) -> (bool, bool) {
    let context = format!("{call:?} {nth} {failure:?}");
    let disk = SimulatedDisk::new();
    disk.fail(call, nth, failure);
    let Ok(driver) = Driver::open(&disk, options(SEGMENT, 1 << 20)) else {
        // Failed while the log was created: nothing was acknowledged, and the next start creates
        // it.
        let fixture = open(&disk.process_killed()).unwrap();
        assert!(fixture.recovered.created, "{context}");
        return (true, true);
    };
    driver.run_script();
    driver.wal.close();
    let failed = !driver.fatals.lock().unwrap().is_empty();
    let reports = driver.reports.lock().unwrap().clone();
    let states = driver.states.lock().unwrap().clone();
    if failed {
        let fatals = driver.fatals.lock().unwrap();
        assert_eq!(fatals.len(), 1, "{context}: one fatal error is one message");
        assert!(fatals[0].contains("/wal/0000"), "{context}: names the file: {}", fatals[0]);
        let first = reports.iter().position(|(_, ok)| !ok).expect("what was queued fails");
        assert!(reports[first..].iter().all(|(_, ok)| !ok), "{context}: success after failure");
    } else {
        assert!(reports.iter().all(|(_, ok)| *ok), "{context}");
    }
    let calls = states.len();
    assert!(reports.len() * 2 > calls / 8, "{context}: every call is answered");
    let acknowledged = driver.acknowledged();
    let found = contents(&disk.process_killed()).unwrap_or_else(|e| panic!("{context}: {e}"));
    expect_one_of(&found, &states[acknowledged..], &context);
    for seed in 0..3 {
        let found = contents(&disk.power_cut(seed)).unwrap_or_else(|e| panic!("{context}: {e}"));
        expect_one_of(&found, &states[acknowledged..], &context);
        // The log found by a start is durable, including data that was only in memory after a
        // failed sync.
        let restarted = disk.process_killed();
        let found = contents(&restarted).unwrap();
        let again = contents(&restarted.power_cut(seed)).unwrap();
        assert_eq!(found, again, "{context}");
    }
    let reached = disk.count(call) > nth;
    (reached, failed)
}

/// Fails each call of one kind in turn, until the script makes no more of them. Returns how often
/// the log failed.
fn run_all(call: Call, failure: Failure) -> u64 {
    let mut failures = 0;
    for nth in 0.. {
        let (reached, failed) = run(call, nth, failure);
        failures += u64::from(failed);
        if !reached {
            return failures;
        }
    }
    failures
}

#[test]
fn a_failed_write_ends_the_log() {
    assert!(run_all(Call::Write, Failure::Error(EIO)) > 20);
    assert!(run_all(Call::Write, Failure::Error(ENOSPC)) > 20);
    assert!(run_all(Call::Write, Failure::ShortThenError(ENOSPC)) > 20);
}

#[test]
fn a_failed_sync_ends_the_log() {
    assert!(run_all(Call::Sync, Failure::Error(EIO)) > 20);
    assert!(run_all(Call::Sync, Failure::Error(ENOSPC)) > 20);
}

#[test]
fn a_short_write_is_continued() {
    assert_eq!(run_all(Call::Write, Failure::Short), 0);
}

#[test]
fn failed_directory_operations_lose_nothing() {
    for call in [Call::Create, Call::Rename, Call::Remove, Call::SyncDir] {
        run_all(call, Failure::Error(EIO));
        run_all(call, Failure::Error(ENOSPC));
    }
}

#[test]
fn a_failed_log_refuses_everything() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    assert!(log.append(entries(1, 1..3)));
    log.wal.wait_spare();
    disk.fail(Call::Sync, 0, Failure::Error(EIO));
    assert!(!log.append(entries(1, 3..4)));
    let syncs = disk.count(Call::Sync);
    assert!(!log.append(entries(1, 4..5)));
    assert!(!log.vote(b"vote"));
    assert!(!log.wal.wait_flushed(3));
    assert!(log.wal.wait_flushed(2));
    log.wal.truncate_after(1);
    log.wal.purge(id(1, 1));
    log.wal.close();
    assert_eq!(disk.count(Call::Sync), syncs, "a sync is never tried again");
    assert_eq!(log.fatals.lock().unwrap().len(), 1);
}

#[test]
fn a_full_disk_is_reported_before_the_log_fails() {
    let disk = SimulatedDisk::new();
    // Space for two segments, but not for a third.
    disk.set_capacity(Some(SEGMENT * 2 + 1000));
    let log = open_with(Arc::new(disk.clone()), dir(), options(SEGMENT, 0)).unwrap();
    assert!(log.wal.wait_spare());
    assert!(log.wal.remaining_space().spare_ready);
    let mut next = 1;
    while log.wal.remaining_space().spare_ready {
        assert!(log.append(entries(1, next..next + 1)));
        log.wal.wait_spare();
        next += 1;
    }
    let space = log.wal.remaining_space();
    assert!(space.bytes_left_in_segment > SEGMENT / 2, "{space:?}");
    assert!(space.spare_failure.is_some(), "{space:?}");
    // A failed attempt frees its space.
    log.wal.retry_spare();
    assert!(!log.wal.wait_spare());
    let used: usize = disk
        .list(dir())
        .unwrap()
        .iter()
        .map(|name| disk.file(&dir().join(name)).unwrap().len())
        .sum();
    assert_eq!(used as u64, SEGMENT * 2);

    disk.set_capacity(Some(SEGMENT * 3));
    log.wal.retry_spare();
    assert!(log.wal.wait_spare());
    assert_eq!(log.wal.remaining_space().spare_failure, None);
    for index in next..next + 20 {
        assert!(log.append(entries(1, index..index + 1)));
    }
    assert_eq!(log.entries(), entries(1, 1..next + 20));
    assert!(log.fatals.lock().unwrap().is_empty());
}

#[test]
fn a_purge_frees_space_for_new_segments() {
    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(SEGMENT * 3));
    let log = open_with(Arc::new(disk.clone()), dir(), options(SEGMENT, 0)).unwrap();
    let mut next = 1;
    while log.wal.wait_spare() {
        assert!(log.append(entries(1, next..next + 1)));
        next += 1;
    }
    log.purge(next - 1);
    assert!(log.wal.wait_spare(), "{:?}", log.wal.remaining_space());
    assert!(log.append(entries(1, next..next + 1)));
    assert_eq!(log.entries(), entries(1, next..next + 1));
}

#[test]
fn a_log_stopped_by_a_full_disk_restarts_with_free_space() {
    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(SEGMENT * 2));
    let log = open_with(Arc::new(disk.clone()), dir(), options(SEGMENT, 0)).unwrap();
    let mut next = 1;
    while log.append(entries(1, next..next + 1)) {
        next += 1;
    }
    let fatals = log.fatals.lock().unwrap().clone();
    assert_eq!(fatals.len(), 1);
    assert!(fatals[0].contains("create the log segment"), "{fatals:?}");
    drop(log);
    let disk = disk.process_killed();
    disk.set_capacity(Some(SEGMENT * 4));
    let log = open_with(Arc::new(disk), dir(), options(SEGMENT, 0)).unwrap();
    assert_eq!(log.entries(), entries(1, 1..next));
    assert!(log.append(entries(1, next..next + 30)));
}

#[test]
fn a_limited_number_of_segment_files_is_recycled() {
    let disk = SimulatedDisk::new();
    let log = open_with(Arc::new(disk.clone()), dir(), options(SEGMENT, 0)).unwrap();
    let mut next = 1;
    for _ in 0..10 {
        assert!(log.append(entries(1, next..next + 100)));
        next += 100;
        log.purge(next - 1);
        assert!(log.wal.wait_spare());
        let names = disk.list(dir()).unwrap();
        assert!(names.len() <= 2 + RECYCLED_MAX, "{names:?}");
    }
    assert!(log.wal.stats().segments > 20);
    assert!(log.wal.stats().segments_recycled > 10);
    drop(log);
    let log = open_with(Arc::new(disk.clone()), dir(), options(SEGMENT, 0)).unwrap();
    assert_eq!(log.recovered.purged, Some(id(1, next - 1)));
    assert_eq!(log.entries(), []);
    let names = disk.list(dir()).unwrap();
    assert!(names.iter().any(|name| name.starts_with("recycled-")), "{names:?}");
}
