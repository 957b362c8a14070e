//! The files of earlier releases move to `member`, whenever the power fails.

use super::*;

/// Files of a member in an earlier release, with those of a user beside them.
const FILES: [(&str, &str); 9] = [
    ("LOCK", "1\n"),
    (
        "VERSION",
        "kvd data directory\nformat 1\ncluster 00000000000000c1\nmember 000000000000003e\n",
    ),
    ("wal/00000001.wal", "log"),
    ("snap/1-1.snap.db", "snapshot"),
    ("db/heap", "engine"),
    ("db.damaged-1/heap", "damaged engine"),
    ("db.opening", "1\n"),
    ("ROOT-PASSWORD", "secret"),
    ("db.mine/notes", "of the user"),
];
const USER_FILES: [&str; 2] = ["ROOT-PASSWORD", "db.mine"];
const PARTS: [&str; 5] = ["db", "db.damaged-1", "db.opening", "snap", "wal"];

/// Returns a data directory as an earlier release has left it.
fn dir_of_earlier_release() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in FILES {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    dir
}

/// Opens the directory, and checks that everything is in its place.
fn check_moved(path: &Path, state: &str) {
    let read_only = DataDir::open_existing(path).unwrap();
    assert!(read_only.wal().join("00000001.wal").exists(), "{state}");
    assert!(read_only.snap().join("1-1.snap.db").exists(), "{state}");
    drop(read_only);
    let dir = DataDir::open(path).unwrap_or_else(|error| panic!("{state}: {error}"));
    assert_eq!(dir.identity(), Some(Identity { cluster_id: 0xc1, member_id: 0x3e }), "{state}");
    let moved = FILES.iter().filter(|(name, _)| *name != "LOCK").map(|(name, text)| {
        let is_user_file = USER_FILES.iter().any(|own| name.starts_with(own));
        (if is_user_file { path.join(name) } else { dir.member().join(name) }, *text)
    });
    for (file, text) in moved {
        assert_eq!(fs::read_to_string(&file).ok().as_deref(), Some(text), "{state}: {file:?}");
    }
    let mut left = names(path);
    left.retain(|name| !name.starts_with("member.etcd-"));
    assert_eq!(left, ["ROOT-PASSWORD", "db.mine", "member"], "{state}");
}

/// Before the folders are synced, a power cut may undo any of the renames.
#[test]
fn moving_files_of_earlier_releases_survives_power_cuts() {
    check_moved(dir_of_earlier_release().path(), "nothing moved");
    let dir = dir_of_earlier_release();
    fs::create_dir(dir.path().join("member")).unwrap();
    check_moved(dir.path(), "folder created");
    for moved in 0..1_u32 << PARTS.len() {
        let dir = dir_of_earlier_release();
        let member = dir.path().join("member");
        drop(layout::lock_member(dir.path()).unwrap());
        for (bit, part) in PARTS.iter().enumerate() {
            if moved & 1 << bit != 0 {
                fs::rename(dir.path().join(part), member.join(part)).unwrap();
            }
        }
        check_moved(dir.path(), &format!("parts {moved:b}"));
    }
    let dir = dir_of_earlier_release();
    drop(layout::lock_member(dir.path()).unwrap());
    for part in PARTS.iter().chain(["VERSION"].iter()) {
        fs::rename(dir.path().join(part), dir.path().join("member").join(part)).unwrap();
    }
    // The lock of the earlier release may stay.
    drop(DataDir::open(dir.path()).unwrap());
    fs::remove_file(dir.path().join("LOCK")).unwrap();
    check_moved(dir.path(), "VERSION moved");
}

#[test]
fn files_of_a_running_earlier_release_are_not_moved() {
    let dir = dir_of_earlier_release();
    let running = lock(dir.path()).unwrap();
    refused(dir.path(), &["in use by another process"]);
    assert!(matches!(DataDir::check_unused(dir.path()), Err(DataDirError::Locked { .. })));
    drop(running);
    check_moved(dir.path(), "after it has ended");
}

#[test]
fn the_member_folder_of_etcd_is_renamed() {
    let dir = dir_of_earlier_release();
    fs::create_dir(dir.path().join("member.etcd-1")).unwrap();
    fs::create_dir_all(dir.path().join("member/snap")).unwrap();
    fs::write(dir.path().join("member/snap/db"), "etcd's").unwrap();
    check_moved(dir.path(), "beside etcd's");
    let aside = dir.path().join("member.etcd-2/snap/db");
    assert_eq!(fs::read_to_string(aside).unwrap(), "etcd's");
}

/// An earlier release that is started after a power cut creates empty folders and ends.
#[test]
fn empty_folders_of_an_earlier_release_are_removed() {
    let dir = dir_of_earlier_release();
    drop(layout::lock_member(dir.path()).unwrap());
    for part in ["wal", "snap"] {
        fs::rename(dir.path().join(part), dir.path().join("member").join(part)).unwrap();
        fs::create_dir(dir.path().join(part)).unwrap();
    }
    check_moved(dir.path(), "with empty folders");
}

/// Otherwise the data directory above it would be empty after the move.
#[test]
fn the_member_folder_is_refused_as_data_directory() {
    let dir = dir_of_earlier_release();
    drop(DataDir::open(dir.path()).unwrap());
    let member = dir.path().join("member");
    assert!(DataDir::open_existing(&member).is_ok(), "it can be read");
    refused(&member, &["is the folder `member` of a data directory", "give the directory above"]);
}

#[test]
fn moved_symbolic_links_keep_their_target() {
    let dir = dir_of_earlier_release();
    let other_disk = tempfile::tempdir().unwrap();
    fs::rename(dir.path().join("wal"), other_disk.path().join("wal")).unwrap();
    std::os::unix::fs::symlink(other_disk.path().join("wal"), dir.path().join("wal")).unwrap();
    fs::rename(dir.path().join("snap"), dir.path().join("db.mine/snap")).unwrap();
    std::os::unix::fs::symlink("db.mine/snap", dir.path().join("snap")).unwrap();
    check_moved(dir.path(), "links");
    assert!(other_disk.path().join("wal/00000001.wal").exists());
}
