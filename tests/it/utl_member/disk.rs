//! Disk space, and the speed of the disk.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use harness::{Client, Node, Target, workspace_binary};
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use rustix::process::{Pid, Signal, kill_process};

use super::{hash, succeeds};

#[tokio::test]
async fn defrag_frees_the_space_of_deleted_keys() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for n in 0..60_u32 {
        // These values do not compress.
        let noise = (0..50_000_u32).map(|at| ((at + n).wrapping_mul(2_654_435_761) >> 11) as u8);
        let put = PutRequest {
            key: format!("{n:02}").into(),
            value: noise.collect(),
            ..Default::default()
        };
        client.kv.put(put).await.unwrap();
    }
    // A clean stop moves all data into the engine.
    assert!(node.stop().unwrap().success());
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let delete = DeleteRangeRequest { key: "05".into(), range_end: "9".into(), prev_kv: false };
    let header = client.kv.delete_range(delete).await.unwrap().into_inner().header.unwrap();
    let compaction = CompactionRequest { revision: header.revision, physical: true };
    client.kv.compact(compaction).await.unwrap();
    let before = hash(&node).await;
    assert!(node.stop().unwrap().success());

    let dir = node.data_dir();
    let bytes = || -> u64 {
        let slabs = fs::read_dir(dir.join("member/db/slabs")).unwrap();
        slabs.map(|slab| slab.unwrap().metadata().unwrap().len()).sum()
    };
    let full = bytes();
    let said = succeeds(&["defrag", "--data-dir", dir.to_str().unwrap()]);
    assert!(said.contains("/db took ") && said.contains(" and takes "), "{said}");
    assert!(bytes() < full / 2, "{} of {full} bytes are left", bytes());
    let verdict = succeeds(&["check", dir.to_str().unwrap()]);
    assert!(verdict.contains(" is sound: ") && verdict.contains("db/ with 5 keys"), "{verdict}");
    let migrate = ["migrate", "--target-version=3.6", "--data-dir", dir.to_str().unwrap()];
    let output = crate::utl::kvutl(&migrate, Path::new("/"));
    assert!(output.status.success(), "every version of etcd has this format: {output:?}");
    node.start_again().unwrap();
    assert_eq!(hash(&node).await, before);
}

#[test]
fn the_disk_test_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let text = succeeds(&["disk-test", path, "--seconds", "1"]);
    assert!(text.contains(" puts per second with one client") && text.contains(" | #"), "{text}");
    assert!(text.lines().last().unwrap().starts_with("This disk is "), "{text}");
    let json: serde_json::Value =
        serde_json::from_str(&succeeds(&["disk-test", path, "--seconds", "1", "-w", "json"]))
            .unwrap();
    assert!(json["p50Us"].as_u64() <= json["p99Us"].as_u64(), "{json}");
    assert_eq!(fs::read_dir(path).unwrap().count(), 0);
}

#[test]
fn the_disk_test_ignores_files_of_other_programs_and_sighup_under_nohup() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["VERSION", "LOCK"] {
        fs::write(dir.path().join(name), "other").unwrap();
    }
    let mut child = Command::new("nohup")
        .arg(workspace_binary("kvutl").unwrap())
        .args(["disk-test", "--seconds", "2"])
        .arg(dir.path())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    while fs::read_dir(dir.path()).unwrap().count() == 2 {
        assert_eq!(child.try_wait().unwrap(), None);
        std::thread::sleep(Duration::from_millis(5));
    }
    kill_process(Pid::from_child(&child), Signal::HUP).unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(fs::read_to_string(dir.path().join("LOCK")).unwrap(), "other");
}

#[test]
fn an_interrupted_disk_test_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let segments = || {
        let scratch = fs::read_dir(dir.path()).unwrap().next();
        scratch.is_some_and(|it| it.unwrap().path().join("00000001.wal").exists())
    };
    let mut child = Command::new(workspace_binary("kvutl").unwrap())
        .args(["disk-test", "--seconds", "600"])
        .arg(dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let began = Instant::now();
    while !segments() {
        assert!(began.elapsed() < Duration::from_secs(60), "it writes");
        std::thread::sleep(Duration::from_millis(5));
    }
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    assert!(Path::new(dir.path()).exists());
}
