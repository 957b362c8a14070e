//! The record of where a restored or recovered cluster comes from. It tells such a cluster from its
//! predecessors if their members reappear.

use serde::{Deserialize, Serialize};
use store::mvcc::Store;

pub const RECORD: &str = "lineage";

/// Number of predecessors that a cluster remembers.
pub const PREDECESSORS_MAX: usize = 16;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Lineage {
    /// When `kvd restore` or `kvd recover` created this cluster, as Unix time in seconds.
    pub created: i64,
    /// Newest first.
    pub predecessors: Vec<Predecessor>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Predecessor {
    pub cluster_id: u64,
    /// The peer URLs of all its members.
    pub peer_urls: Vec<String>,
}

impl Lineage {
    /// Returns `None` for a cluster that was created in any other way.
    pub fn read(store: &Store) -> Option<Self> {
        let (_, encoded) = store.records(RECORD).pop()?;
        serde_json::from_slice(&encoded).ok()
    }
}
