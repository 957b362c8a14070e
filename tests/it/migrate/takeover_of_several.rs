//! kvd replaces etcd on all members of a cluster, in place and while clients write.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::http::HttpRequest;
use harness::{ClusterOptions, EXIT_PERMANENT, Members, random_seed, system_program};
use rand::prelude::*;

use super::takeover::roll_back;
use super::*;

/// Starts the other program on a stopped member, with the same flags and files.
pub(super) fn spawn_as(cluster: &mut Cluster, member: usize, target: Target) {
    let options = cluster.node_mut(member).options_mut();
    (options.target, options.program) = (target, None);
    cluster.spawn(member).unwrap();
}

pub(super) fn switch(cluster: &mut Cluster, member: usize, target: Target) {
    cluster.kill(member).unwrap();
    spawn_as(cluster, member, target);
}

pub(super) async fn wait_log(cluster: &Cluster, member: usize, text: &str) {
    cluster.wait(text, async || cluster.log(member).contains(text).then_some(())).await.unwrap();
}

/// Returns the keys by their revisions.
pub(super) async fn keys(cluster: &Cluster, member: usize) -> BTreeMap<i64, String> {
    let all = pb::RangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    let read = async || cluster.client(member).await.ok()?.kv.range(all.clone()).await.ok();
    let kvs = cluster.wait("a read", read).await.unwrap().into_inner().kvs;
    kvs.into_iter()
        .map(|kv| kv.parse().unwrap())
        .map(|kv| (kv.mod_revision, String::from_utf8(kv.key.to_vec()).unwrap()))
        .collect()
}

/// The key and the response's header of each acknowledged put.
type Acknowledged = Arc<Mutex<Vec<(String, pb::ResponseHeader)>>>;

async fn keep_writing(endpoint: String, acknowledged: Acknowledged) {
    let mut keys = (0..).map(|number| format!("{endpoint}/{number}"));
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let Ok(mut client) = Client::connect(&endpoint).await else { continue };
        for key in keys.by_ref() {
            let Ok(response) = client.kv.put(put(key.clone(), "value", 0)).await else { break };
            acknowledged.lock().unwrap().push((key, response.into_inner().header.unwrap()));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Ends the members of etcd in random order, and then kills those of kvd at random moments.
async fn switch_with_kills(cluster: &mut Cluster) {
    let mut rng = StdRng::seed_from_u64(random_seed());
    let mut order: Vec<usize> = cluster.member_indices().collect();
    order.shuffle(&mut rng);
    for member in order.clone() {
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..1500))).await;
        if rng.random_bool(0.25) {
            cluster.stop(member).unwrap();
        } else {
            cluster.kill(member).unwrap();
        }
        spawn_as(cluster, member, Target::Kvd);
    }
    for _ in 0..3 * order.len() {
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..400))).await;
        let member = *order.choose(&mut rng).unwrap();
        assert!(cluster.ended(member).unwrap().is_none(), "{}", cluster.log(member));
        switch(cluster, member, Target::Kvd);
    }
}

