//! All entries before the damage can be salvaged from a log, for any state that needs them.

use std::io;

use super::*;
use crate::disk::DiskFile;

const LAST: u64 = 199;

/// A closed log of several segments.
fn disk_with_log() -> (SimulatedDisk, u64) {
    let disk = SimulatedDisk::new();
    let fixture = open(&disk).unwrap();
    for index in 1..=LAST {
        assert!(fixture.append(entries(1, index..index + 1)));
    }
    assert!(fixture.vote(b"me"));
    fixture.wal.close();
    assert!(disk.file(&segment_path(4)).is_some());
    (disk.copy(), fixture.wal.id())
}

/// Salvages what follows `base` and opens the new log. Returns the last entry.
fn salvaged(disk: &SimulatedDisk, base: LogId, log: u64) -> u64 {
    let to = Path::new("/new");
    let before = read_damaged(disk, dir(), base, &mut |_| {}).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk.copy());
    let found =
        salvage(&disk, dir(), to, base, NewLog { id: log, vote: Bytes::from_static(b"me") })
            .unwrap();
    assert_eq!((found.last, found.damage.is_some()), (before.last, before.damage.is_some()));
    let new = open_with(disk, to, options(8192, 0)).unwrap();
    assert_eq!(new.entries(), entries(1, base.index + 1..found.last.index + 1));
    assert_eq!((new.wal.id(), new.recovered.vote.as_deref()), (log, Some(&b"me"[..])));
    assert_eq!(new.recovered.purged.unwrap_or_default(), base);
    found.last.index
}

#[test]
fn an_intact_log_is_salvaged_completely() {
    let (disk, log) = disk_with_log();
    for base in [0, 1, 77, LAST] {
        let found = read_damaged(&disk, dir(), id(base.min(1), base), &mut |_| {}).unwrap();
        assert!(found.damage.is_none(), "{found:?}");
        assert_eq!((found.id, found.vote.as_deref()), (Some(log), Some(&b"me"[..])));
        assert_eq!(salvaged(&disk, id(base.min(1), base), log), LAST);
    }
    // The state is newer than the log, or of another history.
    assert_eq!(salvaged(&disk, id(1, LAST + 5), log), LAST + 5);
    assert!(read_damaged(&disk, dir(), id(1, LAST + 5), &mut |_| {}).unwrap().damage.is_some());
    for index in 1..=LAST {
        let found = read_damaged(&disk, dir(), id(2, index), &mut |_| {}).unwrap();
        assert!(found.damage.is_some() && found.last == id(2, index), "{index}: {found:?}");
    }
}

#[test]
#[ignore = "slow"]
fn only_damage_after_the_applied_entry_ends_the_salvage() {
    let (disk, log) = disk_with_log();
    let path = segment_path(2);
    let whole = disk.file(&path).unwrap();
    for at in [0, 512, whole.len() / 2, whole.len() / 4 * 3] {
        let mut content = whole.clone();
        content[at] ^= 1;
        disk.set_file(&path, content);
        let last = salvaged(&disk, id(0, 0), log);
        assert!(last > 5 && last < LAST / 2, "{last} after damage at {at}");
        // The lost sector held more than one entry and fewer than twelve. If the header is lost, no
        // later group of the file can be found.
        assert_eq!(salvaged(&disk, id(1, last + 1), log), last + 1);
        let expected_last = if at == 0 { last + 12 } else { LAST };
        assert_eq!(salvaged(&disk, id(1, last + 12), log), expected_last);
        assert_eq!(salvaged(&disk, id(1, LAST - 5), log), LAST);
    }
    disk.remove(&path).unwrap();
    assert!(salvaged(&disk, id(0, 0), log) < LAST / 2);
    assert_eq!(salvaged(&disk, id(1, LAST - 5), log), LAST);
    for name in disk.list(dir()).unwrap() {
        disk.remove(&dir().join(name)).unwrap();
    }
    assert_eq!(salvaged(&disk, id(1, 9), log), 9);
}

/// Disk that refuses to open the second segment, or to read it from an offset on.
struct UnreadableSegmentDisk {
    disk: SimulatedDisk,
    errno: i32,
    bad_offset: Option<u64>,
}

struct PartlyReadableFile {
    file: Arc<dyn DiskFile>,
    errno: i32,
    bad_offset: u64,
}

impl DiskFile for PartlyReadableFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset + buffer.len() as u64 > self.bad_offset {
            return Err(io::Error::from_raw_os_error(self.errno));
        }
        self.file.read_at(buffer, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file.write_at(bytes, offset)
    }
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.file.allocate(bytes)
    }
    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}

impl Disk for UnreadableSegmentDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path)
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path)?;
        match self.bad_offset {
            _ if path != segment_path(2) => Ok(file),
            Some(bad_offset) => {
                Ok(Arc::new(PartlyReadableFile { file, errno: self.errno, bad_offset }))
            }
            None => Err(io::Error::from_raw_os_error(self.errno)),
        }
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
}

#[test]
fn an_unreadable_block_costs_no_more_entries_than_a_corrupt_one() {
    let (disk, _) = disk_with_log();
    let last_of = |disk: &dyn Disk| read_damaged(disk, dir(), id(0, 0), &mut |_| {}).unwrap().last;
    let unreadable = UnreadableSegmentDisk { disk: disk.copy(), errno: 5, bad_offset: Some(4096) };

    let mut content = disk.file(&segment_path(2)).unwrap();
    content[4096..].fill(0xa5);
    disk.set_file(&segment_path(2), content);
    assert_eq!(last_of(&unreadable), last_of(&disk));
}

#[test]
fn only_media_errors_count_as_damage() {
    let (disk, _) = disk_with_log();
    let (eio, eacces, emfile) = (5, 13, 24);
    let refusing = |errno| UnreadableSegmentDisk { disk: disk.copy(), errno, bad_offset: None };
    let found = read_damaged(&refusing(eio), dir(), id(0, 0), &mut |_| {}).unwrap();
    assert!(found.damage.is_some() && found.last.index < LAST / 2, "{found:?}");
    for errno in [eacces, emfile] {
        let refused = read_damaged(&refusing(errno), dir(), id(0, 0), &mut |_| {});
        assert!(matches!(refused, Err(Fatal::Io { .. })), "{refused:?}");
    }
}
