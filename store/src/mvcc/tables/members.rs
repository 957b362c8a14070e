//! The members as clients see them, and the target version of a downgrade of the cluster.
//!
//! Ids, initial names and initial peer URLs come from the membership. Each member publishes its
//! name and client URLs. Later peer URLs come from member updates.

use bytes::Bytes;
use proto::internal;
use serde::{Deserialize, Serialize};

use super::alarms;
use crate::mvcc::Store;
use crate::mvcc::persist::meta::{Member, Tables};
use crate::mvcc::state::State;
use crate::{LogId, Refusal};

/// The bucket of an etcd snapshot that lists removed members, by id in hexadecimal digits.
const REMOVED: &str = "members_removed";

/// Applies a new membership. Members that stay keep their attributes. The ids of removed members
/// are recorded for ever, because an id is never used again.
pub(crate) fn apply_membership(state: &mut State, id: LogId, membership: &internal::Membership) {
    let votes = |id| membership.configs.iter().any(|config| config.ids.contains(&id));
    let mut known = std::mem::take(&mut state.members);
    let member = |node: &internal::MemberNode| {
        let at = known.iter().position(|known| known.id == node.id);
        let new = || Member {
            id: node.id,
            name: node.name.clone(),
            peer_urls: node.peer_urls.clone(),
            ..Member::default()
        };
        Member {
            is_learner: !votes(node.id) && !node.to_vote,
            ..at.map(|at| known.swap_remove(at)).unwrap_or_else(new)
        }
    };
    state.members = membership.nodes.iter().map(member).collect();
    for former in known {
        let removed = state.tables.entry(REMOVED.into()).or_default();
        removed.insert(removed_key(former.id), Bytes::from_static(b"removed"));
        alarms::clear_no_space(state, former.id);
    }
    state.membership = Some((id, membership.clone()));
}

/// Records the name, the log ID and the client URLs that a member publishes. A member that
/// publishes another log ID than before has lost its log, and the command is ignored.
pub(crate) fn apply_attributes(state: &mut State, attributes: &internal::MemberAttributes) {
    let known = state.members.iter_mut().find(|member| member.id == attributes.id);
    if let Some(member) = known.filter(|member| [0, attributes.log].contains(&member.log)) {
        member.name.clone_from(&attributes.name);
        member.client_urls.clone_from(&attributes.client_urls);
        member.log = attributes.log;
    }
}

/// Replaces the peer URLs of a member.
pub(crate) fn apply_peer_urls(
    state: &mut State,
    update: &internal::MemberUpdate,
) -> Result<(), Refusal> {
    let (mut own, others): (Vec<_>, Vec<_>) =
        state.members.iter_mut().partition(|member| member.id == update.id);
    let member = own.first_mut().ok_or(Refusal::MemberNotFound)?;
    let taken = |url| others.iter().any(|other| other.peer_urls.contains(url));
    if update.peer_urls.iter().any(taken) {
        return Err(Refusal::PeerUrlExists);
    }
    member.peer_urls.clone_from(&update.peer_urls);
    Ok(())
}

impl Store {
    /// True if there is a member with this id.
    pub fn is_member(&self, id: u64) -> bool {
        self.state().members.iter().any(|member| member.id == id)
    }

    /// True if there is any member. One that joins a cluster has none until it receives the
    /// cluster's state.
    pub fn has_members(&self) -> bool {
        !self.state().members.is_empty()
    }

    /// True if the member with this id is a learner.
    pub fn is_learner(&self, id: u64) -> bool {
        self.state().members.iter().any(|member| member.id == id && member.is_learner)
    }

    /// Returns the log ID of a member; 0 if there is no such member, or if it has not published one
    /// yet.
    pub fn log_id_of(&self, id: u64) -> u64 {
        let state = self.state();
        state.members.iter().find(|member| member.id == id).map_or(0, |member| member.log)
    }

    /// True if a member with this id was removed from the cluster.
    pub fn is_removed(&self, id: u64) -> bool {
        let state = self.state();
        state.tables.get(REMOVED).is_some_and(|removed| removed.contains_key(&removed_key(id)))
    }
}

fn removed_key(id: u64) -> Bytes {
    Bytes::from(format!("{id:x}"))
}

/// Bucket and key of the downgrade, as in etcd. The store does not depend on it. Snapshot files
/// contain it, so that an etcd restored from one has it, too.
const CLUSTER: &str = "cluster";
const DOWNGRADE: &[u8] = b"downgrade";

#[derive(Deserialize, Serialize)]
struct DowngradeRow {
    #[serde(rename = "target-version", default)]
    target_version: String,
    #[serde(default)]
    enabled: bool,
}

/// Enables or cancels a downgrade.
pub(crate) fn apply_downgrade(state: &mut State, info: &internal::DowngradeInfo) {
    let table = state.tables.entry(CLUSTER.into()).or_default();
    if info.enabled {
        let row = DowngradeRow { target_version: info.target_version.clone(), enabled: true };
        let json = serde_json::to_vec(&row).expect("text and a flag always encode");
        table.insert(Bytes::from_static(DOWNGRADE), json.into());
        return;
    }
    table.remove(DOWNGRADE);
    if table.is_empty() {
        state.tables.remove(CLUSTER);
    }
}

fn target_in(tables: &Tables) -> Option<String> {
    let row: DowngradeRow = serde_json::from_slice(tables.get(CLUSTER)?.get(DOWNGRADE)?).ok()?;
    row.enabled.then_some(row.target_version)
}

impl Store {
    /// The target version of the downgrade that is enabled, if there is one.
    pub fn downgrade_target(&self) -> Option<String> {
        target_in(&self.state().tables)
    }
}
