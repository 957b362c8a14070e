//! Every reason for which a data directory is rejected, and that nothing is changed then.

use std::os::unix::fs::PermissionsExt;

use super::*;

mod log_dir;
mod moved;
mod replacement;

fn names(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Returns the names and contents of all files, directories included.
fn read_tree(path: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let mut found = Vec::new();
    for name in names(path) {
        let path = path.join(name);
        if path.is_dir() {
            found.extend(read_tree(&path));
            found.push((path, None));
        } else {
            let bytes = fs::read(&path).unwrap();
            found.push((path, Some(bytes)));
        }
    }
    found
}

/// Checks that opening fails with all these words in the message, and leaves the directory
/// unchanged.
fn refused(path: &Path, words: &[&str]) -> DataDirError {
    let before = read_tree(path);
    let error = DataDir::open(path).unwrap_err();
    let message = error.to_string();
    for word in words {
        assert!(message.contains(word), "{word:?} is not in: {message}");
    }
    assert!(!message.contains('\n'), "one line: {message}");
    assert_eq!(read_tree(path), before, "nothing is touched");
    error
}

#[test]
fn a_new_directory_is_private_and_keeps_its_identity() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("a/b");
    let dir = DataDir::open(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(names(&path), ["member"]);
    assert_eq!(names(&path.join("member")), ["LOCK", "VERSION", "db", "snap", "wal"]);
    assert_eq!(dir.identity(), None);
    dir.check_identity(0xc1, 0x3e).unwrap();
    dir.check_identity(0xc1, 0x3e).unwrap();
    drop(dir);

    let dir = DataDir::open(&path).unwrap();
    assert_eq!(dir.identity(), Some(Identity { cluster_id: 0xc1, member_id: 0x3e }));
    dir.check_identity(0xc1, 0x3e).unwrap();
    let version = fs::read_to_string(path.join("member/VERSION")).unwrap();
    assert_eq!(
        version,
        "kvd data directory\nformat 1\ncluster 00000000000000c1\nmember 000000000000003e\n"
    );
}

#[test]
fn another_identity_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    let dir = DataDir::open(parent.path()).unwrap();
    dir.check_identity(0xc1, 0x3e).unwrap();
    for (cluster, member) in [(0xc2, 0x3e), (0xc1, 0x3f)] {
        let error = dir.check_identity(cluster, member).unwrap_err().to_string();
        assert!(error.contains("member 3e of cluster c1"), "{error}");
        assert!(error.contains(&format!("member {member:x} of cluster {cluster:x}")), "{error}");
    }
    assert_eq!(dir.identity(), Some(Identity { cluster_id: 0xc1, member_id: 0x3e }));
}

#[test]
fn the_error_for_a_locked_directory_contains_the_pid() {
    let parent = tempfile::tempdir().unwrap();
    let dir = DataDir::open(parent.path()).unwrap();
    let pid = std::process::id();
    let error = refused(parent.path(), &["in use", &format!("(pid {pid})"), "--data-dir"]);
    assert!(matches!(error, DataDirError::Locked { .. }));
    drop(dir);
    DataDir::open(parent.path()).unwrap();
}

#[test]
fn opening_an_existing_directory_does_not_change_it() {
    let parent = tempfile::tempdir().unwrap();
    let identity = Identity { cluster_id: 1, member_id: 2 };
    DataDir::open(parent.path()).unwrap().check_identity(1, 2).unwrap();
    fs::remove_dir(parent.path().join("member/db")).unwrap();
    let dir = DataDir::open_existing(parent.path()).unwrap();
    assert_eq!(dir.identity(), Some(identity));
    refused(parent.path(), &["in use by another process (pid "]);
    assert!(matches!(DataDir::open_existing(parent.path()), Err(DataDirError::Locked { .. })));
    drop(dir);
    let member = parent.path().join("member");
    assert_eq!(names(&member), ["LOCK", "VERSION", "snap", "wal"]);

    // Locked without writing a pid, as in a directory that cannot be written.
    let lock = lock_without_pid(&member).unwrap();
    assert!(lock.is_some());
    refused(parent.path(), &["in use by another process"]);
    drop(lock);
    fs::remove_file(member.join(LOCK)).unwrap();
    assert!(lock_without_pid(&member).unwrap().is_none());
}

