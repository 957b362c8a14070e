//! Reads the membership in the newest Raft snapshot of a stopped etcd: `snap/<term>-<index>.snap`.

use std::collections::BTreeSet;
use std::path::Path;

use prost::Message;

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
    #[prost(message, optional, tag = "2")]
    metadata: Option<Metadata>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(message, optional, tag = "1")]
    membership: Option<Membership>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Membership {
    #[prost(uint64, repeated, tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    learners: Vec<u64>,
}

/// Returns the log index of the newest snapshot, and the IDs of the members at that index. `None` if
/// there is no snapshot, or if it cannot be read.
pub(crate) fn newest_membership(dir: &Path) -> Option<(u64, BTreeSet<u64>)> {
    let paths = std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    let newest = paths.filter(|path| path.extension().is_some_and(|it| it == "snap")).max()?;
    let file = SnapshotFile::decode(&std::fs::read(newest).ok()?[..]).ok();
    let file = file.filter(|file| file.crc == crc32c::crc32c(&file.snapshot))?;
    let metadata = Snapshot::decode(&file.snapshot[..]).ok()?.metadata?;
    let Membership { voters, learners } = metadata.membership?;
    Some((metadata.index, voters.into_iter().chain(learners).collect()))
}
