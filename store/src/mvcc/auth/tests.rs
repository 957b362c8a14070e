//! Permissions compared with a slow model, and users and roles stored in an engine and in etcd's
//! buckets.

use proptest::prelude::*;
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use proto::internal::{Caller, Command, NewUser, command::Op};

use super::*;
use crate::engine::MemoryEngine;
use crate::mvcc::tests::apply_next;
use crate::mvcc::{Response, StoreOptions};

fn read_permission(key: &str, end: &[u8]) -> Permission {
    Permission { perm_type: 0, key: key.into(), range_end: end.to_vec() }
}

/// The keys of the model: one or two letters out of three.
fn keys() -> Vec<Vec<u8>> {
    let letters = [b"a", b"b", b"c"];
    let two =
        letters.iter().flat_map(|one| letters.iter().map(|two| [&one[..], &two[..]].concat()));
    letters.iter().map(|one| one.to_vec()).chain(two).collect()
}

fn range() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let key = prop::sample::select(keys());
    let end = prop_oneof![Just(Vec::new()), Just(vec![0]), prop::sample::select(keys())];
    (key, end)
}

fn contains((key, end): &(Vec<u8>, Vec<u8>), one: &[u8]) -> bool {
    match end.as_slice() {
        [] => one == key,
        [0] => one >= key.as_slice(),
        end => one >= key.as_slice() && one < end,
    }
}

proptest! {
    /// A range is allowed only if each of its keys is, and a key if and only if it was granted.
    #[test]
    fn a_range_is_permitted_by_the_union_of_permissions(
        granted in prop::collection::vec(range(), 0..6),
        requested in range(),
    ) {
        let permissions: Vec<Permission> = granted.iter().map(|(key, end)| Permission {
            perm_type: 0, key: key.clone(), range_end: end.clone(),
        }).collect();
        let permits = KeyPermissions::of(permissions.iter());
        prop_assert!(!permits.write.contains_range(&requested.0, &requested.1));
        if permits.read.contains_range(&requested.0, &requested.1) {
            for key in keys().iter().filter(|key| contains(&requested, key)) {
                prop_assert!(granted.iter().any(|range| contains(range, key)), "{key:?} was not granted");
            }
        }
        for key in keys() {
            let is_granted = granted.iter().any(|range| contains(range, &key));
            prop_assert_eq!(permits.read.contains_range(&key, b""), is_granted);
        }
    }

    #[test]
    fn a_lease_is_permitted_if_each_of_its_keys_is(
        granted in prop::collection::vec(range(), 0..6),
        leased in prop::collection::btree_set(prop::sample::select(keys()), 0..5),
    ) {
        let key_permission = granted.iter().map(|(key, end)| Permission {
            perm_type: 0, key: key.clone(), range_end: end.clone(),
        }).collect();
        let user = User { roles: vec!["role".into()], ..User::default() };
        let auth = Auth {
            enabled: true,
            users: [("user".into(), Arc::new(user))].into(),
            roles: [("role".into(), Arc::new(Role { key_permission, ..Role::default() }))].into(),
            ..Auth::default()
        };
        let lookups = std::cell::Cell::new(0);
        let next_key = |_, from: &[u8]| {
            lookups.set(lookups.get() + 1);
            leased.range(from.to_vec()..).next().cloned()
        };
        let caller = Caller { user: "user".into(), auth_revision: auth.revision };
        let checked = auth.check(&caller, &[Need::ReadKeysOf(1)], &next_key);
        let is_granted = |key: &Vec<u8>| granted.iter().any(|range| contains(range, key));
        prop_assert_eq!(checked.is_ok(), leased.iter().all(is_granted));
        prop_assert!(lookups.get() <= granted.len() + 1);
    }
}

#[test]
fn adjacent_permissions_are_merged() {
    let granted = [
        read_permission("a", b"c"),
        read_permission("c", b"e"),
        read_permission("f", b""),
        read_permission("x", b"\0"),
    ];
    let permits = KeyPermissions::of(granted.iter());
    assert!(permits.read.contains_range(b"a", b"e"));
    assert!(permits.read.contains_range(b"f", b"f\0"));
    assert!(permits.read.contains_range(b"y", b"\0"));
    assert!(!permits.read.contains_range(b"a", b"f\0"));
    assert!(!permits.read.contains_range(b"a", b"\0"));
    assert!(!permits.read.contains_range(b"f", b"\0"), "one key is not all that follow it");
    assert!(
        permits.read.contains_range(b"b", b"a"),
        "a range without keys counts as its first key"
    );
    assert!(!permits.read.contains_range(b"f", b"g"));
}

fn user(name: &str) -> Op {
    Op::UserAdd(NewUser { name: name.into(), password_hash: b"hash".to_vec(), no_password: false })
}

