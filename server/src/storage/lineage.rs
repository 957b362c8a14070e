//! The record of where a restored or recovered cluster comes from. It tells such a cluster from its
//! predecessors if their members reappear.

use serde::{Deserialize, Serialize};
use store::mvcc::{Member, Store};

pub const RECORD: &str = "lineage";

/// Number of predecessors that a cluster remembers.
pub const PREDECESSORS_MAX: usize = 16;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Lineage {
    /// When `kvd restore` or `kvd recover` created this cluster, as Unix time in seconds.
    pub created: i64,
    /// Newest first.
    pub predecessors: Vec<Predecessor>,
    /// The other machines of the cluster that this one has replaced.
    #[serde(default)]
    pub machines: Vec<FormerMachine>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct FormerMachine {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_standby: bool,
}

impl FormerMachine {
    /// A new card may keep only one of the two.
    pub fn has_name_or_url(&self, name: &str, peer_urls: &[String]) -> bool {
        self.name == name || self.peer_urls.iter().any(|url| peer_urls.contains(url))
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Predecessor {
    pub cluster_id: u64,
    /// The peer URLs of all its members.
    pub peer_urls: Vec<String>,
}

impl Lineage {
    /// Returns the former machines that have not joined, unless others have taken their places.
    pub fn missing_from(&self, members: &[Member]) -> Vec<FormerMachine> {
        let has_joined = |machine: &FormerMachine| {
            members.iter().any(|member| machine.has_name_or_url(&member.name, &member.peer_urls))
        };
        let vacancies = (self.machines.len() + 1).saturating_sub(members.len());
        self.machines.iter().filter(|it| !has_joined(it)).take(vacancies).cloned().collect()
    }

    /// True for a week. After that, a machine that has not joined is taken to be retired.
    pub fn is_recent(&self) -> bool {
        base::text::now_ms() / 1000 - self.created < 7 * 24 * 3600
    }

    /// Returns `None` for a cluster that was created in any other way.
    pub fn read(store: &Store) -> Option<Self> {
        let (_, encoded) = store.records(RECORD).pop()?;
        serde_json::from_slice(&encoded).ok()
    }
}