/// A child process has such a copy between its start and its exec.
#[test]
fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
    let parent = tempfile::tempdir().unwrap();
    let dir = DataDir::open(parent.path()).unwrap();
    let copy = dir._lock.as_ref().unwrap().0.try_clone().unwrap();
    drop(dir);
    drop(DataDir::open(parent.path()).unwrap());
    drop(copy);
}

#[test]
fn a_newer_format_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    drop(DataDir::open(parent.path()).unwrap());
    fs::write(parent.path().join("member/VERSION"), "kvd data directory\nformat 7\nmore\n")
        .unwrap();
    let error = refused(parent.path(), &["format 7", "up to 1", "newer version"]);
    assert!(matches!(error, DataDirError::NewerFormat { found: 7, .. }));
}

#[test]
fn a_truncated_version_file_is_detected() {
    let parent = tempfile::tempdir().unwrap();
    let dir = DataDir::open(parent.path()).unwrap();
    dir.check_identity(0xc1, 0x3e).unwrap();
    drop(dir);
    let path = parent.path().join("member/VERSION");
    let whole = fs::read(&path).unwrap();
    // The cut after the format line gives the file of a member that has never run.
    let fresh = b"kvd data directory\nformat 1\n".len();
    for length in (0..whole.len()).filter(|length| *length != fresh) {
        fs::write(&path, &whole[..length]).unwrap();
        let error = refused(parent.path(), &["VERSION is damaged", "restore"]);
        assert!(matches!(error, DataDirError::DamagedVersion { .. }), "cut at {length}");
    }
    fs::write(&path, [0xff, 0xfe]).unwrap();
    refused(parent.path(), &["not text"]);
}

#[test]
fn a_file_is_not_a_directory() {
    let parent = tempfile::tempdir().unwrap();
    let file = parent.path().join("file");
    fs::write(&file, "x").unwrap();
    for path in [file.clone(), file.join("below")] {
        let error = DataDir::open(&path).unwrap_err();
        assert!(matches!(error, DataDirError::NotADirectory(_)), "{error}");
        assert!(error.to_string().contains("not a directory"), "{error}");
    }
    assert_eq!(fs::read(&file).unwrap(), b"x");
}

#[test]
fn data_of_other_programs_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    fs::create_dir_all(parent.path().join("member/wal")).unwrap();
    let error = refused(parent.path(), &["written by etcd", "kvutl migrate --from "]);
    assert!(matches!(error, DataDirError::Etcd { .. }));

    let parent = tempfile::tempdir().unwrap();
    fs::create_dir(parent.path().join("db")).unwrap();
    let error = refused(parent.path(), &["`db`", "not a data directory of kvd"]);
    assert!(matches!(error, DataDirError::ForeignFile { .. }));

    let parent = tempfile::tempdir().unwrap();
    drop(DataDir::open(parent.path()).unwrap());
    let version = parent.path().join("member/VERSION");
    fs::copy(&version, parent.path().join("VERSION")).unwrap();
    let error = refused(parent.path(), &["VERSION of its own", "move the one"]);
    assert!(matches!(error, DataDirError::TwoVersions { .. }));
    fs::remove_file(parent.path().join("VERSION")).unwrap();
    fs::remove_file(version).unwrap();
    let error = refused(parent.path(), &["/member/VERSION is damaged (it is missing)"]);
    assert!(matches!(error, DataDirError::DamagedVersion { .. }));
}

#[test]
fn folders_with_the_usual_names_do_not_pass_for_a_damaged_member() {
    let home = tempfile::tempdir().unwrap();
    for name in ["snap", "db"] {
        fs::create_dir(home.path().join(name)).unwrap();
    }
    assert!(matches!(Contents::of(home.path()), Err(DataDirError::ForeignFile { .. })));
    fs::write(home.path().join("VERSION"), "1.0").unwrap();
    assert!(matches!(Contents::of(home.path()), Err(DataDirError::ForeignFile { .. })));
}

