//! Reads the newest Raft snapshot of an etcd: `snap/<term>-<index>.snap`. It has the v2 store as JSON.

use std::path::{Path, PathBuf};

use prost::Message;

use crate::v2::Tree;

/// The default is the state before the first entry of the log.
#[derive(Default)]
pub(crate) struct RaftSnapshot {
    /// The last log entry whose effect is included.
    pub(crate) index: u64,
    pub(crate) tree: Tree,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotFile {
    /// CRC-32C of the snapshot.
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "vec", tag = "2")]
    snapshot: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// Like etcd, this passes over files that cannot be read. The log then has to reach further back.
pub(crate) fn newest(dir: &Path) -> Option<RaftSnapshot> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir)
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|it| it == "snap"))
        .collect();
    paths.sort();
    paths.iter().rev().find_map(|path| read(path))
}

fn read(path: &Path) -> Option<RaftSnapshot> {
    let file = SnapshotFile::decode(&std::fs::read(path).ok()?[..]).ok()?;
    if file.crc != crc32c::crc32c(&file.snapshot) {
        return None;
    }
    let snapshot = Snapshot::decode(&file.snapshot[..]).ok()?;
    let tree = serde_json::from_slice(&snapshot.data).ok()?;
    Some(RaftSnapshot { index: snapshot.metadata?.index, tree })
}
