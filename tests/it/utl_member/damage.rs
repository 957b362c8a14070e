//! Damaged files are detected, and repaired without a loss wherever that is possible.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::machine_faults::FaultyDisk;
use harness::{Client, EXIT_PERMANENT, Node, Target, WAIT_TIMEOUT, has_root, workspace_binary};
use proto::etcdserverpb::{MemberAddRequest, PutRequest, RangeRequest};

use super::{Member, contents, flip, stdout_of, succeeds};
use crate::utl::refusal;

/// Checks that `check` reports the damage, that `repair` repairs it, and that the member has lost
/// nothing.
async fn check_repair(member: &mut Member, words: &[&str]) {
    let dir = member.data_dir();
    let (code, verdict) = stdout_of(&["check", &dir]);
    assert_eq!((code, verdict.lines().count()), (1, 1), "{verdict}");
    assert!(verdict.starts_with(&format!("{dir} is damaged: ")), "{verdict}");
    let lossless = format!("; no data is lost, and 'kvutl repair {dir}' repairs it\n");
    assert!(verdict.ends_with(&lossless), "{verdict}");
    for word in words {
        assert!(verdict.contains(word), "{word}: {verdict}");
    }
    let printed = succeeds(&["repair", &dir]);
    assert!(printed.lines().last().unwrap().starts_with(&format!("{dir} is sound: ")), "{printed}");
    member.check_unchanged().await;
    let sound = succeeds(&["check", &dir]);
    assert!(sound.contains(" is sound: "), "{sound}");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_engine_is_rebuilt() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let dir = member.data_dir();
    assert!(succeeds(&["repair", &dir]).ends_with("; nothing to repair\n"));

    // First damage the engine's map of leaves, and then all leaves.
    let bytes = |path: &PathBuf| fs::metadata(path).unwrap().len();
    let map = member.files("db/metadata").into_iter().max_by_key(bytes).unwrap();
    flip(&map, bytes(&map) as usize / 2);
    check_repair(&mut member, &["/db/metadata"]).await;
    member.node.start_again().unwrap();
    assert!(member.node.stop().unwrap().success());
    for slab in member.files("db/slabs") {
        let bytes = fs::read(&slab).unwrap().iter().map(|byte| byte ^ 1).collect::<Vec<_>>();
        fs::write(slab, bytes).unwrap();
    }
    check_repair(&mut member, &["/db", "fails its checksum"]).await;

    // An intact engine of another member.
    let mut other = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&other.endpoint()).await.unwrap();
    let put = PutRequest { key: "app/x".into(), ..PutRequest::default() };
    client.kv.put(put).await.unwrap();
    assert!(other.stop().unwrap().success());
    let (db, foreign) = (member.node.member_dir().join("db"), other.member_dir().join("db"));
    fs::remove_dir_all(&db).unwrap();
    fs::rename(foreign, &db).unwrap();
    check_repair(&mut member, &["/db differs from the state that snapshot and log lead to in "])
        .await;
}

/// A link to itself stands for a missing permission, because root can read every file.
#[tokio::test]
async fn files_that_cannot_be_opened_are_not_repaired() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let dir = member.data_dir();
    let cannot_be_checked = format!("{dir} cannot be checked: ");
    for path in [member.node.member_dir().join("db"), member.files("snap").remove(0)] {
        let moved = member.node.member_dir().join("moved");
        fs::rename(&path, &moved).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let (code, verdict) = stdout_of(&["check", &dir]);
        assert!(code == 1 && verdict.starts_with(&cannot_be_checked), "{verdict}");
        let error = refusal(&["repair", "--yes", &dir], Path::new("/"));
        // `repair` fails earlier for a folder, because it creates missing ones.
        assert!(moved.is_dir() || error.contains(&cannot_be_checked), "{error}");
        fs::remove_file(&path).unwrap();
        fs::rename(&moved, &path).unwrap();
    }
    assert!(succeeds(&["repair", &dir]).ends_with("; nothing to repair\n"));
}

#[tokio::test]
async fn snapshot_files_are_set_aside_and_replaced() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let files = member.files("snap");
    let bytes = fs::metadata(&files[1]).unwrap().len() as usize;
    flip(&files[1], bytes / 2);
    let name = files[1].file_name().unwrap().to_str().unwrap().to_owned();
    check_repair(&mut member, &[&name, "the checksum does not match"]).await;
    assert!(files[1].with_added_extension("damaged").exists());
}

/// Returns a kvutl for which every read of `file` fails. `None` if `strace` cannot be used.
fn with_unreadable_file(file: &Path) -> Option<Command> {
    let mut command = Command::new("strace");
    command.args(["-fq", "-o/dev/null", "-einject=read,pread64:error=EIO", "-P"]).arg(file);
    command.arg(workspace_binary("kvutl").unwrap());
    FaultyDisk::is_possible().then_some(command)
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unreadable_snapshot_file_is_set_aside() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    fs::remove_dir_all(member.node.member_dir().join("db")).unwrap();
    let newest = member.files("snap").pop().unwrap();
    let Some(mut defective) = with_unreadable_file(&newest) else { return };
    let repair = defective.args(["repair", &member.data_dir()]).output().unwrap();
    assert!(repair.status.success(), "{repair:?}");
    assert!(newest.with_added_extension("damaged").exists());
    member.check_unchanged().await;
}

