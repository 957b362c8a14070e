//! The disk of a machine, with its file system.
//!
//! A sync of a file makes its content durable, and a sync of a directory its names. A power cut
//! keeps a random choice of the unsynced sectors, and the oldest of the unsynced changes of names,
//! as a file system with a journal does.

mod file;
mod names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use crate::ids::{CallResult, Errno};
use names::{Directory, NameChange};

pub use file::{File, PAGE};
pub use names::{Name, Rename};

pub type InodeId = usize;

pub const ROOT: InodeId = 0;
pub const DISK_BYTES: usize = 16 << 30;

/// The way in which the processes of a machine end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// SIGKILL: the machine keeps all that was written.
    Kill,
    /// Unsynced sectors are lost in any order.
    PowerCut,
    /// The same, and some sectors are written in part.
    TornPowerCut,
}

/// Range of the time that a sync takes.
pub type SyncTime = std::ops::RangeInclusive<Duration>;

#[derive(Clone)]
enum Inode {
    File(File),
    Directory(Directory),
}

/// All that is stored on a disk. A clone is an image of it.
#[derive(Clone)]
pub struct FileSystem {
    inodes: Vec<Inode>,
    /// Changes of names that are not durable, oldest first.
    journal: VecDeque<NameChange>,
    /// Sequence number of the last change.
    pub sequence: u64,
}

impl Default for FileSystem {
    fn default() -> Self {
        let inodes = vec![Inode::Directory(Directory::default())];
        Self { inodes, journal: VecDeque::new(), sequence: 0 }
    }
}

pub struct Disk {
    pub files: FileSystem,
    pub sync_time: SyncTime,
    /// Time at which all operations that have begun are complete.
    pub busy_until: Duration,
    /// Bytes that the files may take. Files of other programs take the rest of the disk.
    pub capacity: usize,
    /// True if syncs succeed and make nothing durable.
    pub ignores_syncs: bool,
    /// Number of changes and syncs so far.
    pub operations: u64,
    /// Crashes by the number of the operation before which they happen.
    pub planned_crashes: BTreeMap<u64, Crash>,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            files: FileSystem::default(),
            sync_time: Duration::ZERO..=Duration::ZERO,
            busy_until: Duration::ZERO,
            capacity: DISK_BYTES,
            ignores_syncs: false,
            operations: 0,
            planned_crashes: BTreeMap::new(),
        }
    }
}

impl FileSystem {
    pub fn file(&mut self, inode: InodeId) -> CallResult<&mut File> {
        match &mut self.inodes[inode] {
            Inode::File(file) => Ok(file),
            Inode::Directory(_) => Err(Errno(libc::EISDIR)),
        }
    }

    /// Returns the length of a file, or `None` for a directory.
    pub fn length(&self, inode: InodeId) -> Option<usize> {
        match &self.inodes[inode] {
            Inode::File(file) => Some(file.length()),
            Inode::Directory(_) => None,
        }
    }

    pub fn used_bytes(&self, inode: InodeId) -> usize {
        match &self.inodes[inode] {
            Inode::File(file) => file.length().next_multiple_of(PAGE),
            Inode::Directory(directory) => {
                directory.visible.values().map(|inode| self.used_bytes(*inode)).sum()
            }
        }
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }
}

impl Disk {
    pub fn free_bytes(&self) -> usize {
        self.capacity.saturating_sub(self.files.used_bytes(ROOT))
    }

    /// Returns the length up to which a file can grow, or `wanted` if that is less.
    fn possible_length(&mut self, inode: InodeId, wanted: usize) -> CallResult {
        let allocated = self.files.file(inode)?.length().next_multiple_of(PAGE);
        Ok(if wanted <= allocated { wanted } else { wanted.min(allocated + self.free_bytes()) })
    }

    /// Writes as much as the disk has space for.
    pub fn write(&mut self, inode: InodeId, offset: usize, bytes: &[u8]) -> CallResult {
        let count = self.possible_length(inode, offset + bytes.len())?.saturating_sub(offset);
        if count == 0 {
            return if bytes.is_empty() { Ok(0) } else { Err(Errno(libc::ENOSPC)) };
        }
        let sequence = self.files.next_sequence();
        self.files.file(inode)?.write(offset, &bytes[..count], sequence);
        Ok(count)
    }

    pub fn set_length(&mut self, inode: InodeId, length: usize) -> CallResult {
        if self.possible_length(inode, length)? < length {
            return Err(Errno(libc::ENOSPC));
        }
        let sequence = self.files.next_sequence();
        self.files.file(inode)?.set_length(length, sequence);
        Ok(0)
    }

    /// Completes a sync that began when the last change had the sequence number `upto`.
    pub fn sync(&mut self, inode: InodeId, upto: u64) {
        if self.ignores_syncs {
            return;
        }
        match &mut self.files.inodes[inode] {
            Inode::File(file) => file.sync(upto),
            Inode::Directory(_) => self.files.sync_directory(inode, upto),
        }
    }

    pub fn cut_power(&mut self, tears: bool, random: &mut StdRng) {
        let kept = [0.0, 0.1, 0.5, 0.9, 1.0][random.random_range(0..5)];
        self.files.commit_journal(random.random_range(0..=self.files.journal.len()));
        self.files.journal.clear();
        for inode in &mut self.files.inodes {
            match inode {
                Inode::File(file) => file.cut_power(kept, tears, random),
                Inode::Directory(directory) => directory.visible = directory.durable.clone(),
            }
        }
    }

    /// Plans a crash after at least this many operations. Returns its key in `planned_crashes`.
    pub fn plan_crash(&mut self, crash: Crash, operations: u32) -> u64 {
        let mut keys = self.operations + u64::from(operations)..;
        let key = keys.find(|key| !self.planned_crashes.contains_key(key)).expect("one is free");
        self.planned_crashes.insert(key, crash);
        key
    }

    /// Counts a change or a sync. Returns the crash that is planned before it.
    pub fn count_operation(&mut self) -> Option<Crash> {
        self.operations += 1;
        self.planned_crashes.remove(&(self.operations - 1))
    }

    /// Creates a file or a directory, which takes a block.
    pub fn create(&mut self, name: Name, is_directory: bool) -> CallResult<InodeId> {
        match (self.files.get(&name), is_directory) {
            (Err(_), _) if self.free_bytes() == 0 => Err(Errno(libc::ENOSPC)),
            (_, true) => self.files.create_directory(name),
            (_, false) => self.files.create_file(name),
        }
    }
}
