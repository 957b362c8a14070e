//! The table of members, as changed by memberships, by the members themselves and by member
//! updates.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use proto::internal::{MemberAttributes, MemberNode, MemberUpdate, Membership, VoterSet};

use super::*;
use crate::mvcc::Member;

fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}

fn apply(store: &Arc<Store>, input: ApplyInput<'_>) -> Result<Response, Refusal> {
    let id = LogId { term: 1, index: store.applied().index + 1 };
    store.apply(id, input).unwrap().outcome
}

fn apply_command(store: &Arc<Store>, op: Op) -> Result<Response, Refusal> {
    apply(store, ApplyInput::Command(&Command::from(op)))
}

/// Replaces the members with those listed. Only `voters` vote.
fn change(store: &Arc<Store>, members: &[u64], voters: &[u64]) {
    let node =
        |id: &u64| MemberNode { id: *id, peer_urls: vec![url(*id)], ..MemberNode::default() };
    let membership = Membership {
        configs: vec![VoterSet { ids: voters.to_vec() }],
        nodes: members.iter().map(node).collect(),
    };
    apply(store, ApplyInput::Membership(&membership)).unwrap();
}

fn update(store: &Arc<Store>, id: u64, urls: &[&str]) -> Result<Response, Refusal> {
    let peer_urls = urls.iter().map(|url| (*url).to_string()).collect();
    apply_command(store, Op::MemberUpdate(MemberUpdate { id, peer_urls }))
}

fn member(store: &Arc<Store>, id: u64) -> Member {
    store.members().into_iter().find(|member| member.id == id).unwrap()
}

#[test]
fn remaining_members_keep_their_attributes() {
    let store = open(&MemoryEngine::new());
    change(&store, &[1], &[1]);
    let client_urls = vec![url(7)];
    let attributes = MemberAttributes { id: 1, name: "one".into(), client_urls, log: 5 };
    apply_command(&store, Op::MemberAttributes(attributes)).unwrap();
    update(&store, 1, &["http://elsewhere:1"]).unwrap();
    change(&store, &[1, 2], &[1]);
    let one = Member {
        id: 1,
        name: "one".into(),
        peer_urls: vec!["http://elsewhere:1".into()],
        client_urls: vec![url(7)],
        is_learner: false,
        log: 5,
    };
    assert_eq!(member(&store, 1), one);
    let two = Member { id: 2, peer_urls: vec![url(2)], is_learner: true, ..Member::default() };
    assert_eq!(member(&store, 2), two);
    change(&store, &[1, 2], &[1, 2]);
    assert!(!member(&store, 2).is_learner);
}

#[test]
fn attributes_with_another_log_id_are_ignored() {
    let store = open(&MemoryEngine::new());
    change(&store, &[1], &[1]);
    let publish = |name: &str, log| {
        let name = name.to_owned();
        let attributes = MemberAttributes { id: 1, name, log, ..MemberAttributes::default() };
        apply_command(&store, Op::MemberAttributes(attributes)).unwrap();
        (member(&store, 1).name, store.log_id_of(1))
    };
    assert_eq!(publish("a", 0), ("a".into(), 0));
    assert_eq!(publish("b", 5), ("b".into(), 5));
    assert_eq!(publish("c", 5), ("c".into(), 5));
    assert_eq!(publish("d", 6), ("c".into(), 5));
    assert_eq!(publish("d", 0), ("c".into(), 5));
    assert_eq!(store.log_id_of(2), 0);
}

#[test]
fn initial_members_have_names_before_they_start() {
    let store = open(&MemoryEngine::new());
    let node = MemberNode { id: 1, peer_urls: vec![url(1)], name: "one".into(), to_vote: false };
    let configs = vec![VoterSet { ids: vec![1] }];
    let membership = Membership { configs, nodes: vec![node] };
    apply(&store, ApplyInput::Membership(&membership)).unwrap();
    assert_eq!(member(&store, 1).name, "one");
}

#[test]
fn a_node_that_will_become_a_voter_is_no_learner() {
    let store = open(&MemoryEngine::new());
    let node = |id, to_vote| MemberNode { id, to_vote, ..MemberNode::default() };
    let configs = vec![VoterSet { ids: vec![1] }];
    let nodes = vec![node(1, false), node(2, true), node(3, false)];
    apply(&store, ApplyInput::Membership(&Membership { configs, nodes })).unwrap();
    assert_eq!([1, 2, 3].map(|id| store.is_learner(id)), [false, false, true]);
}

#[test]
fn peer_urls_can_be_changed_and_are_unique() {
    let store = open(&MemoryEngine::new());
    change(&store, &[1, 2], &[1, 2]);
    assert_eq!(update(&store, 3, &["http://x:1"]), Err(Refusal::MemberNotFound));
    assert_eq!(update(&store, 1, &["http://x:1", &url(2)]), Err(Refusal::PeerUrlExists));
    assert_eq!(member(&store, 1).peer_urls, [url(1)]);
    // The member's own URLs are no conflict.
    update(&store, 1, &[&url(1), "http://x:1"]).unwrap();
    assert_eq!(member(&store, 1).peer_urls, [url(1), "http://x:1".into()]);
}

#[test]
fn ids_of_removed_members_are_kept() {
    let engine = MemoryEngine::new();
    let store = open(&engine);
    change(&store, &[0xa1, 0xa2, 3], &[0xa1, 0xa2]);
    change(&store, &[0xa1], &[0xa1]);
    assert_eq!(store.members().len(), 1);
    assert_eq!(update(&store, 0xa2, &["http://x:1"]), Err(Refusal::MemberNotFound));
    store.checkpoint().unwrap();
    drop(store);
    let store = open(&engine);
    for (id, removed) in [(0xa1, false), (0xa2, true), (3, true), (4, false)] {
        assert_eq!(store.is_removed(id), removed, "{id:x}");
    }
    // The table is as etcd writes it, for a return to etcd with a snapshot.
    let source = store.snapshot_source();
    let table = &source.meta.tables["members_removed"];
    assert_eq!(table.get(&b"a2"[..]).map(|value| &value[..]), Some(&b"removed"[..]));
}

/// A removed member cannot end its alarm, which would refuse all growth until an operator ends it.
#[test]
fn removing_a_member_clears_its_nospace_alarm() {
    let store = open(&MemoryEngine::new());
    change(&store, &[1, 2], &[1, 2]);
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        let action = AlarmAction::Activate.into();
        let raise = AlarmRequest { action, member_id: 2, alarm: alarm.into() };
        apply_command(&store, Op::Alarm(raise)).unwrap();
    }
    change(&store, &[1], &[1]);
    assert!(!store.has_alarm(AlarmType::Nospace, 2) && !store.active_alarms().no_space);
    assert!(store.has_alarm(AlarmType::Corrupt, 2), "a CORRUPT alarm remains until it is disarmed");
}
