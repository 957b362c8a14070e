//! Free disk space. A part of it is reserved for the log, because a member that cannot write its log stops.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use store::mvcc::Store;
use store::wal::Wal;

/// Free disk space that snapshot files and checkpoints do not use, besides the log's next segment.
const LOG_MARGIN_BYTES: u64 = 2 << 20;

/// The disks of the data directory and of the log, which are mostly the same.
#[derive(Clone)]
pub struct Space {
    dir: PathBuf,
    log_dir: PathBuf,
    wal: Wal,
    /// Bytes that stay free in addition to the log's next segment.
    margin: u64,
}

/// Error: there is not enough free disk space.
#[derive(Clone, Debug, thiserror::Error)]
#[error("not enough disk space at {}: {needed} bytes must be free, {free} are", dir.display())]
pub struct NoRoom {
    dir: PathBuf,
    /// Includes what the log needs next.
    needed: u64,
    free: u64,
}

/// Most that a checkpoint rewrites of the engine's keys when it removes rows.
const REWRITTEN_KEY_BYTES_MAX: u64 = 32 << 20;

/// Upper bound for the disk space that a checkpoint needs, without merges of value files.
pub fn checkpoint_bytes(store: &Store) -> u64 {
    2 * store.sizes().recent_bytes + store.engine_stats().key_bytes.min(REWRITTEN_KEY_BYTES_MAX)
}

/// Free bytes and size of a disk.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    pub free: u64,
    pub size: u64,
}

impl Disk {
    fn of(dir: &Path) -> Option<Self> {
        let stat = rustix::fs::statvfs(dir).ok()?;
        Some(Self { free: stat.f_bavail * stat.f_frsize, size: stat.f_blocks * stat.f_frsize })
    }
}

/// Level of the free space on the disk of the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DiskLevel {
    #[default]
    Sufficient,
    /// Less than twice the reserve is free: the operator is warned.
    Low,
    /// Only the reserve is left, which is the log's: writes that grow the data are refused.
    Full,
}

impl DiskLevel {
    /// Returns the level at `free` bytes. A level ends only when an eighth more than its bound is
    /// free, so that a disk at the bound does not alternate between two levels.
    fn next(self, free: u64, reserve: u64) -> Self {
        let is = |level: Self, bound: u64| {
            let margin = if self >= level { bound / 8 } else { 0 };
            free < bound.saturating_add(margin)
        };
        if is(Self::Full, reserve) {
            Self::Full
        } else if is(Self::Low, reserve.saturating_mul(LOW_RESERVES)) {
            Self::Low
        } else {
            Self::Sufficient
        }
    }
}

/// Free space below which a disk is low, in multiples of the reserve. `kvctl doctor` has the same bound.
const LOW_RESERVES: u64 = 2;

/// Returns the free bytes at which any level of a disk ends.
pub fn sufficient_bytes(reserve: u64) -> u64 {
    let low = reserve.saturating_mul(LOW_RESERVES);
    low.saturating_add(low / 8)
}

/// Last measurement of the data directory's disk by the maintenance thread. Reading it never waits
/// for the disk.
#[derive(Debug, Default)]
pub struct DiskGauge {
    free: AtomicU64,
    size: AtomicU64,
    reserve: AtomicU64,
    level: AtomicU8,
}

impl DiskGauge {
    /// Stores a measurement, and returns the levels before and after it. `is_refused`: the disk has
    /// no room for the log's next segment or for a checkpoint that is due, whatever the reserve is.
    pub fn update(&self, disk: Disk, reserve: u64, is_refused: bool) -> (DiskLevel, DiskLevel) {
        let before = self.level();
        let after = match is_refused {
            true => DiskLevel::Full,
            false => before.next(disk.free, reserve),
        };
        self.free.store(disk.free, Relaxed);
        self.size.store(disk.size, Relaxed);
        self.reserve.store(reserve, Relaxed);
        self.level.store(after as u8, Relaxed);
        (before, after)
    }

    pub fn level(&self) -> DiskLevel {
        match self.level.load(Relaxed) {
            level if level == DiskLevel::Full as u8 => DiskLevel::Full,
            level if level == DiskLevel::Low as u8 => DiskLevel::Low,
            _ => DiskLevel::Sufficient,
        }
    }