#[test]
fn unrelated_files_are_kept() {
    let parent = tempfile::tempdir().unwrap();
    fs::write(parent.path().join("photo.jpg"), "x").unwrap();
    fs::create_dir(parent.path().join("backup")).unwrap();
    drop(DataDir::open(parent.path()).unwrap());
    drop(DataDir::open(parent.path()).unwrap());
    assert_eq!(fs::read(parent.path().join("photo.jpg")).unwrap(), b"x");
    assert!(parent.path().join("backup").is_dir());
}

#[test]
fn an_unwritable_directory_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o500)).unwrap();
    if fs::write(path.join("probe"), "x").is_ok() {
        // Root may write anywhere, so the test uses a file system that is always read-only.
        fs::remove_file(path.join("probe")).unwrap();
        let error = DataDir::open("/proc/kvd").unwrap_err();
        assert!(error.to_string().contains("/proc/kvd"), "{error}");
        let denied = io_error("write", &path, io::ErrorKind::PermissionDenied.into());
        assert!(denied.to_string().contains("create the data directory beforehand"), "{denied}");
        return;
    }
    let error = refused(&path, &["create the data directory beforehand"]);
    assert!(matches!(error, DataDirError::NotAccessible { .. }));
}

#[test]
fn a_partly_created_directory_can_be_opened() {
    let parent = tempfile::tempdir().unwrap();
    fs::create_dir(parent.path().join("member")).unwrap();
    fs::write(parent.path().join("member/LOCK"), "1\n").unwrap();
    fs::write(parent.path().join("member/VERSION.tmp"), "kvd da").unwrap();
    fs::create_dir(parent.path().join("lost+found")).unwrap();
    let dir = DataDir::open(parent.path()).unwrap();
    assert_eq!(dir.identity(), None);
}

/// A directory made from a snapshot or another database is usable once it is finished. Otherwise it
/// leaves nothing behind.
#[test]
fn a_directory_under_construction_cannot_be_opened() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("a/b");
    let fill = |unfinished: &DataDirBuilder| {
        fs::write(unfinished.scratch().join("part"), "x").unwrap();
        fs::write(unfinished.wal().join("1.wal"), "x").unwrap();
        fs::write(path.join("member/db.opening"), "x").unwrap();
    };
    let unfinished = DataDirBuilder::begin(&path).unwrap();
    fill(&unfinished);
    refused(&path, &["is in use by another process (pid "]);
    assert!(matches!(DataDirBuilder::begin(&path), Err(DataDirError::Locked { .. })));
    drop(unfinished);
    assert!(!path.exists());

    // The same state as after a kill.
    let unfinished = DataDirBuilder::begin(&path).unwrap();
    fill(&unfinished);
    let left = parent.path().join("left");
    fs::rename(&path, &left).unwrap();
    drop(unfinished);
    refused(&left, &["is unfinished", "run that again"]);
    fs::write(left.join("mine"), "x").unwrap();
    let unfinished = DataDirBuilder::begin(&left).unwrap();
    assert_eq!(names(&left), ["UNFINISHED", "member", "mine"]);
    assert_eq!(names(&left.join("member")), ["LOCK", "scratch", "snap", "wal"]);
    assert!(names(&unfinished.wal()).is_empty() && names(&unfinished.scratch()).is_empty());
    unfinished.complete(Some(Identity { cluster_id: 0xc1, member_id: 0x3e })).unwrap();
    unfinished.finish().unwrap();
    assert_eq!(names(&left), ["member", "mine"]);
    assert_eq!(names(&left.join("member")), ["LOCK", "VERSION", "snap", "wal"]);
    let dir = DataDir::open(&left).unwrap();
    assert_eq!(dir.identity(), Some(Identity { cluster_id: 0xc1, member_id: 0x3e }));
    drop(dir);

    let before = read_tree(&left);
    let error = DataDirBuilder::begin(&left).unwrap_err();
    assert!(matches!(error, DataDirError::NotEmpty { .. }), "{error}");
    assert_eq!(read_tree(&left), before);
}
