//! `kvutl snapshot restore`.

use harness::{ClusterOptions, Target};

use super::takeover_of_several::{keys, wait_log};
use super::*;

/// Default of `--bump-revision`.
const BUMP: i64 = 1_000_000_000;

/// Starts a member with data of several kinds, and saves a snapshot. Also returns the revision of
/// the snapshot.
async fn saved(path: &Path) -> (Node, Client, i64) {
    let node = Node::start_one(Target::Kvd).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 3600, id: 7 }).await.unwrap();
    for round in 0..20 {
        let key = |n: i32| format!("k/{n:03}");
        write(&mut client, (0..50).map(|n| Request::RequestPut(put(key(n), [round; 99], 0)))).await;
    }
    client.kv.put(put("leased", "x", 7)).await.unwrap();
    let delete = pb::DeleteRangeRequest { key: "k/007".into(), ..Default::default() };
    client.kv.delete_range(delete).await.unwrap();
    let compact = pb::CompactionRequest { revision: 9, physical: true };
    client.kv.compact(compact).await.unwrap();
    save(&mut client, path).await;
    let revision = revision(&mut client).await;
    (node, client, revision)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn three_members_restored_one_by_one_are_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, _, last) = saved(&dir.path().join("saved.db")).await;
    let options = ClusterOptions { links: false, ..ClusterOptions::stable(Target::Kvd, 3) };
    let mut cluster = Cluster::prepare(options).unwrap();
    for place in 0..3 {
        let node = cluster.node(place);
        let (name, data, url) = (&node.options().name, node.data_dir(), node.peer_url());
        let list = node.options().initial_cluster.as_deref().unwrap();
        let args = ["snapshot", "restore", "saved.db", "--name", name, "--initial-cluster", list];
        let data = data.to_str().unwrap();
        let more = ["--data-dir", data, "--initial-advertise-peer-urls", &url];
        let stderr = succeed(&[&args[..], &more].concat(), dir.path());
        assert!(stderr.contains(&format!("({name}) of cluster ")), "{stderr}");
        assert!(stderr.contains(&format!(", 50 keys at revision {}", last + BUMP)), "{stderr}");
        let verdict = String::from_utf8(kvutl(&["check", data], dir.path()).stdout).unwrap();
        assert!(verdict.contains("db/ with 50 keys at entry 1"), "{verdict}");
    }
    cluster.start_all().unwrap();
    let mut clients = Vec::new();
    for place in 0..3 {
        clients.push(Client::connect(&cluster.node(place).endpoint()).await.unwrap());
    }
    let revision = clients[0].kv.put(put("new", "x", 0)).await.unwrap().into_inner();
    let revision = revision.header.unwrap().revision;
    assert_eq!(revision, last + BUMP + 1);
    let expected = MigratedData::of(&mut clients[0], revision).await;
    assert_eq!(expected.leases, [(7, 3600, vec![b"leased".to_vec()])]);
    for client in &mut clients {
        assert_eq!(get(client, "k/049").await.unwrap(), [19; 99]);
        assert_eq!(MigratedData::of(client, revision).await, expected);
        // A client that has seen lost revisions must read everything again.
        assert_eq!(watched(client, last + 1, revision).await, Err(last + BUMP));
    }
    let members = clients[0].cluster.member_list(pb::MemberListRequest::default()).await.unwrap();
    let names: Vec<_> = members.into_inner().members.into_iter().map(|it| it.name).collect();
    assert_eq!(names.len(), 3, "{names:?}");
    assert!(["n1", "n2", "n3"].iter().all(|name| names.iter().any(|it| it == name)), "{names:?}");
}

