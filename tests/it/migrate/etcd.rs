//! Migration from etcd to kvd and back, with everything that a cluster may contain.

use proto::authpb::permission::Type;

use harness::system_program;

use super::*;

const KEYS: usize = 100_000;
/// Number of changes in one revision. With many of them, the data is written in seconds.
const BATCH: usize = 10_000;
const LARGE_BYTES: usize = 1_000_000;
const LONG: i64 = 86_400;
const SHORT: i64 = 120;

fn etcd() -> Node {
    let options = NodeOptions::new(Target::Etcd)
        .arg("--max-txn-ops=20000")
        .arg("--max-request-bytes=33554432")
        // The database changes only when a snapshot is requested, and all later changes are in the
        // log only.
        .arg("--backend-batch-interval=1h")
        .arg("--backend-batch-limit=1000000000");
    Node::start(options).unwrap()
}

fn key(number: usize) -> String {
    format!("/registry/pods/{number:06}")
}

/// Writes keys, history, tombstones and leases. Returns the compacted revision.
async fn fill(client: &mut Client) -> i64 {
    for (id, ttl) in [(7, LONG), (8, SHORT)] {
        client.lease.lease_grant(pb::LeaseGrantRequest { ttl, id }).await.unwrap();
    }
    for first in (0..KEYS).step_by(BATCH) {
        let lease = if first == 0 { 7 } else { 0 };
        let keys = first..first + BATCH;
        let puts = keys.map(|n| Request::RequestPut(put(key(n), format!("value {n}"), lease)));
        write(client, puts).await;
    }
    let delete = pb::DeleteRangeRequest {
        key: key(10_000).into(),
        range_end: key(20_000).into(),
        ..Default::default()
    };
    client.kv.delete_range(delete).await.unwrap();
    let overwrites = (15_000..25_000).map(|n| Request::RequestPut(put(key(n), "again", 0)));
    let compacted = write(client, overwrites).await;
    let compact = pb::CompactionRequest { revision: compacted, physical: true };
    client.kv.compact(compact).await.unwrap();
    for n in 0..3 {
        client.kv.put(put(format!("large/{n}"), vec![b'0' + n; LARGE_BYTES], 8)).await.unwrap();
    }
    compacted
}

/// Adds one entry of each kind to the log. At the end auth is enabled, only root may make changes,
/// and there is an alarm.
pub(super) async fn add_log_entries(client: &mut Client) -> Client {
    client.kv.put(put("large/1", vec![b'x'; LARGE_BYTES], 7)).await.unwrap();
    client.lease.lease_grant(pb::LeaseGrantRequest { ttl: LONG, id: 9 }).await.unwrap();
    client.lease.lease_grant(pb::LeaseGrantRequest { ttl: LONG, id: 10 }).await.unwrap();
    client.kv.put(put("goes with its lease", "x", 10)).await.unwrap();
    client.lease.lease_revoke(pb::LeaseRevokeRequest { id: 10 }).await.unwrap();
    let delete = pb::DeleteRangeRequest { key: key(3).into(), ..Default::default() };
    write(client, [Request::RequestPut(put("a", "1", 9)), Request::RequestDeleteRange(delete)])
        .await;
    let role = |name: &str| pb::AuthRoleAddRequest { name: name.into() };
    client.auth.role_add(role("reader")).await.unwrap();
    client.auth.role_add(role("gone")).await.unwrap();
    client.auth.role_delete(pb::AuthRoleDeleteRequest { role: "gone".into() }).await.unwrap();
    let perm = Permission {
        perm_type: Type::Read.into(),
        key: b"/registry/".to_vec(),
        range_end: b"/registry0".to_vec(),
    };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "reader".into(), perm: Some(perm) };
    client.auth.role_grant_permission(grant).await.unwrap();
    for (user, role) in [("root", "root"), ("alice", "reader")] {
        let (name, password) = (user.to_owned(), format!("{user}'s"));
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        client.auth.user_add(request).await.unwrap();
        let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        client.auth.user_grant_role(request).await.unwrap();
    }
    client.auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let mut root = client.log_in("root", "root's").await.unwrap();
    root.kv.put(put("b", "by root", 0)).await.unwrap();
    let mut alice = client.log_in("alice", "alice's").await.unwrap();
    alice.kv.put(put("b", "by alice", 0)).await.unwrap_err();
    alarm(&mut root, pb::alarm_request::AlarmAction::Activate).await;
    // The write is refused, but it is in the log.
    root.kv.put(put("no space", "x", 0)).await.unwrap_err();
    root
}

