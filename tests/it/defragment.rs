//! `Defragment` releases the disk space of deleted keys, while the member serves clients.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::DirEntryExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Client, Node, Target, WAIT_TIMEOUT};
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, HashKvRequest, PutRequest,
    RangeRequest, SnapshotRequest, StatusRequest,
};
use rustix::io::Errno;

const KEYS: usize = 400;
const VALUE_BYTES: usize = 64 << 10;

fn key(number: usize) -> String {
    format!("key{number:03}")
}

async fn put(client: &mut Client, key: String, bytes: usize) -> i64 {
    // Random values do not compress.
    let value: Vec<u8> = (0..bytes).map(|_| rand::random()).collect();
    let request = PutRequest { key: key.into(), value, ..PutRequest::default() };
    client.kv.put(request).await.unwrap().into_inner().header.unwrap().revision
}

async fn file_bytes(client: &mut Client) -> i64 {
    client.maintenance.status(StatusRequest {}).await.unwrap().into_inner().db_size
}

async fn hash(client: &mut Client, revision: i64) -> u32 {
    let request = HashKvRequest { revision };
    client.maintenance.hash_kv(request).await.unwrap().into_inner().hash
}

#[tokio::test]
#[ignore = "slow"]
async fn space_is_freed_while_the_member_serves_requests() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for number in 0..KEYS {
        put(&mut client, key(number), VALUE_BYTES).await;
    }
    client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    let full = file_bytes(&mut client).await;
    assert!(full > (KEYS * VALUE_BYTES) as i64, "{full}");
    let most = DeleteRangeRequest {
        key: key(KEYS / 10).into(),
        range_end: "l".into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = client.kv.delete_range(most).await.unwrap().into_inner();
    let revision = deleted.header.unwrap().revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let revision = put(&mut client, "later".into(), 10).await;
    let before = hash(&mut client, revision).await;

    let is_done = AtomicBool::new(false);
    let defragment = async {
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
        is_done.store(true, Ordering::Relaxed);
    };
    let mut other = Client::connect(&node.endpoint()).await.unwrap();
    let work = async {
        while !is_done.load(Ordering::Relaxed) {
            put(&mut other, "meanwhile".into(), 10).await;
        }
    };
    tokio::join!(defragment, work);
    let after = file_bytes(&mut client).await;
    assert!(after < full / 5, "{full} bytes before and {after} after");

    for place in ["it continues", "it was killed"] {
        assert_eq!(hash(&mut client, revision).await, before, "{place}");
        let all = RangeRequest { key: "key".into(), range_end: "l".into(), ..Default::default() };
        let found = client.kv.range(all).await.unwrap().into_inner();
        assert_eq!(found.count as usize, KEYS / 10, "{place}");
        node.kill().unwrap();
        node.start_again().unwrap();
        client = Client::connect(&node.endpoint()).await.unwrap();
    }
}

/// Returns the names and inodes of the value files.
fn value_files(node: &Node) -> BTreeSet<(OsString, u64)> {
    let entries = std::fs::read_dir(node.member_dir().join("db/values")).unwrap();
    entries.map(Result::unwrap).map(|entry| (entry.file_name(), entry.ino())).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn only_value_files_with_removed_rows_are_written_again() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for file in 0..3 {
        for number in 0..4 {
            put(&mut client, key(10 * file + number), 1 << 20).await;
        }
        client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    }
    let (files, bytes) = (value_files(&node), file_bytes(&mut client).await);
    assert_eq!(files.len(), 3);
    // A quarter of a file is not enough for a merge in the background.
    let revision = put(&mut client, key(10), 1).await;
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let revision = put(&mut client, "later".into(), 1).await;
    let before = hash(&mut client, revision).await;
    client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    assert!(file_bytes(&mut client).await < bytes - (900 << 10));

    node.kill().unwrap();
    node.start_again().unwrap();
    assert_eq!(value_files(&node).intersection(&files).count(), 2);
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    assert_eq!(hash(&mut client, revision).await, before);
}

/// A snapshot of this size is read from the store, and delays a compaction for some seconds.
#[tokio::test]
#[ignore = "slow"]
async fn a_compaction_that_a_snapshot_delays_is_completed_first() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for number in 0..65 {
        let put = PutRequest { key: key(number).into(), value: vec![7; 1 << 20], ..<_>::default() };
        client.kv.put(put).await.unwrap();
    }
    let mut reader = Client::connect(&node.endpoint()).await.unwrap();
    let mut snapshot = reader.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    snapshot.message().await.unwrap();
    let all = DeleteRangeRequest { key: "key".into(), range_end: "l".into(), prev_kv: false };
    let revision = client.kv.delete_range(all).await.unwrap().get_ref().header.unwrap().revision;
    client.kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    client.maintenance.defragment(DefragmentRequest {}).await.unwrap();
    assert!(file_bytes(&mut client).await < 8 << 20);
}

/// The first write of each thread fails: that of the engine's first opening, and any of sled.
#[tokio::test]
async fn a_full_disk_at_the_first_opening_of_the_engine_is_reported() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let revision = put(&mut client, key(0), 10).await;
    let before = hash(&mut client, revision).await;
    let disk = FaultyDisk::of(&node, DiskFault::FailsToWrite(Errno::NOSPC)).unwrap();
    client.maintenance.defragment(DefragmentRequest {}).await.unwrap_err();
    assert_eq!(node.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
    assert!(node.log().contains("No space left on device"), "{}", node.log_tail());
    drop(disk);
    assert!(!node.member_dir().join("db.opening").exists(), "the engine is marked for a rebuild");
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    assert_eq!(hash(&mut client, revision).await, before);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_compaction_frees_its_space_at_once_if_the_disk_is_short_of_it() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for number in 0..8 {
        put(&mut client, key(number), 1 << 20).await;
    }
    assert!(node.stop().unwrap().success());
    node.options_mut().args.push("--disk-reserve-bytes=1000000TiB".into());
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    assert!(file_bytes(&mut client).await > 8 << 20);
    let all = DeleteRangeRequest { key: "key".into(), range_end: "l".into(), prev_kv: false };
    let revision = client.kv.delete_range(all).await.unwrap().get_ref().header.unwrap().revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let is_freed = async {
        while file_bytes(&mut client).await > 4 << 20 {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, is_freed).await.expect("the value files are removed");
}

/// A full disk has the log purged up to the newest snapshot file, so only the engine can replace it.
#[tokio::test]
async fn a_member_with_a_full_disk_survives_the_loss_of_its_newest_snapshot_file() {
    let mut node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let revision = put(&mut client, key(0), 100).await;
    let mut snapshot = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while snapshot.message().await.unwrap().is_some() {}
    put(&mut client, key(1), 100).await;
    let before = hash(&mut client, revision).await;
    node.kill().unwrap();
    node.options_mut().args.push("--disk-reserve-bytes=1000000TiB".into());
    node.start_again().unwrap();
    let is_purged = async {
        while !node.log().contains("log purged") {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, is_purged).await.expect("the log is purged");
    // This write syncs the purge, too.
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let delete = DeleteRangeRequest { key: key(1).into(), ..DeleteRangeRequest::default() };
    client.kv.delete_range(delete).await.unwrap();
    node.kill().unwrap();
    for file in std::fs::read_dir(node.member_dir().join("snap")).unwrap() {
        std::fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    node.start_again().unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    assert_eq!(hash(&mut client, revision).await, before);
}