/// The log of a restored member begins after entry 1, so a new member needs its snapshot file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_joins_a_restored_one() {
    let dir = tempfile::tempdir().unwrap();
    let _saved = saved(&dir.path().join("saved.db")).await;
    let options = ClusterOptions { links: false, ..ClusterOptions::new(Target::Kvd, 1) };
    let mut cluster = Cluster::prepare(options).unwrap();
    let (data, url) = (cluster.node(0).data_dir(), cluster.node(0).peer_url());
    let list = format!("n1={url}");
    let args = ["snapshot", "restore", "saved.db", "--name=n1", "--initial-cluster", &list];
    let more = ["--data-dir", data.to_str().unwrap(), "--initial-advertise-peer-urls", &url];
    succeed(&[&args[..], &more].concat(), dir.path());
    cluster.start_all().unwrap();
    let added = cluster.add_and_start(0, false).await.unwrap();
    let mut client = Client::connect(&cluster.node(added).endpoint()).await.unwrap();
    assert_eq!(get(&mut client, "k/049").await.unwrap(), [19; 99]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flags_determine_the_revision_of_restored_data() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, mut client, last) = saved(&dir.path().join("saved.db")).await;
    let expected = MigratedData::of(&mut client, 10).await;
    node.stop().unwrap();
    let restore = ["snapshot", "restore", "saved.db"];
    let migrate = ["migrate", "--from", "saved.db"];
    let raised = ["--bump-revision", "5", "--mark-compacted"];
    let cases: [([&str; 3], &[&str], i64); 5] = [
        (restore, &["--keep-revision"], last),
        (restore, &["--bump-revision=0"], last),
        (restore, &raised, last + 5),
        (migrate, &[], last),
        (migrate, &raised, last + 5),
    ];
    for (command, flags, revision) in cases {
        let node = started(NodeOptions::new(Target::Kvd), |node| {
            let data = node.data_dir();
            let to = ["--data-dir", data.to_str().unwrap(), "--name=n1"];
            succeed(&[&command[..], &to, flags].concat(), dir.path());
        });
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        assert_eq!(super::revision(&mut client).await, revision, "{flags:?}");
        if revision == last {
            assert_eq!(MigratedData::of(&mut client, 10).await, expected);
        }
    }
    for flags in [
        &["--bump-revision=5"][..],
        &["--mark-compacted"],
        &["--bump-revision=0", "--mark-compacted"],
    ] {
        let args = [&["snapshot", "restore", "saved.db", "--data-dir=x"][..], flags].concat();
        let output = kvutl(&args, dir.path());
        assert_eq!(output.status.code(), Some(128), "{flags:?}: {output:?}");
    }
    assert!(!dir.path().join("x").exists());
}

/// With the same flags, a restored etcd and a restored kvd have the same data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bumped_revision_gives_the_same_history_as_in_etcd() {
    let Some(etcdutl) = etcdutl() else { return };
    let dir = tempfile::tempdir().unwrap();
    let (_node, _, last) = saved(&dir.path().join("saved.db")).await;
    let mut found = Vec::new();
    for target in [Target::Kvd, Target::Etcd] {
        let node = started(NodeOptions::new(target), |node| {
            let (data, peer) = (node.data_dir(), node.peer_url());
            let list = format!("n1={peer}");
            let args = ["snapshot", "restore", "saved.db", "--name=n1", "--initial-cluster", &list];
            let more =
                ["--initial-advertise-peer-urls", &peer, "--data-dir", data.to_str().unwrap()];
            let args = [&args[..], &more, &["--bump-revision=1000", "--mark-compacted"]].concat();
            let program = match target {
                Target::Kvd => workspace_binary("kvutl").unwrap(),
                Target::Etcd => etcdutl.clone(),
            };
            let mut command = Command::new(program);
            let output = command.args(args).current_dir(dir.path()).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        });
        let mut client = Client::connect(&node.endpoint()).await.unwrap();
        client.kv.put(put("new", "x", 0)).await.unwrap();
        found.push(MigratedData::of(&mut client, last + 1001).await);
    }
    assert_eq!(found[0], found[1]);
}

/// etcd's tool leaves etcd's files, and a takeover needs all members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_that_etcdutl_has_restored_is_sent_to_kvutl() {
    let Some(etcdutl) = etcdutl() else { return };
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db");
    saved(&file).await;
    let options = ClusterOptions { links: false, ..ClusterOptions::new(Target::Kvd, 3) };
    let mut cluster = Cluster::prepare(options).unwrap();
    let restore_two = |cluster: &mut Cluster, program: &Path| {
        for member in [0, 1] {
            let node = cluster.node(member);
            let mut command = Command::new(program);
            command.args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(node.data_dir());
            command.args(["--name", &node.options().name]);
            command.args(["--initial-cluster", node.options().initial_cluster.as_ref().unwrap()]);
            command.args(["--initial-advertise-peer-urls", &node.peer_url()]);
            assert!(command.output().unwrap().status.success());
            cluster.spawn(member).unwrap();
        }
    };

    restore_two(&mut cluster, &etcdutl);
    for member in [0, 1] {
        wait_log(&cluster, member, "`kvutl snapshot restore` and the same flags").await;
        cluster.kill(member).unwrap();
        std::fs::remove_dir_all(cluster.node(member).data_dir()).unwrap();
    }

    restore_two(&mut cluster, &workspace_binary("kvutl").unwrap());
    assert!(keys(&cluster, 1).await.values().any(|key| key == "leased"));
}