#[tokio::test]
async fn files_that_root_creates_belong_to_the_owner_of_the_directory() {
    if !has_root() {
        return;
    }
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    flip_log(&member.node, &[b'a'; 60]);
    let dir = member.data_dir();
    assert!(Command::new("chown").args(["-R", "65534:65534", &dir]).status().unwrap().success());
    for args in [&["repair", &dir][..], &["defrag", "--data-dir", &dir]] {
        succeeds(args);
        let of_root = Command::new("find").args([&dir, "-uid", "0"]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&of_root.stdout), "", "{args:?}");
    }
}

/// Damages the first copy of `what` in the log. This is a part of a long value, because a short
/// value may be in two sectors, with a checksum in between.
pub(super) fn flip_log(member: &Node, what: &[u8]) {
    let segment = member.member_dir().join("wal/00000001.wal");
    let whole = fs::read(&segment).unwrap();
    let start = whole.windows(what.len()).position(|bytes| bytes == what).unwrap();
    // The first byte may belong to a sector's trailer, and match by chance.
    flip(&segment, start + what.len() / 2);
}

/// Returns the length of a value, if the key exists, and the newest revision.
pub(super) async fn get(node: &Node, key: &str) -> (Option<usize>, i64) {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let answer = client.kv.range(request).await.unwrap().into_inner();
    let bytes = answer.kvs.first().map(|kv| kv.parse().unwrap().value.len());
    (bytes, answer.header.unwrap().revision)
}

#[tokio::test]
async fn log_damage_before_the_applied_index_loses_nothing() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let dir = member.data_dir();
    flip_log(&member.node, &[b'a'; 60]);
    let (code, verdict) = stdout_of(&["check", &dir]);
    let advice = format!("; 'kvutl repair {dir}' shows what can be recovered\n");
    assert!(code == 1 && verdict.ends_with(&advice), "{verdict}");
    let printed = succeeds(&["repair", &dir]);
    assert!(
        printed.contains("the log was rewritten") && printed.contains(" is sound: "),
        "{printed}"
    );
    member.check_unchanged().await;
    succeeds(&["check", &dir]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_log_is_truncated_only_with_yes() {
    let mut member = Member::start().await;
    // After a kill, the last round is in the log only.
    member.node.kill().unwrap();
    let dir = member.data_dir();
    flip_log(&member.node, &[b'c'; 60]);
    let before = contents(Path::new(&dir));
    member.node.spawn().unwrap();
    let status = member.node.wait_exit(WAIT_TIMEOUT).unwrap();
    let said = member.node.log();
    assert_eq!(status.code(), Some(EXIT_PERMANENT), "{said}");
    // The command has a line of its own, so that it can be copied.
    assert!(said.contains(&format!("\n  kvutl repair {dir}\n")), "{said}");
    let output = crate::utl::kvutl(&["repair", &dir], Path::new("/"));
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        said.contains("are lost if it is truncated there") && said.contains("repair --yes"),
        "{said}"
    );
    assert!(contents(Path::new(&dir)) == before, "nothing was changed");

    let printed = succeeds(&["repair", "--yes", &dir]);
    assert!(
        printed.contains("revisions are increased by 1000000000")
            && printed.contains(" is sound: ")
    );
    member.node.start_again().unwrap();
    let (bytes, revision) = get(&member.node, "txn").await;
    assert!(bytes == Some(2000) && revision > 1_000_000_000, "{bytes:?} at {revision}");
    let mut client = Client::connect(&member.node.endpoint()).await.unwrap();
    let old = RangeRequest { key: "txn".into(), revision: 200, ..RangeRequest::default() };
    let refused = client.kv.range(old).await.unwrap_err();
    assert!(refused.message().contains("has been compacted"), "{refused}");

    // Without an engine and a log, the data in the snapshot file is left.
    member.node.kill().unwrap();
    fs::remove_dir_all(member.node.member_dir().join("db")).unwrap();
    let segment = member.files("wal").remove(0);
    let start = fs::read(&segment).unwrap();
    let end = start.iter().rposition(|byte| *byte != 0).unwrap();
    fs::write(&segment, [&start[..512], &vec![0xaa; end - 512], &start[end..]].concat()).unwrap();
    succeeds(&["repair", "--yes", &dir]);
    member.node.start_again().unwrap();
    assert_eq!(get(&member.node, "txn").await.0, Some(2000));
}