async fn take_over_under_writes(mut cluster: Cluster) {
    let Some(watch) = go_program("watch") else { return };
    cluster.start_all().unwrap();
    for member in [0, 1, 2] {
        cluster.move_leader(member).await.unwrap();
    }
    let before = cluster.members().await.unwrap();
    let endpoints: Vec<String> = cluster.member_indices().map(|it| cluster.endpoint(it)).collect();
    let events = tempfile::NamedTempFile::new().unwrap();
    let mut watcher = tokio::process::Command::new(watch);
    let _watcher = watcher
        .args(&endpoints)
        .stdout(events.reopen().unwrap())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let (acknowledged, mut writers) = (Acknowledged::default(), tokio::task::JoinSet::new());
    for endpoint in &endpoints {
        writers.spawn(keep_writing(endpoint.clone(), acknowledged.clone()));
    }
    let writes_at_each_member = async |cluster: &Cluster| {
        let known = acknowledged.lock().unwrap().len();
        let has_new = |it: &String| {
            acknowledged.lock().unwrap()[known..].iter().any(|(key, _)| key.starts_with(it))
        };
        cluster.wait("writes", async || endpoints.iter().all(has_new).then_some(())).await.unwrap();
    };
    writes_at_each_member(&cluster).await;
    switch_with_kills(&mut cluster).await;
    writes_at_each_member(&cluster).await;
    writers.shutdown().await;

    let stored = keys(&cluster, 0).await;
    let mut last = BTreeMap::new();
    for (key, header) in acknowledged.lock().unwrap().iter() {
        assert_eq!(stored.get(&header.revision), Some(key), "an acknowledged write is lost");
        let (cluster_id, term) = last
            .insert(header.member_id, (header.cluster_id, header.raft_term))
            .unwrap_or((header.cluster_id, 0));
        assert!(
            header.cluster_id == cluster_id && header.raft_term >= term,
            "{header:?} after term {term}"
        );
    }
    let expected: String =
        stored.iter().map(|(revision, key)| format!("{revision} {key}\n")).collect();
    let read = async || {
        std::fs::read_to_string(events.path()).ok().filter(|it| it.len() >= expected.len())
    };
    assert!(cluster.wait("all events", read).await.unwrap().starts_with(&expected));
    cluster.wait_converged().await.unwrap();
    let identity =
        |members: Vec<pb::Member>| members.into_iter().map(|it| (it.id, (it.name, it.peer_ur_ls)));
    let after = identity(cluster.members().await.unwrap());
    assert_eq!(after.collect::<BTreeMap<_, _>>(), identity(before).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn five_members_with_tls_are_taken_over_under_writes() {
    if has_etcd() {
        let options = ClusterOptions { peer_tls: true, ..ClusterOptions::new(Target::Etcd, 5) };
        take_over_under_writes(Cluster::prepare(options).unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn three_members_with_logs_on_other_disks_are_taken_over_under_writes() {
    if has_etcd() {
        let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Etcd, 3)).unwrap();
        for member in cluster.member_indices() {
            let flag = format!("--wal-dir={}/wal", cluster.node(member).dir().display());
            cluster.node_mut(member).options_mut().args.push(flag);
        }
        take_over_under_writes(cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn clusters_of_debians_etcd_are_taken_over_under_writes() {
    let Some(program) = system_program("etcd") else { return };
    for members in [3, 5] {
        let options = ClusterOptions {
            program: Some(program.clone()),
            ..ClusterOptions::new(Target::Etcd, members)
        };
        take_over_under_writes(Cluster::prepare(options).unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn until_all_members_have_come_etcd_can_go_on() {
    if !has_etcd() {
        return;
    }
    let mut cluster = Cluster::start_with(ClusterOptions::new(Target::Etcd, 3)).unwrap();
    cluster.leader().await.unwrap();
    cluster.client(0).await.unwrap().kv.put(put("key", "value", 0)).await.unwrap();
    cluster.kill(2).unwrap();
    switch(&mut cluster, 0, Target::Kvd);
    for text in ["etcd still runs there", "n3 (", "etcdctl member remove"] {
        wait_log(&cluster, 0, text).await;
    }
    let address = cluster.endpoint(0);
    let status = |path| HttpRequest::get(&address, path).send().unwrap().status;
    assert_eq!(
        ["/livez", "/health?serializable=true", "/readyz", "/health"].map(status),
        [200, 200, 503, 503]
    );

    switch(&mut cluster, 0, Target::Etcd);
    assert_eq!(keys(&cluster, 0).await, [(2, "key".to_owned())].into());
    assert_eq!(
        std::fs::read_dir(cluster.node(0).data_dir()).unwrap().count(),
        1,
        "only etcd's folder"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_learner_may_come_late_and_no_member_may_come_twice() {
    if !has_etcd() {
        return;
    }
    let mut cluster = Cluster::start_with(ClusterOptions::new(Target::Etcd, 3)).unwrap();
    cluster.leader().await.unwrap();
    let learner = cluster.add_and_start(0, true).await.unwrap();
    cluster.client(0).await.unwrap().kv.put(put("key", "value", 0)).await.unwrap();
    for member in [0, 1, 2] {
        switch(&mut cluster, member, Target::Kvd);
    }
    let blocks_alone =
        format!("{}: etcd still runs there]; ", cluster.node(learner).advertised_peer_url());
    let is_last = |line: &str| line.contains(&blocks_alone) && !line.contains("] and ");
    let waits = async || cluster.log(2).lines().any(is_last).then_some(());
    cluster.wait("the voters wait for the learner's etcd", waits).await.unwrap();
    cluster.kill(learner).unwrap();
    let stored = keys(&cluster, 1).await;
    spawn_as(&mut cluster, learner, Target::Kvd);
    let has_data =
        async || cluster.status(learner).await.filter(|it| it.header.unwrap().revision == 2);
    assert!(cluster.wait("the learner has the data", has_data).await.unwrap().is_learner);

    cluster.kill(0).unwrap();
    roll_back(cluster.node(0));
    cluster.spawn(0).unwrap();
    assert_eq!(cluster.wait_exit(0).unwrap().code(), Some(EXIT_PERMANENT));
    assert!(cluster.log(0).contains("has already run as kvd"), "{}", cluster.log(0));

    // All go back, and then switch again.
    for member in [1, 2, learner] {
        cluster.kill(member).unwrap();
        roll_back(cluster.node(member));
    }
    [0, 1, 2].into_iter().for_each(|member| spawn_as(&mut cluster, member, Target::Etcd));
    assert_eq!(keys(&cluster, 0).await, stored);
    [0, 1, 2].into_iter().for_each(|member| switch(&mut cluster, member, Target::Kvd));
    assert_eq!(keys(&cluster, 2).await, stored);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_keeps_the_term_and_warns_of_what_may_go_wrong() {
    if !has_etcd() {
        return;
    }
    let cluster = Cluster::start_with(ClusterOptions::new(Target::Etcd, 3)).unwrap();
    for member in [0, 1, 2] {
        cluster.move_leader(member).await.unwrap();
    }
    let (term, dir) = (cluster.term(2).await.unwrap(), tempfile::tempdir().unwrap());
    cluster.client(2).await.unwrap().kv.put(put("key", vec![0; 2000], 0)).await.unwrap();
    let migrate = |from: &str, to: &str| {
        let said = succeed(
            &["migrate", "--from", from, "--data-dir", to, "--quota-backend-bytes=1KiB"],
            dir.path(),
        );
        let snap = dir.path().join(to).join(&cluster.node(0).options().name).join("member/snap");
        let file = std::fs::read_dir(snap).unwrap().next().unwrap().unwrap().file_name();
        let (_index, rest) = file.to_str().unwrap().split_once('-').unwrap();
        assert_eq!(u64::from_str_radix(rest.trim_end_matches(".db"), 16), Ok(term));
        assert!(said.contains("larger --quota-backend-bytes"), "{said}");
        said.contains("one of 3 members")
    };
    assert!(!migrate(&cluster.endpoint(2), "copied"));
    cluster.node(2).signal(rustix::process::Signal::KILL).unwrap();
    cluster
        .wait("the end", async || cluster.status(2).await.is_none().then_some(()))
        .await
        .unwrap();
    assert!(migrate(cluster.node(2).data_dir().to_str().unwrap(), "migrated"));
}
