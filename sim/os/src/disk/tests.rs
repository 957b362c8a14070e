//! What a power cut keeps, and what a full disk refuses.

use std::collections::BTreeSet;

use rand::SeedableRng;

use super::*;

/// Creates the file `/a` with a durable name.
fn disk_with_file() -> (Disk, InodeId) {
    let mut disk = Disk::default();
    let file = disk.files.create_file(name(&disk, "/a")).unwrap();
    sync(&mut disk, ROOT);
    (disk, file)
}

fn name(disk: &Disk, path: &str) -> Name {
    disk.files.name(ROOT, path).unwrap()
}

fn sync(disk: &mut Disk, inode: InodeId) {
    disk.sync(inode, disk.files.sequence);
}

/// Returns all that `observe` finds after the power cuts of many seeds.
fn after_power_cuts<T: Ord>(
    disk: &Disk,
    tears: bool,
    observe: impl Fn(&mut FileSystem) -> T,
) -> BTreeSet<T> {
    let cut = |seed| {
        let mut copy = Disk { files: disk.files.clone(), ..Disk::default() };
        copy.cut_power(tears, &mut StdRng::seed_from_u64(seed));
        observe(&mut copy.files)
    };
    (0..300).map(cut).collect()
}

/// Returns the bytes of a file at some offsets.
fn bytes_at<const N: usize>(files: &mut FileSystem, file: InodeId, at: [usize; N]) -> [u8; N] {
    at.map(|offset| {
        let mut byte = [0];
        assert_eq!(files.file(file).unwrap().read(offset, &mut byte), 1);
        byte[0]
    })
}

#[test]
fn unsynced_sectors_are_lost_in_any_order_and_synced_ones_never() {
    let (mut disk, file) = disk_with_file();
    disk.write(file, 0, &[1; 5000]).unwrap();
    sync(&mut disk, file);
    disk.write(file, 3584, &[2; 1024]).unwrap();
    let found =
        after_power_cuts(&disk, false, |files| bytes_at(files, file, [0, 3584, 4095, 4096]));
    assert_eq!(found, [[1, 1, 1, 1], [1, 1, 1, 2], [1, 2, 2, 1], [1, 2, 2, 2]].into());
    let torn = after_power_cuts(&disk, true, |files| bytes_at(files, file, [3584, 4095]));
    assert_eq!(torn, [[1, 1], [2, 1], [2, 2]].into());
}

#[test]
fn a_sync_covers_only_the_writes_before_it_began() {
    let (mut disk, file) = disk_with_file();
    disk.write(file, 0, &[1]).unwrap();
    let began = disk.files.sequence;
    disk.write(file, 1, &[2]).unwrap();
    disk.sync(file, began);
    assert_eq!(after_power_cuts(&disk, false, |files| files.length(file).unwrap()), [1, 2].into());
}

#[test]
fn a_disk_that_ignores_syncs_loses_synced_writes() {
    let (mut disk, file) = disk_with_file();
    disk.ignores_syncs = true;
    disk.write(file, 0, &[1]).unwrap();
    sync(&mut disk, file);
    assert_eq!(after_power_cuts(&disk, false, |files| files.length(file).unwrap()), [0, 1].into());
}

#[test]
fn a_rename_is_atomic_and_durable_after_a_sync_of_the_directory() {
    let (mut disk, file) = disk_with_file();
    disk.files.rename(name(&disk, "/a"), name(&disk, "/b"), Rename::Replace).unwrap();
    sync(&mut disk, file);
    let names = |files: &mut FileSystem| ["/a", "/b"].map(|path| files.find(ROOT, path).is_ok());
    assert_eq!(after_power_cuts(&disk, false, names), [[true, false], [false, true]].into());
    sync(&mut disk, ROOT);
    assert_eq!(after_power_cuts(&disk, false, names), [[false, true]].into());
}

#[test]
fn a_full_disk_takes_overwrites_and_what_fits() {
    let (mut disk, file) = disk_with_file();
    disk.capacity = 2 * PAGE;
    assert_eq!(disk.write(file, 0, &[1; 3 * PAGE]), Ok(2 * PAGE));
    assert_eq!(disk.write(file, 2 * PAGE, &[1]), Err(Errno(libc::ENOSPC)));
    assert_eq!(disk.write(file, 0, &[2; PAGE]), Ok(PAGE));
    disk.files.remove(name(&disk, "/a"), false).unwrap();
    assert_eq!(disk.free_bytes(), 2 * PAGE);
}
