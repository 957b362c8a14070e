//! Options for snapshots and for the length of the log.

use super::config;
use crate::config::LogGrowth;

const MIB: u64 = 1 << 20;

#[test]
fn the_defaults_of_etcd_change_nothing() {
    let given = "--snapshot-count=10000 --snapshot-catchup-entries=5000 --max-wals=5 \
                 --max-snapshots=5 --raft-read-timeout=5s --raft-write-timeout=5s";
    let (given, plain) = (config(given, ""), config("", ""));
    assert_eq!((given.retention, given.peer_timeouts), (plain.retention, plain.peer_timeouts));
}

#[test]
fn a_count_of_entries_makes_a_snapshot_due_earlier() {
    for (args, entries, log_bytes, data_bytes, is_due) in [
        ("", 1_000_000, 64 * MIB, 0, false),
        ("", 1, 65 * MIB, 32 * MIB, true),
        ("", 1, 65 * MIB, 33 * MIB, false),
        ("--snapshot-count=0", 1_000_000, MIB, 0, false),
        ("--snapshot-count=100", 99, MIB, 0, false),
        ("--snapshot-count=100", 100, 1000, MIB, true),
        ("--snapshot-count=100", 100, 9 * MIB, 10 * MIB, false),
        ("--snapshot-count=100", 100, 10 * MIB, 10 * MIB, true),
        ("--snapshot-count=100", 1, 65 * MIB, 0, true),
    ] {
        let growth = LogGrowth { entries, bytes: log_bytes, is_short_of_space: false };
        let found = config(args, "").retention.is_snapshot_due(growth, data_bytes);
        assert_eq!(found, is_due, "{args} {growth:?} {data_bytes}");
    }
}

#[test]
fn snapshots_are_due_earlier_if_the_disk_is_short_of_space() {
    let retention = config("", "").retention;
    let growth = |bytes| LogGrowth { entries: 1, bytes, is_short_of_space: true };
    assert!(!retention.is_snapshot_due(growth(100 * MIB), 200 * MIB));
    assert!(retention.is_snapshot_due(growth(101 * MIB), 200 * MIB));
    assert!(!retention.is_snapshot_due(growth(64 * MIB), MIB));
}

#[test]
fn counts_replace_the_default_length_of_the_log() {
    for (args, kept) in [
        ("", (16 * MIB, 0, 0)),
        ("--experimental-snapshot-catchup-entries=7", (0, 7, 0)),
        ("--max-wals=3", (0, 0, 3)),
        ("--max-wals=0 --log-retention-bytes=16MiB", (16 * MIB, 0, u64::MAX)),
    ] {
        let found = config(args, "").retention;
        assert_eq!((found.log_bytes, found.log_entries, found.log_files), kept, "{args}");
    }
}
