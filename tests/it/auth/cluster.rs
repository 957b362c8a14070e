//! Auth on several members: each accepts the same tokens, and members that catch up get the users
//! and roles.

use std::time::{Duration, Instant};

use harness::{Client, Cluster, ClusterOptions, Members, Target, WAIT_TIMEOUT, targets_kvd};
use proto::etcdserverpb as pb;

use super::jwt::token_of;
use super::{enable, get, grant_role, populate, put};

fn cluster(options: ClusterOptions) -> Cluster {
    Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"))
}

fn options() -> ClusterOptions {
    ClusterOptions::stable(Target::from_env().unwrap(), 3)
}

async fn clients(cluster: &Cluster) -> Vec<Client> {
    let mut clients = Vec::new();
    for member in 0..3 {
        clients.push(Client::connect(&cluster.node(member).endpoint()).await.unwrap());
    }
    clients
}

/// Simple tokens are replicated by the log. A member that has not applied the entry yet waits for
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_token_is_valid_at_every_member() {
    let cluster = cluster(options());
    let mut clients = clients(&cluster).await;
    populate(&mut clients[0]).await;
    enable(&mut clients[0]).await;
    // As in etcd, a member that has not enabled authentication yet proposes writes without a user.
    for client in &mut clients {
        assert_eq!(
            get(client, "k1").await.unwrap_err().message(),
            "etcdserver: user name is empty"
        );
    }
    for round in 0..10 {
        let request = pb::AuthenticateRequest { name: "both".into(), password: "both".into() };
        let answer = clients[round % 3].auth.authenticate(request).await.unwrap();
        let token = &answer.get_ref().token;
        for client in &clients {
            let mut both = client.with_token(token).unwrap();
            put(&mut both, "k1", 0).await.unwrap();
            assert_eq!(get(&mut both, "k1").await.unwrap(), 1);
            let denied = put(&mut both, "z", 0).await.unwrap_err();
            assert_eq!(denied.message(), "etcdserver: permission denied");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_keeps_its_token_at_a_member_that_has_not_enabled_auth_yet() {
    let cluster = cluster(options());
    let leader = cluster.leader().await.unwrap();
    let mut clients = clients(&cluster).await;
    let late = (leader + 1) % 3;
    populate(&mut clients[leader]).await;
    cluster.cut_off(late);
    enable(&mut clients[leader]).await;
    let request = pb::AuthenticateRequest { name: "both".into(), password: "both".into() };
    let token = clients[leader].auth.authenticate(request).await.unwrap().into_inner().token;
    let mut reader = clients[late].with_token(&token).unwrap();
    let heal = async {
        // This call follows the read on the same connection.
        clients[late].maintenance.status(pb::StatusRequest {}).await.unwrap();
        cluster.heal();
    };
    let (read, ()) = tokio::join!(get(&mut reader, "k1"), heal);
    assert_eq!(read.unwrap(), 1);
}

/// The read is serializable, so only its token makes it wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_token_is_valid_at_a_member_that_lags() {
    let cluster = cluster(options());
    let leader = cluster.leader().await.unwrap();
    let late = (leader + 1) % 3;
    let mut clients = clients(&cluster).await;
    populate(&mut clients[leader]).await;
    enable(&mut clients[leader]).await;
    let mut root = clients[late].log_in("root", "root").await.unwrap();
    get(&mut root, "k1").await.unwrap();

    cluster.cut_off(late);
    let token = token_of(&mut clients[leader], "both").await;
    let mut reader = clients[late].with_token(&token).unwrap();
    let range = pb::RangeRequest { key: "k1".into(), serializable: true, ..Default::default() };
    let heal = async {
        // This call follows the read on the same connection.
        root.maintenance.status(pb::StatusRequest {}).await.unwrap();
        cluster.heal();
    };

    let (read, ()) = tokio::join!(reader.kv.range(range), heal);
    assert_eq!(read.unwrap().get_ref().count, 1);
}

/// Opens a watch without a user as soon as the member listens, which has to fail.
async fn watch_error(cluster: &Cluster, member: usize) -> tonic::Code {
    let watch = async || {
        let mut client = cluster.client(member).await.ok()?;
        client.maintenance.status(pb::StatusRequest {}).await.ok()?;
        Some(client.watch.watch(tokio_stream::pending()).await.map(drop))
    };
    cluster.wait("the member listens", watch).await.unwrap().unwrap_err().code()
}

/// The log of a new member begins before the entry that enables authentication.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_member_opens_no_watch_before_it_has_caught_up() {
    let mut cluster = cluster(ClusterOptions::new(Target::Kvd, 1));
    let mut client = cluster.client(0).await.unwrap();
    populate(&mut client).await;
    let new = cluster.add_stopped(0, false).await.unwrap();
    for n in 0..20 {
        let (key, value) = (format!("large/{n}").into_bytes(), vec![0; 1 << 20]);
        client.kv.put(pb::PutRequest { key, value, ..Default::default() }).await.unwrap();
    }
    enable(&mut client).await;
    cluster.cut_after(0, new, 10 << 20);
    cluster.spawn(new).unwrap();
    assert_eq!(watch_error(&cluster, new).await, tonic::Code::Unavailable);
    cluster.heal();
    let mut client = cluster.client(new).await.unwrap();
    let asks_for_user = async || {
        let denied = client.cluster.member_remove(pb::MemberRemoveRequest { id: 1 }).await;
        let denied = denied.unwrap_err();
        (denied.code() != tonic::Code::Unavailable).then(|| denied.message().to_owned())
    };
    let denied = cluster.wait("the new member catches up", asks_for_user).await.unwrap();
    assert_eq!(denied, "etcdserver: user name is empty");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_restarted_member_opens_no_watch_before_it_has_caught_up() {
    let mut cluster = cluster(ClusterOptions::stable(Target::Kvd, 3));
    let mut client = cluster.client(1).await.unwrap();
    populate(&mut client).await;
    cluster.stop(0).unwrap();
    enable(&mut client).await;
    cluster.cut_off(0);
    cluster.spawn(0).unwrap();
    assert_eq!(watch_error(&cluster, 0).await, tonic::Code::Unavailable);
}

/// A change that one member has acknowledged applies to all later reads at other members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn changed_permissions_apply_at_every_member() {
    let cluster = cluster(options());
    let mut clients = clients(&cluster).await;
    populate(&mut clients[0]).await;
    let root = enable(&mut clients[0]).await;
    drop(root);
    for round in 0..10 {
        let (changed, checked) = (round % 3, (round + 1) % 3);
        let mut root = clients[changed].log_in("root", "root").await.unwrap();
        let mut none = clients[checked].log_in("none", "none").await.unwrap();
        grant_role(&mut root, "none", "r").await;
        assert_eq!(get(&mut none, "k1").await.unwrap(), 1);
        let revoke = pb::AuthUserRevokeRoleRequest { name: "none".into(), role: "r".into() };
        root.auth.user_revoke_role(revoke).await.unwrap();
        let denied = get(&mut none, "k1").await.unwrap_err();
        assert_eq!(denied.message(), "etcdserver: permission denied");
    }
}

/// Options with which new entries are soon purged from the log.
fn short_log() -> ClusterOptions {
    match Target::from_env().unwrap() {
        Target::Etcd => {
            options().arg("--snapshot-count=100").arg("--experimental-snapshot-catchup-entries=10")
        }
        Target::Kvd => options()
            .arg("--recent-bytes-max=1MiB")
            .arg("--snapshot-log-bytes=1MiB")
            .arg("--log-retention-bytes=0"),
    }
}

/// Writes until the logs of the other members have purged the entries that the absent one
/// lacks.
async fn write_until_purged(cluster: &Cluster, root: &mut Client, absent: usize) {
    let (name, password) = ("root".to_owned(), "root".to_owned());
    let login = root.auth.authenticate(pb::AuthenticateRequest { name, password }).await.unwrap();
    // A simple token ends with the index of its log entry.
    let last: u64 = login.get_ref().token.split_once('.').unwrap().1.parse().unwrap();
    let value = vec![b'v'; 64 << 10];
    let started = Instant::now();
    for round in 1.. {
        let mut revision = 0;
        for n in 0..100 {
            let key = format!("big/{:02}", n % 20).into_bytes();
            let put = pb::PutRequest { key, value: value.clone(), ..Default::default() };
            revision = root.kv.put(put).await.unwrap().get_ref().header.unwrap().revision;
        }
        root.kv.compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
        let purged =
            || (0..3).filter(|member| *member != absent).all(|it| cluster.purged(it) >= last);
        let is_purged = match Target::from_env().unwrap() {
            Target::Etcd => round == 4,
            Target::Kvd => purged(),
        };
        if is_purged {
            return;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "the logs keep what is before {last}");
    }
}

/// A member that has caught up by a snapshot checks the same permissions as the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn users_and_roles_are_in_snapshots() {
    let mut cluster = cluster(short_log());
    let absent = (cluster.leader().await.unwrap() + 1) % 3;
    let endpoint = cluster.node((absent + 1) % 3).endpoint();
    let mut client = Client::connect(&endpoint).await.unwrap();
    cluster.kill(absent).unwrap();
    populate(&mut client).await;
    let mut root = enable(&mut client).await;
    write_until_purged(&cluster, &mut root, absent).await;
    cluster.start_again(absent).unwrap();
    let late = Client::connect(&cluster.node(absent).endpoint()).await.unwrap();
    let started = Instant::now();
    let mut reader = loop {
        match late.log_in("reader", "reader").await {
            Ok(reader) => break reader,
            Err(status) => {
                assert!(started.elapsed() < WAIT_TIMEOUT, "{status}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    };
    assert_eq!(get(&mut reader, "k1").await.unwrap(), 1);
    let denied = get(&mut reader, "z").await.unwrap_err();
    assert_eq!(denied.message(), "etcdserver: permission denied");
}

/// A snapshot may replace the entries that have invalidated a token. The member then accepts no
/// earlier token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_snapshot_invalidates_earlier_tokens() {
    if !targets_kvd() {
        // etcd does not log when it installs a snapshot.
        return;
    }
    let mut cluster = cluster(short_log());
    let mut clients = clients(&cluster).await;
    populate(&mut clients[0]).await;
    // Get the leader before auth is enabled, because Status needs a token afterwards.
    let absent = (cluster.leader().await.unwrap() + 1) % 3;
    enable(&mut clients[0]).await;
    let mut both = clients[absent].log_in("both", "both").await.unwrap();
    assert_eq!(get(&mut both, "k1").await.unwrap(), 1);
    cluster.pause(absent).unwrap();
    let mut root = clients[(absent + 1) % 3].log_in("root", "root").await.unwrap();
    // The first entries still fit into the sockets of the paused member.
    write_until_purged(&cluster, &mut root, absent).await;
    let (name, password) = ("both".to_owned(), "new".to_owned());
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    root.auth.user_change_password(change).await.unwrap();
    write_until_purged(&cluster, &mut root, absent).await;
    cluster.resume(absent).unwrap();
    let installed = async || (cluster.snapshots_installed(absent) > 0).then_some(());
    cluster.wait("it installs a snapshot", installed).await.unwrap();
    // The log line is written a moment before the snapshot takes effect.
    let is_invalid = async || {
        let refused = get(&mut both.clone(), "k1").await.err()?;
        (refused.message() == "etcdserver: invalid auth token").then_some(())
    };
    cluster.wait("it forgets the token", is_invalid).await.unwrap();
}

/// As in etcd, a member loses its simple tokens at a restart. The other members keep them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_that_restarts_forgets_simple_tokens() {
    let mut cluster = cluster(options());
    let mut clients = clients(&cluster).await;
    populate(&mut clients[0]).await;
    enable(&mut clients[0]).await;
    let request = pb::AuthenticateRequest { name: "both".into(), password: "both".into() };
    let token = clients[1].auth.authenticate(request).await.unwrap().into_inner().token;
    cluster.stop(1).unwrap();
    cluster.start_again(1).unwrap();
    let restarted = Client::connect(&cluster.node(1).endpoint()).await.unwrap();
    let status = put(&mut restarted.with_token(&token).unwrap(), "k1", 0).await.unwrap_err();
    assert_eq!(status.message(), "etcdserver: invalid auth token");
    put(&mut clients[2].with_token(&token).unwrap(), "k1", 0).await.unwrap();
}
