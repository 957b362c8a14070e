//! The names of backups, and the choice of those that are kept.
//!
//! A name is `kvd-CLUSTER-TIME-rREVISION.db`, such as `kvd-8a3c41f07b22d9e5-20270301T060000Z-r5120.db`.
//! An encrypted backup ends with `.db.age`. FAT accepts the name, and `ls` sorts it by time.

use std::collections::BTreeSet;

use chrono::{DateTime, NaiveDateTime};
use serde::{Deserialize, Serialize};

use crate::config::BackupsKept;

pub(super) const NAME_PREFIX: &str = "kvd-";
pub const ENCRYPTED_SUFFIX: &str = ".age";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// 1970 began on a Thursday, and a week begins on a Monday.
const FIRST_WEEK_OFFSET: i64 = 3 * DAY;

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct BackupFile {
    pub cluster_id: u64,
    /// Unix time in seconds.
    pub time: i64,
    pub revision: i64,
    pub bytes: u64,
    #[serde(default)]
    pub is_encrypted: bool,
}

impl BackupFile {
    pub fn name(&self) -> String {
        let time = DateTime::from_timestamp(self.time, 0).unwrap_or_default().format(TIME_FORMAT);
        let suffix = if self.is_encrypted { ENCRYPTED_SUFFIX } else { "" };
        format!("{NAME_PREFIX}{:x}-{time}-r{}.db{suffix}", self.cluster_id, self.revision)
    }

    pub fn parse(name: &str, bytes: u64) -> Option<BackupFile> {
        let plain = name.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(name);
        let mut parts = plain.strip_prefix(NAME_PREFIX)?.strip_suffix(".db")?.split('-');
        let cluster_id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let time = NaiveDateTime::parse_from_str(parts.next()?, TIME_FORMAT).ok()?;
        let revision = parts.next()?.strip_prefix('r')?.parse().ok()?;
        let file = BackupFile {
            cluster_id,
            time: time.and_utc().timestamp(),
            revision,
            bytes,
            is_encrypted: plain != name,
        };
        (file.name() == name).then_some(file)
    }
}

/// Returns the backups among files, of which each has its name and its size.
pub(super) fn newest_first(sizes: Vec<(String, u64)>) -> Vec<BackupFile> {
    let mut files: Vec<_> =
        sizes.iter().filter_map(|(name, bytes)| BackupFile::parse(name, *bytes)).collect();
    files.sort_by_key(|file| std::cmp::Reverse((file.time, file.revision)));
    files
}

/// Returns the positions of the backups to keep: the newest, and the last of each of the newest hours,
/// days and weeks that have one. `files` are newest first.
pub(super) fn to_keep(files: &[BackupFile], keep: BackupsKept) -> BTreeSet<usize> {
    let mut kept = BTreeSet::from([0]);
    for (count, seconds) in [(keep.hourly, HOUR), (keep.daily, DAY), (keep.weekly, 7 * DAY)] {
        let period =
            |position: usize| (files[position].time + FIRST_WEEK_OFFSET).div_euclid(seconds);
        let is_last =
            |position: &usize| *position == 0 || period(position - 1) != period(*position);
        kept.extend((0..files.len()).filter(is_last).take(count));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: &str) -> BackupFile {
        BackupFile::parse(&format!("kvd-a1-{time}Z-r7.db"), 0).unwrap()
    }

    #[test]
    fn only_the_names_of_backups_are_recognized() {
        assert_eq!(
            at("19700102T000001"),
            BackupFile {
                cluster_id: 0xa1,
                time: DAY + 1,
                revision: 7,
                bytes: 0,
                is_encrypted: false
            }
        );
        for end in ["r7.db.tmp", "r7-copy.db", "r07.db", "7.db"] {
            assert_eq!(
                BackupFile::parse(&format!("kvd-a1-19700102T000001Z-{end}"), 0),
                None,
                "{end}"
            );
        }
    }

    #[test]
    fn the_last_backup_of_each_period_is_kept() {
        // 2027-03-01 is a Monday.
        let files = [
            "20270302T123000",
            "20270302T120000",
            "20270302T060000",
            "20270301T180000",
            "20270301T000000",
            "20270228T235959",
            "20270222T000000",
            "20270101T000000",
        ]
        .map(at);
        let kept = |hourly, daily, weekly| {
            Vec::from_iter(to_keep(&files, BackupsKept { hourly, daily, weekly }))
        };
        assert_eq!(kept(0, 0, 0), [0]);
        assert_eq!(kept(2, 0, 0), [0, 2]);
        assert_eq!(kept(0, 4, 0), [0, 3, 5, 6]);
        assert_eq!(kept(0, 0, 9), [0, 5, 7]);
        assert_eq!(kept(2, 2, 2), [0, 2, 3, 5]);
    }
}
