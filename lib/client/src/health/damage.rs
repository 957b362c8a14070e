//! What a member that waits for its replacement can still read. If most members wait, doctor compares these.

use serde::{Deserialize, Serialize};

/// Members of different versions exchange this, so a new field needs a default.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct Damage {
    pub readable: Extent,
    pub members: Vec<KnownMember>,
    pub is_from_init: bool,
    /// Makes a new cluster of this data, on the member's machine.
    pub recover_command: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct KnownMember {
    pub id: u64,
    pub name: String,
    pub is_learner: bool,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
}

/// How far a copy of a cluster's data reaches.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Extent {
    pub revision: i64,
    /// Of its last entry, whether or not that is known to be committed.
    pub term: u64,
    pub index: u64,
}

impl Extent {
    /// Orders copies from the worst to the best, by the rule of a Raft election. A rebuilt cluster counts its
    /// terms from the start, so the number of rebuilds comes first.
    pub fn rank(self) -> impl Ord {
        (rebuilds(self.revision), self.term, self.index)
    }
}

/// Each restore and each recovery adds 1,000,000,000 to the revision.
pub(super) fn rebuilds(revision: i64) -> i64 {
    revision / 1_000_000_000
}
