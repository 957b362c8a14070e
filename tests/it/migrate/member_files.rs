//! A file in `member/snap` lacks the newest writes. Each tool gives all that the directory has, or refuses
//! with the command that does.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;
use crate::join::WorkDir;

const RESTORE: [&str; 3] = ["snapshot", "restore", "--skip-hash-check"];
const MIGRATE: [&str; 3] = ["migrate", "--yes", "--from"];

const ALL: &str = " 3 keys at revision ";
const EARLY: &str = " 1 keys at revision ";

/// Starts a member with one key in its newest file of `member/snap`, and two more in its log. The snapshot
/// `early.db` has the first key, too.
async fn member_with_later_writes(target: Target, dir: &Path) -> (Node, Client) {
    let mut options = NodeOptions::new(target);
    if target == Target::Etcd {
        options = options.arg("--backend-batch-interval=1h");
    }
    let node = Node::start(options).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.kv.put(put("early", "x", 0)).await.unwrap();
    save(&mut client, &dir.join("early.db")).await;
    for key in ["late/1", "late/2"] {
        client.kv.put(put(key, "x", 0)).await.unwrap();
    }
    (node, client)
}

fn targets() -> Vec<Target> {
    [Target::Kvd].into_iter().chain(etcdutl().map(|_| Target::Etcd)).collect()
}

fn newest_file(data_dir: &Path) -> String {
    let entries = fs::read_dir(data_dir.join("member/snap")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with("db")).max().unwrap()
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Checks that a command of kvutl reports this number of keys for a path.
fn expect_keys_of(command: [&str; 3], path: &str, cwd: &Path, keys: &str) {
    let new = tempfile::tempdir().unwrap();
    let rest = [path, "--data-dir", new.path().to_str().unwrap()];
    let stderr = succeed(&[command, rest].concat(), cwd);
    assert!(stderr.contains(keys), "{command:?} {path}: {stderr}");
}

fn expect_keys(path: &str, cwd: &Path, keys: &str) {
    for command in [RESTORE, MIGRATE] {
        expect_keys_of(command, path, cwd, keys);
    }
}

/// Returns the arguments of kvutl in the command that a refusal names.
fn proposed_arguments(refusal: &str) -> Vec<&str> {
    let (_, command) = refusal.split_once("kvutl migrate ").expect(refusal);
    let command = command.split(['`', '\n']).next().unwrap();
    ["migrate"].into_iter().chain(command.split(' ')).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn every_path_into_a_data_directory_gives_all_its_writes() {
    for target in targets() {
        let work_dir = WorkDir::new();
        let dir = work_dir.path();
        let (mut node, _client) = member_with_later_writes(target, dir).await;
        let file = newest_file(&node.data_dir());
        let of_running = node.data_dir().join("member/snap").join(&file);
        let stderr = refusal(&["snapshot", "restore", of_running.to_str().unwrap()], dir);
        assert!(stderr.contains("of a running member; stop that member"), "{stderr}");
        node.kill().unwrap();

        for name in ["d", "renamed", "split"] {
            copy(&node.data_dir(), &dir.join(name));
        }
        fs::rename(dir.join("renamed/member"), dir.join("renamed/member.old")).unwrap();
        fs::rename(dir.join("split/member/snap"), dir.join("disk")).unwrap();
        for (target, link) in [
            ("../../disk", "split/member/snap"),
            ("d/member/snap", "folder"),
            (&format!("d/member/snap/{file}"), "link.db"),
            (&format!("split/member/snap/{file}"), "split.db"),
        ] {
            symlink(target, dir.join(link)).unwrap();
        }
        let folders =
            ["d/member/snap", "d/member/wal/../snap", "folder", "renamed/member.old/snap"];
        let others = ["d", "d/member", "d/member/snap/", "d/member/snap/db", "link.db", "split.db"];
        let files = folders.map(|folder| format!("{folder}/{file}"));
        for path in files.iter().map(String::as_str).chain(others) {
            expect_keys_of(RESTORE, path, dir, ALL);
            let output = work_dir.refused("a", "a", &format!("restore {path}"));
            assert!(
                output.contains("is not a backup") && !dir.join("a").exists(),
                "{path}: {output}"
            );
        }
        let output = work_dir.refused("a", "a", "restore split.db");
        assert!(succeed(&proposed_arguments(&output), dir).contains(ALL), "{output}");
        expect_keys_of(MIGRATE, "link.db", dir, ALL);
        expect_keys(&file, &dir.join("d/member/snap"), ALL);

        // A copy elsewhere, and a backup that was saved in the folder, are files like any other.
        copy(&of_running, &dir.join(&file));
        copy(&dir.join("early.db"), &dir.join("d/member/snap/backup.db"));
        for path in [&*file, "d/member/snap/backup.db"] {
            expect_keys(path, dir, EARLY);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_without_the_log_is_refused() {
    for target in targets() {
        let dir = tempfile::tempdir().unwrap();
        let (mut node, _client) = member_with_later_writes(target, dir.path()).await;
        node.kill().unwrap();
        fs::rename(node.data_dir().join("member/wal"), dir.path().join("log")).unwrap();
        let file = node.data_dir().join("member/snap").join(newest_file(&node.data_dir()));
        let args = ["snapshot", "restore", file.to_str().unwrap(), "--skip-hash-check"];
        let stderr = refusal(&[&args[..], &["--data-dir=new"]].concat(), dir.path());
        assert!(!dir.path().join("new").exists());
        let stderr = stderr.replace("<new directory>", "new");
        let (option, keys) = match target {
            Target::Kvd => ("--yes", " keys at revision "),
            Target::Etcd => ("--wal-dir=log", ALL),
        };
        let args = [proposed_arguments(&stderr), vec![option]].concat();
        assert!(succeed(&args, dir.path()).contains(keys), "{target:?}");
    }
}

/// A follower has such a file if it is killed before it installs the snapshot of the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_beyond_the_log_is_not_left_out() {
    for target in targets() {
        let dir = tempfile::tempdir().unwrap();
        let (mut node, _client) = member_with_later_writes(target, dir.path()).await;
        node.stop().unwrap();
        copy(&node.data_dir(), &dir.path().join("past"));
        node.start_again().unwrap();
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        client.kv.put(put("received", "x", 0)).await.unwrap();
        save(&mut client, &dir.path().join("late.db")).await;
        let status = client.maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner();
        node.stop().unwrap();
        let file = newest_file(&node.data_dir());
        let received = match target {
            Target::Kvd => format!("past/member/snap/{file}"),
            Target::Etcd => format!("past/member/snap/{:016x}.snap.db", status.raft_applied_index),
        };
        copy(&node.data_dir().join("member/snap").join(file), &dir.path().join(&received));
        expect_keys(&received, dir.path(), " 4 keys at revision ");
    }
}