fn grant(user: &str, role: &str) -> Op {
    Op::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn role(name: &str, permission: Permission) -> [Op; 2] {
    let (add, perm) = (pb::AuthRoleAddRequest { name: name.into() }, Some(permission));
    let granted = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
    [Op::RoleAdd(add), Op::RoleGrantPermission(granted)]
}

fn change(store: &Store, op: Op) -> Result<Response, Refusal> {
    let caller = Some(Caller { user: ROOT.into(), auth_revision: store.auth().revision() });
    apply_next(store, &Command { op: Some(op), caller, ..Command::default() }).outcome
}

/// A store with auth enabled and more users than fit into one row.
fn store_with_many_users(engine: &Arc<MemoryEngine>) -> Arc<Store> {
    let store = Store::open(engine.clone(), StoreOptions::default()).unwrap();
    for name in (0..100).map(|n| format!("user-{n:03}")).chain([ROOT.to_owned()]) {
        change(&store, user(&name)).unwrap();
    }
    for op in role("reader", read_permission("a", b"c")) {
        change(&store, op).unwrap();
    }
    change(&store, grant("user-001", "reader")).unwrap();
    change(&store, grant(ROOT, ROOT)).unwrap();
    change(&store, Op::AuthEnable(pb::AuthEnableRequest {})).unwrap();
    store
}

#[test]
fn users_and_roles_survive_checkpoints_and_deletions() {
    let engine = Arc::new(MemoryEngine::default());
    let store = store_with_many_users(&engine);
    store.checkpoint().unwrap();
    let reopened = Store::open(engine.clone(), StoreOptions::default()).unwrap();
    assert_eq!(*reopened.auth(), *store.auth());
    assert!(reopened.auth_enabled());
    for n in 2..100 {
        let name = format!("user-{n:03}");
        change(&reopened, Op::UserDelete(pb::AuthUserDeleteRequest { name })).unwrap();
    }
    reopened.checkpoint().unwrap();
    let smaller = Store::open(engine, StoreOptions::default()).unwrap();
    assert_eq!(*smaller.auth(), *reopened.auth());
    assert_eq!(smaller.auth().user_names().collect::<Vec<_>>(), [ROOT, "user-000", "user-001"]);
}

#[test]
fn users_and_roles_are_read_back_from_the_buckets_of_etcd() {
    let store = store_with_many_users(&Arc::new(MemoryEngine::default()));
    let mut tables = crate::mvcc::Tables::new();
    store.auth().put_tables(&mut tables);
    assert_eq!(tables.keys().collect::<Vec<_>>(), ["auth", "authRoles", "authUsers"]);
    assert_eq!(Auth::take_tables(&mut tables).unwrap(), *store.auth());
    assert!(tables.is_empty());
}

#[test]
fn a_command_with_an_old_auth_revision_is_refused() {
    let store = store_with_many_users(&Arc::new(MemoryEngine::default()));
    let put = |user: &str, auth_revision| {
        let put = pb::PutRequest { key: b"a".to_vec(), ..Default::default() };
        let caller = Some(Caller { user: user.into(), auth_revision });
        let command = Command { op: Some(Op::Put(put)), caller, ..Command::default() };
        apply_next(&store, &command).outcome.map(|_| ())
    };
    let now = store.auth().revision();
    assert_eq!(put(ROOT, now), Ok(()));
    assert_eq!(put(ROOT, now - 1), Err(Refusal::OldAuthRevision));
    assert_eq!(put(ROOT, 0), Err(Refusal::UserEmpty));
    assert_eq!(put("user-001", now), Err(Refusal::PermissionDenied), "it may only read");
    assert_eq!(put("nobody", now), Err(Refusal::PermissionDenied));
    let anonymous = Command::from(Op::Put(pb::PutRequest::default()));
    assert_eq!(apply_next(&store, &anonymous).outcome, Err(Refusal::UserEmpty));
}

#[test]
fn users_with_the_same_roles_share_their_permissions() {
    let store = store_with_many_users(&Arc::new(MemoryEngine::new()));
    change(&store, grant("user-002", "reader")).unwrap();
    let auth = store.auth();
    let [one, same, other] =
        ["user-001", "user-002", "user-003"].map(|it| auth.key_permissions_of(it));
    assert!(Arc::ptr_eq(&one, &same));
    assert!(same.read.contains_range(b"b", b"") && !other.read.contains_range(b"b", b""));
}

#[test]
fn the_keys_of_a_lease_are_checked_once_for_a_request() {
    let auth = store_with_many_users(&Arc::new(MemoryEngine::new())).auth();
    let caller = Caller { user: "user-001".into(), auth_revision: auth.revision() };
    let read_leases = std::cell::RefCell::new(Vec::new());
    let next_key = |lease, _: &[u8]| {
        read_leases.borrow_mut().push(lease);
        (lease == 3).then(|| b"a".to_vec())
    };
    let checked = auth.check(&caller, &[1, 2, 1, 3].map(Need::WriteKeysOf), &next_key);
    assert_eq!((checked, read_leases.take()), (Err(Refusal::PermissionDenied), vec![1, 2, 3]));
}
