//! `--wal-dir`: the log in a directory of its own.

use std::fs;

use harness::{Client, EXIT_PERMANENT, Node, NodeOptions, Target, WAIT_TIMEOUT, workspace_binary};
use proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::utl::kvutl;

async fn put(node: &Node, key: &str) {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.kv.put(PutRequest { key: key.into(), ..PutRequest::default() }).await.unwrap();
}

async fn count(node: &Node) -> i64 {
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() };
    client.kv.range(all).await.unwrap().into_inner().count
}

#[tokio::test]
async fn the_log_in_wal_dir_is_found_without_the_option() {
    let log = tempfile::tempdir().unwrap();
    let option = format!("--wal-dir={}", log.path().display());
    let mut node = Node::start(NodeOptions::new(Target::Kvd).arg(&option)).unwrap();
    put(&node, "a").await;
    node.kill().unwrap();
    assert!(log.path().join("00000001.wal").is_file());
    let check = std::process::Command::new(workspace_binary("kvutl").unwrap())
        .arg("check")
        .arg(node.data_dir())
        .output()
        .unwrap();
    assert!(check.status.success(), "{check:?}");

    node.options_mut().args.clear();
    node.start_again().unwrap();
    put(&node, "b").await;
    assert_eq!(count(&node).await, 2);
    node.stop().unwrap();
    let other = tempfile::tempdir().unwrap();
    node.options_mut().args = vec![format!("--wal-dir={}", other.path().display())];
    let earlier_log = other.path().join("00000001.wal");
    fs::write(&earlier_log, "").unwrap();
    node.spawn().unwrap();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(EXIT_PERMANENT));
    assert!(node.log().contains(" has another log") && !node.log().contains(" && mv "));
    fs::remove_file(earlier_log).unwrap();
    node.spawn().unwrap();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(EXIT_PERMANENT));
    let said = node.log();
    let command = said.split('`').nth_back(1).unwrap();
    assert!(command.contains(" && mv "), "{said}");
    assert!(std::process::Command::new("sh").args(["-c", command]).status().unwrap().success());
    node.start_again().unwrap();
    assert_eq!(count(&node).await, 2);
    assert!(fs::read_dir(log.path()).unwrap().next().is_none(), "all was moved");
}

#[tokio::test]
async fn a_repaired_log_stays_in_wal_dir() {
    let parent = tempfile::tempdir().unwrap();
    let log = parent.path().join("kvd-7");
    let option = format!("--wal-dir={}", log.display());
    let mut node = Node::start(NodeOptions::new(Target::Kvd).arg(&option)).unwrap();
    for (round, folder) in [(1, ""), (2, "kvd-1")] {
        // The damage is between other entries, so that the repair loses nothing.
        put(&node, &"padding".repeat(200)).await;
        let key = format!("{round}").repeat(200);
        put(&node, &key).await;
        for _ in 0..2 {
            put(&node, &"padding".repeat(200)).await;
        }
        assert!(node.stop().unwrap().success());
        let segment = log.join(folder).join("00000001.wal");
        let mut bytes = fs::read(&segment).unwrap();
        let at = bytes.windows(60).position(|it| *it == key.as_bytes()[..60]).unwrap();
        // The first byte may belong to a sector's trailer, and match by chance.
        bytes[at + 30] ^= 0x10;
        fs::write(&segment, &bytes).unwrap();

        let repair = kvutl(&["repair", node.data_dir().to_str().unwrap()], &log);
        assert!(repair.status.success(), "{repair:?}");
        assert!(fs::read(&segment).unwrap() == bytes, "the damaged log is kept");
        node.start_again().unwrap();
        assert_eq!(count(&node).await, round + 1);
    }
    assert!(node.member_dir().join("wal").read_link().unwrap().ends_with("kvd-7/kvd-2"));
}
