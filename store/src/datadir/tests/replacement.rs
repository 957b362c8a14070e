//! A member's files are replaced, or stay, whenever the power fails.

use super::*;

const IDENTITY: Identity = Identity { cluster_id: 0xc1, member_id: 0x3e };

fn dir_with_etcd_data() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("member/snap")).unwrap();
    fs::write(dir.path().join("member/snap/db"), "etcd's").unwrap();
    dir
}

fn build(path: &Path) -> Replacement {
    build_with_log(path, None)
}

fn build_with_log(path: &Path, log: Option<&Path>) -> Replacement {
    let replacement = Replacement::begin(path, log, Reason::Takeover).unwrap();
    fs::write(replacement.builder().wal().join("00000001.wal"), "log").unwrap();
    replacement
}

fn check_replaced(path: &Path) {
    let dir = DataDir::open(path).unwrap();
    assert_eq!((dir.identity(), names(&dir.wal())), (Some(IDENTITY), vec!["00000001.wal".into()]));
    assert_eq!(names(path), ["member", "member.etcd-1"]);
    let kept = path.join("member.etcd-1/snap/db");
    assert_eq!(fs::read_to_string(kept).unwrap(), "etcd's");
}

#[test]
fn replacing_the_data_of_etcd_survives_power_cuts() {
    let dir = dir_with_etcd_data();
    let path = dir.path();
    let before = read_tree(path);
    drop(build(path));
    assert_eq!(read_tree(path), before, "a failure leaves nothing");
    assert_eq!(build(path).commit(Some(IDENTITY)).unwrap(), Some(path.join("member.etcd-1")));
    check_replaced(path);

    // The power fails before, between and after the two renames.
    for renames in 0..3 {
        let dir = dir_with_etcd_data();
        let path = dir.path();
        let Replacement { builder, .. } = build(path);
        builder.complete(Some(IDENTITY)).unwrap();
        builder.finish().unwrap();
        if renames > 0 {
            fs::rename(path.join("member"), path.join("member.etcd-1")).unwrap();
        }
        if renames > 1 {
            fs::rename(path.join("member.building/member"), path.join("member")).unwrap();
        }
        assert_eq!(Replacement::resume(path).unwrap().is_some(), renames == 1);
        if renames == 0 {
            refused(path, &["written by etcd"]);
            build(path).commit(Some(IDENTITY)).unwrap();
        }
        check_replaced(path);
    }
}

#[test]
fn the_log_of_kvd_is_beside_that_of_etcd() {
    let (dir, log) = (dir_with_etcd_data(), tempfile::tempdir().unwrap());
    let (path, log) = (dir.path(), log.path());
    fs::write(log.join("0-0.wal"), "etcd's").unwrap();
    // The power fails before the first rename.
    let Replacement { builder, .. } = build_with_log(path, Some(log));
    builder.complete(Some(IDENTITY)).unwrap();
    builder.finish().unwrap();

    build_with_log(path, Some(log)).commit(Some(IDENTITY)).unwrap();
    check_replaced(path);
    assert_eq!(names(log), ["0-0.wal", "kvd-1"]);
    assert_eq!(fs::read_to_string(log.join("0-0.wal")).unwrap(), "etcd's");
    drop(DataDir::open_with_log(path, Some(log)).unwrap());

    // The disk of the log is not mounted.
    fs::remove_dir_all(log.join("kvd-1")).unwrap();
    let error = DataDir::open_with_log(path, Some(log)).unwrap_err();
    assert!(matches!(error, DataDirError::MissingLogDir { .. }), "{error}");
}

#[test]
fn only_the_files_of_the_machine_survive() {
    use Reason::{Join, Recover, Rejoin, Repair, Restore};
    for reason in [Repair, Restore, Recover, Join, Rejoin(1)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        let _locked = DataDir::open(path).unwrap();
        fs::create_dir(path.join("pki")).unwrap();
        for marker in markers::ALL.iter().filter(|marker| marker.file_name() != "UNFINISHED") {
            fs::write(marker.path(path), "old").unwrap();
        }

        Replacement::begin(path, None, reason).unwrap().commit(Some(IDENTITY)).unwrap();
        let is_kept = |it: &&markers::Marker| fs::read(it.path(path)).is_ok_and(|it| it == b"old");
        let kept: Vec<&str> =
            markers::ALL.iter().filter(is_kept).map(|it| it.file_name()).collect();
        assert_eq!(
            kept,
            ["wear.json", "notifications.json", "addresses.json", "repairs.json", "STARTED"]
        );
    }
}

#[test]
fn a_replacement_that_was_not_committed_never_takes_effect_later() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    DataDir::open(path).unwrap().check_identity(1, 2).unwrap();
    let Replacement { builder, .. } = Replacement::begin(path, None, Reason::Restore).unwrap();
    builder.complete(Some(IDENTITY)).unwrap();
    builder.finish().unwrap();

    assert_eq!(DataDir::open(path).unwrap().identity().unwrap().member_id, 2);
    fs::remove_dir_all(path.join("member")).unwrap();
    assert_eq!(DataDir::open(path).unwrap().identity(), None);
}

#[test]
fn a_wal_dir_at_the_default_place_gets_no_link() {
    let dir = dir_with_etcd_data();
    let log = wal_folder(dir.path());
    fs::create_dir(&log).unwrap();
    build_with_log(dir.path(), Some(&log)).commit(Some(IDENTITY)).unwrap();
    check_replaced(dir.path());
}
