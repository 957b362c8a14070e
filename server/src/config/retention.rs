//! When a snapshot file is due, and how much of the log and how many snapshot files are kept.
//!
//! kvd decides by bytes, because its snapshot files hold all data. etcd's options count entries and
//! files. They apply in addition if they differ from etcd's defaults, which installers pass to every
//! member.

use super::settings::{Settings, bytes};
use super::{Error, value};

/// Size of a snapshot file up to which `--snapshot-count` applies however little the log has grown.
const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Growth of the log in bytes after which a snapshot is due, if the data is small.
    pub snapshot_log_bytes: u64,
    /// Number of entries after which a snapshot is due earlier.
    pub snapshot_entries: Option<u64>,
    /// Number of snapshot files that are kept while the disk has room for them.
    pub snapshot_files: usize,
    /// Bytes of the log that are kept before the second newest snapshot, for members that lag.
    pub log_bytes: u64,
    /// Minimum number of entries that are kept before the newest snapshot.
    pub log_entries: u64,
    /// Minimum number of log files that are kept.
    pub log_files: u64,
}

/// Growth of the log since the last snapshot.
#[derive(Clone, Copy, Debug)]
pub struct LogGrowth {
    pub entries: u64,
    pub bytes: u64,
    /// True if less than three times the size of the data is free. A snapshot file needs twice.
    pub is_short_of_space: bool,
}

impl Retention {
    pub(super) fn parse(s: &Settings) -> Result<Retention, Error> {
        let count = |name| s.parse_changed(name, |text| value::integer(text, 0, i64::MAX));
        let files = |name| Ok(count(name)?.map(|n| if n == 0 { u64::MAX } else { n as u64 }));
        let (log_entries, log_files) = (count("snapshot-catchup-entries")?, files("max-wals")?);
        let is_counted = log_entries.is_some() || log_files.is_some();
        Ok(Retention {
            snapshot_log_bytes: bytes(s, "snapshot-log-bytes", 1 << 20, i64::MAX)?,
            snapshot_entries: count("snapshot-count")?.filter(|n| *n > 0).map(|n| n as u64),
            snapshot_files: files("max-snapshots")?.unwrap_or(0) as usize,
            log_bytes: match s.given("log-retention-bytes") {
                None if is_counted => 0,
                _ => bytes(s, "log-retention-bytes", 0, i64::MAX)?,
            },
            log_entries: log_entries.unwrap_or(0) as u64,
            log_files: log_files.unwrap_or(0),
        })
    }

    /// True if a snapshot of `data_bytes` is due. Large snapshots are spaced so that they write no
    /// more to the disk than the log does, unless the log would take the space that the file needs.
    pub fn is_snapshot_due(&self, growth: LogGrowth, data_bytes: u64) -> bool {
        let spacing = if growth.is_short_of_space { data_bytes / 2 } else { 2 * data_bytes };
        let has_entries = self.snapshot_entries.is_some_and(|entries| growth.entries >= entries);
        growth.bytes > self.snapshot_log_bytes.max(spacing)
            || (has_entries && data_bytes <= growth.bytes.max(SMALL_SNAPSHOT_BYTES))
    }
}
