//! kvd starts on the data directory of etcd, with the flags of etcd.

use harness::{WAIT_TIMEOUT, system_program};

use super::etcd::add_log_entries;
use super::*;

/// Returns the data and the IDs of the cluster and the member.
async fn data_and_ids(node: &Node) -> (MigratedData, u64, u64) {
    let client = Client::connect(&node.endpoint()).await.unwrap();
    let mut root = client.log_in("root", "root's").await.unwrap();
    let status = root.maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner();
    let header = status.header.unwrap();
    (MigratedData::of(&mut root, 2).await, header.cluster_id, header.member_id)
}

/// Returns the member with the same flags and files, and another program.
fn as_target(node: &Node, target: Target) -> Node {
    let options = NodeOptions { target, program: None, ..node.options().clone() };
    Node::prepare(options.dir(node.dir())).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn kvd_takes_over_a_single_etcd_and_can_be_rolled_back() {
    if etcdutl().is_none() {
        return;
    }
    take_over_and_roll_back(NodeOptions::new(Target::Etcd)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn an_etcd_with_its_log_on_another_disk_is_taken_over() {
    if etcdutl().is_none() {
        return;
    }
    let disk = tempfile::tempdir().unwrap();
    let log = disk.path().join("wal");
    let options = NodeOptions::new(Target::Etcd).arg(format!("--wal-dir={}", log.display()));
    take_over_and_roll_back(options).await;
    assert!(["kvd-1", "kvd-2"].iter().all(|name| log.join(name).join("00000001.wal").is_file()));
}

/// Debian 12 has etcd 3.4, which lacks calls that the tests above compare.
#[tokio::test]
async fn debians_etcd_is_taken_over() {
    let program = system_program("etcd");
    if program.is_none() {
        return;
    }
    let read = async |node: &Node| {
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let answer = client.kv.range(request).await.unwrap().into_inner();
        let header = answer.header.unwrap();
        (header.cluster_id, header.member_id, header.revision, answer.kvs)
    };
    let mut etcd = Node::start(NodeOptions { program, ..NodeOptions::new(Target::Etcd) }).unwrap();
    let mut client = Client::connect(&etcd.endpoint()).await.unwrap();
    for value in ["one", "two"] {
        client.kv.put(put("k", value, 0)).await.unwrap();
    }
    let before = read(&etcd).await;
    etcd.kill().unwrap();
    let mut kvd = as_target(&etcd, Target::Kvd);
    kvd.start_again().unwrap();
    assert_eq!((before.2, &read(&kvd).await), (3, &before));
}

/// Runs the command from the member's log that brings back etcd's files.
pub(super) fn roll_back(kvd: &Node) {
    let log = kvd.log();
    let line = log.lines().rfind(|line| line.contains("To go back to etcd")).unwrap();
    let command = line.split('`').nth(1).unwrap();
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
}

async fn take_over_and_roll_back(options: NodeOptions) {
    let mut etcd = Node::start(options).unwrap();
    let mut client = Client::connect(&etcd.endpoint()).await.unwrap();
    client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    for round in 0..10 {
        client.kv.put(put(format!("k/{}", round % 4), vec![b'x'; round * 100], 0)).await.unwrap();
    }
    add_log_entries(&mut client).await;
    let before = data_and_ids(&etcd).await;

    let mut other = Node::prepare(NodeOptions::new(Target::Kvd).dir(etcd.dir())).unwrap();
    other.spawn().unwrap();
    assert_eq!(other.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
    assert!(other.log().contains("in use by a running etcd"), "{}", other.log());

    // After a kill, the newest changes are only in the log.
    etcd.kill().unwrap();
    let mut kvd = as_target(&etcd, Target::Kvd);
    kvd.start_again().unwrap();
    assert_eq!(data_and_ids(&kvd).await, before);
    kvd.stop().unwrap();
    kvd.start_again().unwrap();
    assert_eq!(data_and_ids(&kvd).await, before);
    kvd.stop().unwrap();

    roll_back(&kvd);
    etcd.start_again().unwrap();
    assert_eq!(data_and_ids(&etcd).await, before);
    etcd.stop().unwrap();
    kvd.start_again().unwrap();
    assert_eq!(data_and_ids(&kvd).await, before);
}