    pub fn is_full(&self) -> bool {
        self.level() == DiskLevel::Full
    }

    pub fn disk(&self) -> Disk {
        Disk { free: self.free.load(Relaxed), size: self.size.load(Relaxed) }
    }

    /// Free bytes below which the disk is low.
    pub fn low_bytes(&self) -> u64 {
        self.reserve().saturating_mul(LOW_RESERVES)
    }

    /// Free bytes that are kept for the log.
    pub fn reserve(&self) -> u64 {
        self.reserve.load(Relaxed)
    }
}

impl Space {
    pub fn new(dir: PathBuf, wal: Wal) -> Self {
        Self { log_dir: dir.clone(), dir, wal, margin: LOG_MARGIN_BYTES }
    }

    /// Sets the directory of the log, which may have a disk of its own.
    #[must_use]
    pub fn with_log_dir(mut self, log_dir: PathBuf) -> Self {
        self.log_dir = log_dir;
        self
    }

    /// True if the path is on the file system of the data or of the log.
    pub fn shares_disk_with(&self, path: &Path) -> bool {
        let device = |path: &Path| rustix::fs::stat(path).ok().map(|stat| stat.st_dev);
        device(path)
            .is_some_and(|it| [device(&self.dir), device(&self.log_dir)].contains(&Some(it)))
    }

    /// Returns the disk with less free space. `None` if no disk can be measured.
    pub fn disk(&self) -> Option<Disk> {
        let disks = [&self.dir, &self.log_dir].into_iter().filter_map(|dir| Disk::of(dir));
        disks.min_by_key(|disk| disk.free)
    }

    pub fn data_disk(&self) -> Option<Disk> {
        Disk::of(&self.dir)
    }

    /// Returns the free bytes that writing `bytes` needs.
    pub fn needed_bytes(&self, bytes: u64) -> u64 {
        bytes.saturating_add(self.log_bytes())
    }

    /// Checks that the data's disk has room for `bytes` beside what the log needs next. If the disk
    /// cannot be measured, the write is attempted.
    ///
    /// A separate disk for the log is not checked: if it is full, only a snapshot file frees space there.
    /// The log's needs always count, because two file systems may share their space.
    pub fn check(&self, bytes: u64) -> Result<(), NoRoom> {
        let Some(Disk { free, .. }) = Disk::of(&self.dir) else { return Ok(()) };
        let needed = self.needed_bytes(bytes);
        match free >= needed {
            true => Ok(()),
            false => Err(NoRoom { dir: self.dir.clone(), needed, free }),
        }
    }

    /// Limits the merges of value files to half of the space that the next checkpoint leaves.
    pub fn limit_merges(&self, store: &Store) {
        let free = Disk::of(&self.dir).map_or(u64::MAX, |disk| disk.free);
        store.limit_merges(
            free.saturating_sub(self.log_bytes()).saturating_sub(checkpoint_bytes(store)) / 2,
        );
    }

    /// Bytes that stay free for the log.
    fn log_bytes(&self) -> u64 {
        let is_ready = self.wal.remaining_space().spare_ready;
        self.margin.saturating_add(if is_ready { 0 } else { self.wal.segment_bytes() })
    }

    pub fn has_room(&self, bytes: u64) -> bool {
        self.check(bytes).is_ok()
    }

    #[cfg(test)]
    pub fn with_margin(mut self, margin: u64) -> Self {
        self.margin = margin;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_levels_have_hysteresis() {
        use DiskLevel::{Full, Low, Sufficient};
        let gauge = DiskGauge::default();
        let level = |free| gauge.update(Disk { free, size: 10_000 }, 800, false).1;
        let free = [1600, 1599, 1700, 1800, 1599, 800, 799, 800, 899, 900, 1600, 5000];
        let levels =
            [Sufficient, Low, Low, Sufficient, Low, Low, Full, Full, Full, Low, Low, Sufficient];
        assert_eq!(free.map(level), levels);
        assert_eq!(gauge.update(gauge.disk(), 800, true), (Sufficient, Full));
        assert!(gauge.is_full());
    }
}
