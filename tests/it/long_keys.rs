//! Keys as long as a request permits, with restarts and backups. sled cannot read a leaf of 65,529
//! bytes, so long keys are stored in several rows. If a leaf or a value is unreadable nevertheless,
//! the engine is rebuilt.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use harness::{Client, Node, NodeOptions, Target};
use proto::KeyValue;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, SnapshotRequest};

use crate::utl::kvutl;

/// Returns text of 64 letters, like base64, which compresses to three quarters of its size.
fn text(seed: u64, length: usize) -> Vec<u8> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut state = seed + 1;
    let letter = |_| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        LETTERS[(state >> 58) as usize]
    };
    (0..length).map(letter).collect()
}

async fn put(client: &mut Client, key: Vec<u8>, value: Vec<u8>) {
    client.kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
}

async fn everything(node: &Node) -> anyhow::Result<Vec<KeyValue>> {
    let mut client = Client::connect(&node.endpoint()).await?;
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    let kvs = client.kv.range(all).await?.into_inner().kvs;
    Ok(kvs.iter().map(|kv| kv.parse().unwrap()).collect())
}

/// Turns the row cache off, so that rows are read from the engine.
fn options() -> NodeOptions {
    NodeOptions::new(Target::Kvd)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn long_keys_survive_restarts_and_backups() {
    let mut node = Node::start(options()).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    let lengths = (0..300).map(|n| 850 + n * 2).chain([5_000, 100_000, 1_500_000]);
    for (seed, length) in (0..).zip(lengths) {
        put(&mut client, text(seed, length), format!("of {length}").into()).await;
        if seed % 5 == 0 {
            let key = text(seed, length);
            client.kv.delete_range(DeleteRangeRequest { key, ..Default::default() }).await.unwrap();
        }
    }
    let before = everything(&node).await.unwrap();
    assert_eq!(before.len(), 303 - 61);
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup.db");
    let mut file = File::create(&backup).unwrap();
    let mut blobs = client.maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    while let Some(piece) = blobs.message().await.unwrap() {
        file.write_all(&piece.blob).unwrap();
    }
    for _ in 0..2 {
        assert!(node.stop().unwrap().success());
        node.start_again().unwrap();
        assert!(everything(&node).await.unwrap() == before);
    }

    let mut other = Node::prepare(options()).unwrap();
    let (data, peer) = (other.data_dir(), other.peer_url());
    let name = other.options().name.clone();
    let cluster = format!("--initial-cluster={name}={peer}");
    let (name, url) = (format!("--name={name}"), format!("--initial-advertise-peer-urls={peer}"));
    let file = backup.to_str().unwrap();
    let to = format!("--data-dir={}", data.display());
    let args = ["snapshot", "restore", file, "--keep-revision", &to, &name, &cluster, &url];
    let restored = kvutl(&args, dir.path());
    assert!(restored.status.success(), "{restored:?}");
    other.start_again().unwrap();
    assert!(everything(&other).await.unwrap() == before);
}

/// Returns the files of the engine that contain leaves, with the size of their slots.
fn slabs(node: &Node) -> Vec<(PathBuf, usize)> {
    let slabs = fs::read_dir(node.member_dir().join("db/slabs")).unwrap();
    let mut slabs: Vec<_> = slabs
        .map(|slab| slab.unwrap().path())
        .filter(|path| fs::metadata(path).unwrap().len() > 0)
        .map(|path| (path.clone(), path.file_name().unwrap().to_str().unwrap().parse().unwrap()))
        .collect();
    slabs.sort_by_key(|(_, slot_bytes)| *slot_bytes);
    slabs
}

/// Overwrites the end of a leaf and writes a valid checksum, as the engine does if the length of a
/// leaf takes its last byte.
fn make_unreadable(slab: &Path, slot: usize, slot_bytes: usize) {
    let file = File::options().read(true).write(true).open(slab).unwrap();
    let at = (slot * slot_bytes) as u64;
    let mut bytes = vec![0; slot_bytes];
    file.read_exact_at(&mut bytes, at).unwrap();
    let body = slot_bytes - 4;
    bytes[4..body - 8].fill(0xF9);
    let crc = crc32fast::hash(&bytes[..body]) ^ 0xAF;
    bytes[body..].copy_from_slice(&crc.to_le_bytes());
    file.write_all_at(&bytes, at).unwrap();
}

/// A member with some keys, which is stopped, and its data.
async fn stopped_member() -> (Node, Vec<KeyValue>) {
    let mut node = Node::start(options()).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    for seed in 0..80 {
        put(&mut client, text(seed, 20), text(seed, 2_000)).await;
    }
    let before = everything(&node).await.unwrap();
    assert!(node.stop().unwrap().success());
    (node, before)
}

/// Leaves are read during the start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_leaf_is_rebuilt_during_the_start() {
    let (mut node, before) = stopped_member().await;
    let mut damaged = 0;
    for place in 0.. {
        let slots = slabs(&node).into_iter().flat_map(|(slab, slot_bytes)| {
            let slots = fs::metadata(&slab).unwrap().len() as usize / slot_bytes;
            (0..slots).map(move |slot| (slab.clone(), slot, slot_bytes))
        });
        let Some((slab, slot, slot_bytes)) = slots.into_iter().nth(place) else { break };
        make_unreadable(&slab, slot, slot_bytes);
        damaged += 1;
        node.start_again().unwrap();
        let found = everything(&node).await.unwrap();
        assert!(found == before, "{} of {} keys", found.len(), before.len());
        assert!(node.stop().unwrap().success());
    }
    // Some slots are free.
    let rebuilt = node.log().matches("rebuilding the engine").count();
    assert!(rebuilt > 0 && rebuilt * 2 >= damaged, "{rebuilt} of {damaged} rebuilt");
}

/// If a client's read finds a damaged value, the member ends. After the next start it has all data
/// again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_value_is_rebuilt_at_the_next_start() {
    let (mut node, before) = stopped_member().await;
    let values = fs::read_dir(node.member_dir().join("db/values")).unwrap();
    let values: Vec<PathBuf> = values.map(|entry| entry.unwrap().path()).collect();
    assert!(!values.is_empty());
    for path in values {
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(&[0xF9; 100], 3000).unwrap();
        node.start_again().unwrap();
        assert!(everything(&node).await.is_err());
        node.wait_exit(harness::WAIT_TIMEOUT).unwrap();
        node.start_again().unwrap();
        assert!(everything(&node).await.unwrap() == before);
        assert!(node.stop().unwrap().success());
    }
}