/// The same happens if an SD card loses synced writes.
#[tokio::test]
async fn data_in_db_beyond_the_log_is_kept() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    assert!(node.stop().unwrap().success());
    let (dir, segment) = (node.data_dir(), node.member_dir().join("wal/00000001.wal"));
    let old = fs::read(&segment).unwrap();
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let put = PutRequest { key: "late".into(), value: b"x".to_vec(), ..Default::default() };
    client.kv.put(put).await.unwrap();
    assert!(node.stop().unwrap().success());
    fs::write(&segment, old).unwrap();
    let dir = dir.to_str().unwrap();
    assert!(stdout_of(&["check", dir]).1.contains("its end is lost"));
    let printed = succeeds(&["repair", "--yes", dir]);
    assert!(printed.contains(" is sound: "), "{printed}");
    node.start_again().unwrap();
    assert_eq!(get(&node, "late").await.0, Some(1));
}

/// The member has no snapshot file yet, and no db/.
#[tokio::test]
async fn a_member_without_snapshots_is_repaired_from_its_log() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    // A damaged entry at the very end may never have been acknowledged, so more entries follow.
    for (key, byte) in [("first", b'1'), ("second", b'2'), ("third", b'3'), ("fourth", b'4')] {
        let put = PutRequest { key: key.into(), value: vec![byte; 1000], ..Default::default() };
        client.kv.put(put).await.unwrap();
    }
    node.kill().unwrap();
    fs::remove_dir_all(node.member_dir().join("db")).unwrap();
    flip_log(&node, &[b'3'; 60]);
    let dir = node.data_dir();
    let printed = succeeds(&["repair", "--yes", dir.to_str().unwrap()]);
    assert!(printed.contains("all later entries are lost"), "{printed}");
    node.start_again().unwrap();
    assert_eq!(get(&node, "first").await.0, Some(1000));
    assert_eq!(get(&node, "third").await.0, None);
}

/// On systems that cannot swap two folders atomically, the log is missing for a moment.
#[tokio::test]
async fn an_interrupted_repair_is_resumed() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let (dir, path) = (member.data_dir(), member.node.member_dir());
    fs::rename(path.join("wal"), path.join("wal.repaired")).unwrap();
    assert!(stdout_of(&["check", &dir]).1.contains("/wal contains no log"));
    assert!(succeeds(&["repair", &dir]).ends_with("; nothing to repair\n"));
    // Here the old log still has its name.
    fs::create_dir(path.join("wal.repaired")).unwrap();
    fs::write(path.join("wal.repaired/00000001.wal"), "x").unwrap();
    assert!(succeeds(&["repair", &dir]).ends_with("; nothing to repair\n"));
    assert!(!path.join("wal.repaired").exists());
    member.check_unchanged().await;
}

#[tokio::test]
async fn unrecoverable_damage_is_reported_as_such() {
    let mut member = Member::start().await;
    assert!(member.node.stop().unwrap().success());
    let parent = tempfile::tempdir().unwrap();
    let snapshot = member.files("snap").pop().unwrap();
    let restore = ["snapshot", "restore", snapshot.to_str().unwrap(), "--data-dir=restored"];
    assert!(crate::utl::kvutl(&restore, parent.path()).status.success());
    let restored = parent.path().join("restored");
    let dir = restored.to_str().unwrap();
    fs::remove_dir_all(restored.join("member/db")).unwrap();
    assert!(succeeds(&["check", dir]).contains("no db/, which the next start creates"));
    let only = fs::read_dir(restored.join("member/snap")).unwrap().next().unwrap().unwrap().path();
    flip(&only, 9000);
    let (code, verdict) = stdout_of(&["check", dir]);
    assert!(code == 1 && verdict.contains("no intact snapshot reaches entry 1"), "{verdict}");
    assert!(!verdict.contains("no data is lost"), "{verdict}");
}

/// The other members rely on its votes and acknowledgements, even if only the log shows that they
/// exist.
#[tokio::test]
async fn the_log_of_a_cluster_member_is_never_truncated() {
    for is_in_db in [true, false] {
        let mut node = Node::start_one(Target::Kvd).unwrap();
        // After this, db/ has a membership with one member.
        assert!(node.stop().unwrap().success());
        node.start_again().unwrap();
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let learner =
            MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true };
        client.cluster.member_add(learner).await.unwrap();
        // The values are long, so that the damage is in a separate sector.
        for value in [b'w', b'x'] {
            let put =
                PutRequest { key: "k".into(), value: vec![value; 3000], ..Default::default() };
            client.kv.put(put).await.unwrap();
        }
        let dir = node.data_dir();
        if is_in_db {
            assert!(node.stop().unwrap().success());
            for entry in fs::read_dir(dir.join("member/wal")).unwrap() {
                fs::remove_file(entry.unwrap().path()).unwrap();
            }
        } else {
            node.kill().unwrap();
            flip_log(&node, &[b'x'; 60]);
        }
        let before = contents(&dir);
        let output = crate::utl::kvutl(&["repair", "--yes", dir.to_str().unwrap()], Path::new("/"));
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(
            said.contains("the other 1 members rely on") && said.contains("No other member votes"),
            "{said}"
        );
        assert!(contents(&dir) == before, "nothing was changed");
        if is_in_db {
            let said = refusal(&["wal", "dump", dir.to_str().unwrap()], Path::new("/"));
            assert!(said.contains(" contains no log, "), "{said}");
        }
    }
}