async fn alarm(client: &mut Client, action: pb::alarm_request::AlarmAction) {
    let alarm = pb::AlarmType::Nospace.into();
    let request = pb::AlarmRequest { action: action.into(), member_id: 7, alarm };
    client.maintenance.alarm(request).await.unwrap();
}

/// Migrates the directory of a killed etcd, whose database lacks the newest changes, to kvd, and a
/// snapshot of that kvd to another etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_hundred_thousand_keys_are_migrated_to_kvd_and_back() {
    let Some(etcdutl) = etcdutl() else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut source = etcd();
    let mut client = Client::connect(&source.endpoint()).await.unwrap();
    let compacted = fill(&mut client).await;
    save(&mut client, &dir.path().join("early.db")).await;
    let mut root = add_log_entries(&mut client).await;
    let expected = MigratedData::of(&mut root, compacted + 1).await;
    assert_eq!((expected.leases.len(), expected.users.len(), expected.alarms.len()), (3, 2, 1));
    source.kill().unwrap();

    let kvd = started(NodeOptions::new(Target::Kvd), |node| {
        // With the path of the database, the log is read as well.
        let (from, to) = (source.data_dir().join("member/snap/db"), node.data_dir());
        let args =
            ["migrate", "--from", from.to_str().unwrap(), "--data-dir", to.to_str().unwrap()];
        let stderr = succeed(&args, dir.path());
        assert!(stderr.ends_with(&format!("at revision {}\n", expected.revision)), "{stderr}");
    });
    let client = Client::connect(&kvd.endpoint()).await.unwrap();
    let mut root = client.log_in("root", "root's").await.unwrap();
    assert_eq!(MigratedData::of(&mut root, compacted + 1).await, expected);
    assert_eq!(get(&mut root, "large/1").await.unwrap(), [b'x'; LARGE_BYTES]);
    assert_eq!(get(&mut root, &key(99_999)).await.unwrap(), b"value 99999");
    assert_eq!(get(&mut root, &key(12_000)).await, None);
    let mut alice = client.log_in("alice", "alice's").await.unwrap();
    assert_eq!(get(&mut alice, &key(15_000)).await.unwrap(), b"again");

    // Back to etcd, with the same revisions.
    save(&mut root, &dir.path().join("back.db")).await;
    let other = started(NodeOptions::new(Target::Etcd), |node| {
        let (data, peer) = (node.data_dir(), node.peer_url());
        let list = format!("n1={peer}");
        let args = ["snapshot", "restore", "back.db", "--name=n1", "--initial-cluster", &list];
        let more = ["--initial-advertise-peer-urls", &peer, "--data-dir", data.to_str().unwrap()];
        let mut command = Command::new(&etcdutl);
        let output = command.args(args).args(more).current_dir(dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
    let client = Client::connect(&other.endpoint()).await.unwrap();
    let mut etcd_root = client.log_in("root", "root's").await.unwrap();
    assert_eq!(MigratedData::of(&mut etcd_root, compacted + 1).await, expected);

    // A watch that was interrupted by the change of servers continues at its revision.
    alarm(&mut root, pb::alarm_request::AlarmAction::Deactivate).await;
    root.kv.put(put("new", "x", 0)).await.unwrap();
    let seen = watched(&mut root, expected.revision - 1, expected.revision + 1).await.unwrap();
    let revisions: Vec<i64> = seen.iter().map(|(revision, _)| *revision).collect();
    assert_eq!(revisions.last(), Some(&(expected.revision + 1)), "{seen:?}");
    assert!(revisions.contains(&expected.revision) && revisions.contains(&(expected.revision - 1)));
}

/// A snapshot file, a running member, and the directory of a member whose log has nothing beyond
/// its database lead to the same data. The members are those of etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_migration_source_gives_the_same_data() {
    if etcdutl().is_none() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut source = Node::start_one(Target::Etcd).unwrap();
    let mut client = Client::connect(&source.endpoint()).await.unwrap();
    client.lease.lease_grant(pb::LeaseGrantRequest { ttl: SHORT, id: 7 }).await.unwrap();
    for round in 0..10 {
        client.kv.put(put(format!("k/{}", round % 4), vec![b'x'; round * 100], 0)).await.unwrap();
    }
    let mut root = add_log_entries(&mut client).await;
    let expected = MigratedData::of(&mut root, 2).await;
    save(&mut root, &dir.path().join("saved.db")).await;
    let endpoint = source.endpoint();
    let stderr = succeed(&["migrate", "--from", &endpoint, "--user=root:root's"], dir.path());
    // The lines before it may report the progress.
    let last = stderr.lines().last();
    assert!(last.is_some_and(|line| line.starts_with("n1.kvd: member ")), "{stderr}");
    let running = source.data_dir().to_str().unwrap().to_owned();
    let stderr = refusal(&["migrate", "--from", &running, "--data-dir=no"], dir.path());
    assert!(stderr.contains(" is in use by a running etcd; stop it"), "{stderr}");
    source.stop().unwrap();
    succeed(&["migrate", "--from", &running, "--data-dir=stopped"], dir.path());
    succeed(&["migrate", "--from", "saved.db", "--data-dir=saved"], dir.path());
    for made in ["n1.kvd", "stopped", "saved"] {
        let options = NodeOptions { target: Target::Kvd, dir: None, ..source.options().clone() };
        let node = started(options, |node| {
            std::fs::rename(dir.path().join(made), node.data_dir()).unwrap();
        });
        let client = Client::connect(&node.endpoint()).await.unwrap();
        let mut root = client.log_in("root", "root's").await.unwrap();
        assert_eq!(MigratedData::of(&mut root, 2).await, expected, "{made}");
    }
}

/// Debian's etcd 3.4 also stores data in the format of an older API, in the log and in the
/// database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_debians_etcd_is_migrated_after_a_kill_or_stop() {
    let Some(program) = system_program("etcd") else { return };
    let dir = tempfile::tempdir().unwrap();
    let options = NodeOptions { program: Some(program), ..NodeOptions::new(Target::Etcd) };
    let mut source = Node::start(options).unwrap();
    for (ended, key) in [("killed", "a"), ("stopped", "b")] {
        let mut client = Client::connect(&source.endpoint()).await.unwrap();
        client.kv.put(put(key, "x", 0)).await.unwrap();
        let revision = revision(&mut client).await;
        if ended == "killed" {
            source.kill().unwrap();
        } else {
            source.stop().unwrap();
        }
        let from = source.data_dir().to_str().unwrap().to_owned();
        let data_dir = format!("--data-dir={ended}");
        succeed(&["migrate", "--from", &from, &data_dir], dir.path());
        let options =
            NodeOptions { program: None, target: Target::Kvd, ..source.options().clone() };
        let kvd = started(NodeOptions { dir: None, ..options }, |node| {
            std::fs::rename(dir.path().join(ended), node.data_dir()).unwrap();
        });
        let mut client = Client::connect(&kvd.endpoint()).await.unwrap();
        assert_eq!(self::revision(&mut client).await, revision);
        assert_eq!(get(&mut client, key).await.unwrap(), b"x");
        drop(kvd);
        source.start_again().unwrap();
    }
}
