//! Applies the membership changes in etcd's log to a list of members.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use serde::Deserialize;
use store::mvcc::Member;

use crate::log::Entry;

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
    /// A [`Context`] as JSON.
    #[prost(bytes = "vec", tag = "4")]
    context: Vec<u8>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Context {
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

fn changes(entries: &[Entry]) -> impl Iterator<Item = ConfChange> {
    let changes = entries.iter().filter(|entry| entry.kind == ENTRY_CONF_CHANGE);
    changes.filter_map(|entry| ConfChange::decode(entry.data.clone()).ok())
}

pub(crate) fn apply_changes_to_ids(
    ids: &mut BTreeSet<u64>,
    entries: &[Entry],
    may_add: impl Fn(u64) -> bool,
) {
    for ConfChange { kind, member, .. } in changes(entries) {
        match kind {
            ADD_VOTER | ADD_LEARNER if may_add(member) => drop(ids.insert(member)),
            REMOVE => drop(ids.remove(&member)),
            _ => {}
        }
    }
}

/// The list may have the effect of some of the entries already.
pub(crate) fn apply_changes(members: &mut BTreeMap<u64, Member>, entries: &[Entry]) {
    for change in changes(entries) {
        let context: Context = serde_json::from_slice(&change.context).unwrap_or_default();
        let (id, peer_urls) = (change.member, context.peer_urls.unwrap_or_default());
        // etcd checks this only when it applies the entry, and then ignores the entry.
        let others = members.values().filter(|member| member.id != id);
        let is_url_taken = others.flat_map(|it| &it.peer_urls).any(|url| peer_urls.contains(url));
        match (change.kind, members.get_mut(&id)) {
            (REMOVE, _) => drop(members.remove(&id)),
            (ADD_VOTER, Some(member)) if context.is_promotion => member.is_learner = false,
            _ if is_url_taken || context.is_promotion => {}
            (UPDATE, Some(member)) => member.peer_urls = peer_urls,
            (ADD_VOTER | ADD_LEARNER, None) => {
                let (name, is_learner) = (context.name, change.kind == ADD_LEARNER);
                members.insert(id, Member { id, name, peer_urls, is_learner, ..Member::default() });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_have_the_effect_that_they_have_in_etcd_also_when_they_are_repeated() {
        let entries = [
            (ADD_VOTER, 1, r#"{"peerURLs":["a"],"name":"one"}"#),
            (ADD_VOTER, 2, r#"{"peerURLs":["b"]}"#),
            (REMOVE, 2, ""),
            (ADD_LEARNER, 3, r#"{"peerURLs":["b"],"isLearner":true}"#),
            (ADD_VOTER, 4, r#"{"peerURLs":["a"]}"#),
            (ADD_LEARNER, 5, r#"{"peerURLs":["c"],"isLearner":true}"#),
            (ADD_VOTER, 5, r#"{"peerURLs":null,"isPromote":true}"#),
            (UPDATE, 1, r#"{"peerURLs":["a","d"]}"#),
        ];
        let entries = entries.map(|(kind, member, context)| {
            let data = ConfChange { kind, member, context: context.into() }.encode_to_vec().into();
            Entry { kind: ENTRY_CONF_CHANGE, term: 1, index: 1, data }
        });
        let mut members = BTreeMap::new();
        for _ in 0..2 {
            apply_changes(&mut members, &entries);
            let shown =
                |it: &Member| format!("{} {} {}", it.id, it.peer_urls.concat(), it.is_learner);
            let shown: Vec<String> = members.values().map(shown).collect();
            assert_eq!(shown, ["1 ad false", "3 b true", "5 c false"]);
        }
        let mut ids = BTreeSet::from([2, 9]);
        apply_changes_to_ids(&mut ids, &entries, |id| members.contains_key(&id));
        assert_eq!(ids, [1, 3, 5, 9].into());
    }
}
