//! The members of an etcd cluster: a stored list, and the changes in the log after it.
//!
//! etcd has two stored lists. Up to 3.5 it trusts the one in the v2 store, and the one in the database may
//! be wrong: many releases of 3.5 record neither promotions nor new addresses there, and a restore by 3.4
//! leaves the members of the snapshot's cluster. From 3.6 on it trusts the database.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use serde::Deserialize;
use store::mvcc::Member;
use store::snapshot::Snapshot;

use crate::database::Version;
use crate::log::Entry;
use crate::v2;

/// Kind of the entries with a [`ConfChange`].
const ENTRY_CONF_CHANGE: i32 = 1;
const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
    /// [`Attributes`] as JSON.
    #[prost(bytes = "vec", tag = "4")]
    context: Vec<u8>,
}

/// The JSON of a member in the log and in the v2 store. Each place has some of the fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Attributes {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

impl Attributes {
    fn parse(json: &[u8]) -> Self {
        serde_json::from_slice(json).unwrap_or_default()
    }
}

#[derive(Clone, Default)]
pub(crate) struct Membership {
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) removed: BTreeSet<u64>,
}

impl Membership {
    pub(crate) fn of_database(database: &Snapshot) -> Self {
        let removed = database.state().tables.get("members_removed").into_iter().flatten();
        Self {
            members: database.members().into_iter().map(|it| (it.id, it)).collect(),
            removed: removed.filter_map(|(id, _)| parse_id(str::from_utf8(id).ok()?)).collect(),
        }
    }

    pub(crate) fn of_v2_store(tree: &v2::Tree) -> Self {
        let member = |(id, node): (&String, &v2::Node)| {
            let id = parse_id(id)?;
            let read = |key| node.child(key).map(|it| Attributes::parse(it.value.as_bytes()));
            let Attributes { peer_urls, is_learner, .. } = read("raftAttributes")?;
            let peer_urls = peer_urls.unwrap_or_default();
            let name = read("attributes").unwrap_or_default().name;
            Some((id, Member { id, name, peer_urls, is_learner, ..Member::default() }))
        };
        Self {
            members: tree.list("/0/members").filter_map(member).collect(),
            removed: tree.list("/0/removed_members").filter_map(|(id, _)| parse_id(id)).collect(),
        }
    }

    /// Applies the entries that follow this list. `database` is the list in the database.
    pub(crate) fn apply(&mut self, entries: &[Entry], database: &Self, version: Version) {
        for entry in entries {
            if let Some(request) = v2::Request::of(entry) {
                self.apply_published_name(&request);
            } else if entry.kind == ENTRY_CONF_CHANGE
                && let Ok(change) = ConfChange::decode(entry.data.clone())
            {
                self.apply_change(&change, database, version);
            }
        }
        // During an upgrade to 3.6, members publish their names with v3 requests.
        for member in self.members.values_mut().filter(|it| it.name.is_empty()) {
            if let Some(stored) = database.members.get(&member.id) {
                member.name.clone_from(&stored.name);
            }
        }
    }

    fn apply_published_name(&mut self, request: &v2::Request) {
        let path = request.path();
        let id = path.strip_prefix("/0/members/").and_then(|it| it.strip_suffix("/attributes"));
        if let Some(member) = id.and_then(parse_id).and_then(|id| self.members.get_mut(&id)) {
            member.name = Attributes::parse(&request.value).name;
        }
    }

    /// etcd validates a change only when it applies it, so the log also has those that it has refused.
    fn apply_change(&mut self, change: &ConfChange, database: &Self, version: Version) {
        let id = change.member;
        let Attributes { name, peer_urls, is_promotion, .. } = Attributes::parse(&change.context);
        let peer_urls = peer_urls.unwrap_or_default();

        let others = self.members.values().filter(|member| member.id != id);
        let is_url_taken = others.flat_map(|it| &it.peer_urls).any(|url| peer_urls.contains(url));
        // The limit is one learner, unless a flag has raised it. The database shows whether it has.
        let was_accepted = database.members.contains_key(&id) || database.removed.contains(&id);
        let has_room_for_learner = was_accepted || self.members.values().all(|it| !it.is_learner);

        match (change.kind, self.members.get_mut(&id)) {
            (REMOVE, Some(_)) => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
            (ADD_VOTER, Some(member)) if is_promotion => member.is_learner = false,
            _ if is_url_taken || is_promotion || self.removed.contains(&id) => {}
            (UPDATE, Some(member)) => {
                // Up to 3.5, etcd lists a learner as a voter once its URLs were updated. A release
                // without that bug has stored the new URLs with the old role.
                let stored = database.members.get(&id);
                let kept_role = stored.is_some_and(|it| it.is_learner && it.peer_urls == peer_urls);
                member.is_learner &= version >= (3, 6) || kept_role;
                member.peer_urls = peer_urls;
            }
            (ADD_LEARNER, None) if !has_room_for_learner => {}
            (ADD_VOTER | ADD_LEARNER, None) => {
                let is_learner = change.kind == ADD_LEARNER;
                let member = Member { id, name, peer_urls, is_learner, ..Member::default() };
                self.members.insert(id, member);
            }
            _ => {}
        }
    }
}

fn parse_id(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_have_the_effect_that_they_have_in_etcd() {
        let entries = [
            (ADD_VOTER, 1, r#"{"peerURLs":["a"],"name":"one"}"#),
            (ADD_VOTER, 2, r#"{"peerURLs":["b"]}"#),
            (REMOVE, 2, ""),
            // Refused: the ID was removed.
            (ADD_VOTER, 2, r#"{"peerURLs":["b"]}"#),
            (ADD_LEARNER, 3, r#"{"peerURLs":["b"],"isLearner":true}"#),
            // Refused: the URL is taken.
            (ADD_VOTER, 4, r#"{"peerURLs":["a"]}"#),
            // A second learner, which the database has.
            (ADD_LEARNER, 5, r#"{"peerURLs":["c"],"isLearner":true}"#),
            (ADD_VOTER, 5, r#"{"peerURLs":null,"isPromote":true}"#),
            // Refused: a second learner, which the database lacks.
            (ADD_LEARNER, 6, r#"{"peerURLs":["e"],"isLearner":true}"#),
            (UPDATE, 1, r#"{"peerURLs":["a","d"]}"#),
            (UPDATE, 3, r#"{"peerURLs":["f"]}"#),
        ];
        let entries = entries.map(|(kind, member, context)| {
            let data = ConfChange { kind, member, context: context.into() }.encode_to_vec().into();
            Entry { kind: ENTRY_CONF_CHANGE, term: 1, index: 1, data }
        });
        let stale = Member { id: 5, is_learner: true, ..Member::default() };
        let database = Membership { members: [(5, stale)].into(), ..Membership::default() };

        for (version, moved_learner) in [((3, 5), "3 f false"), ((3, 6), "3 f true")] {
            let mut membership = Membership::default();
            membership.apply(&entries, &database, version);

            let show =
                |it: &Member| format!("{} {} {}", it.id, it.peer_urls.concat(), it.is_learner);
            let shown: Vec<String> = membership.members.values().map(show).collect();
            assert_eq!(shown, ["1 ad false", moved_learner, "5 c false"]);
        }
    }
}
