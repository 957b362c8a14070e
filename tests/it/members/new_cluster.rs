//! `--force-new-cluster`: a member that has lost the others continues alone, as with etcd.

use std::process::Command;

use harness::{Client, Cluster, ClusterOptions, Members, Node, Target, workspace_binary};
use proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};

async fn put(client: &mut Client, key: &str) {
    client.kv.put(PutRequest { key: key.into(), ..PutRequest::default() }).await.unwrap();
}

async fn count(client: &mut Client) -> i64 {
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() };
    client.kv.range(all).await.unwrap().into_inner().count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_keeps_the_data_of_one_member() {
    for target in Target::both() {
        let mut cluster = Cluster::start(target, 3).unwrap();
        let mut client = cluster.any_client().await.unwrap();
        for key in ["a", "b", "c"] {
            put(&mut client, key).await;
        }
        cluster.wait_converged().await.unwrap();
        let id = cluster.id(1).await.unwrap();
        (0..3).for_each(|member| cluster.kill(member).unwrap());

        cluster.node_mut(1).options_mut().args.push("--force-new-cluster".to_owned());
        cluster.start_again(1).unwrap_or_else(|error| panic!("{target:?}: {error:#}"));
        let mut client = cluster.client(1).await.unwrap();
        let kept = count(&mut client).await;
        // The member of etcd may not know yet that the last entry is committed, and drops it.
        assert!(kept == 3 || kept == 2 && target == Target::Etcd, "{target:?} has {kept}");
        put(&mut client, "d").await;
        let ids: Vec<u64> = cluster.members().await.unwrap().iter().map(|it| it.id).collect();
        assert_eq!(ids, [id], "{target:?}");

        cluster.kill(1).unwrap();
        cluster.node_mut(1).options_mut().args.pop();
        cluster.start_again(1).unwrap();
        let mut client = cluster.client(1).await.unwrap();
        assert_eq!(count(&mut client).await, kept + 1, "{target:?}");
    }
}

fn stdout_of(program: &str, args: &[&str]) -> String {
    let output = Command::new(workspace_binary(program).unwrap()).args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn doctor(cluster: &Cluster) -> String {
    stdout_of("kvctl", &["--endpoints", &cluster.node(0).endpoint(), "doctor"])
}

fn config_check(cluster: &Cluster) -> String {
    let data_dir = format!("--data-dir={}", cluster.node(0).data_dir().display());
    stdout_of("kvd", &["config", "check", &data_dir, "--force-new-cluster"])
}

/// Adds a member to the first one.
async fn add_second_member(cluster: &mut Cluster) -> usize {
    let added = cluster.add_stopped(0, false).await.unwrap();
    let entry = |node: &Node| format!("{}={}", node.options().name, node.advertised_peer_url());
    let list = [0, added].map(|member| entry(cluster.node(member))).join(",");
    cluster.node_mut(added).options_mut().initial_cluster = Some(list);
    cluster.start_again(added).unwrap();
    added
}

/// Kills all members, starts the first one alone, and returns the number of members in its list.
async fn members_after_restart(cluster: &mut Cluster) -> usize {
    cluster.member_indices().for_each(|member| drop(cluster.kill(member)));
    cluster.start_again(0).unwrap();
    let mut client = cluster.client(0).await.unwrap();
    put(&mut client, "alone").await;
    client
        .cluster
        .member_list(MemberListRequest::default())
        .await
        .unwrap()
        .into_inner()
        .members
        .len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_forgotten_option_keeps_the_members_that_were_added_later() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kvd.yaml");
    std::fs::write(&file, "force-new-cluster: true\n").unwrap();
    let config_file = format!("--config-file={}", file.display());
    for setting in ["--force-new-cluster", "ETCD_FORCE_NEW_CLUSTER", &config_file] {
        let options = ClusterOptions { links: false, ..ClusterOptions::new(Target::Kvd, 2) };
        let mut cluster = Cluster::start_with(options).unwrap();
        assert!(config_check(&cluster).contains("the next start removes all other members"));
        let options = cluster.node_mut(0).options_mut();
        match setting.starts_with("--") {
            true => options.args.push(setting.to_owned()),
            false => options.env.push((setting.to_owned(), "true".to_owned())),
        }
        assert_eq!(members_after_restart(&mut cluster).await, 1, "{setting}");
        let added = add_second_member(&mut cluster).await;
        put(&mut cluster.client(added).await.unwrap(), "with the new member").await;
        assert!(doctor(&cluster).contains("n1 runs with --force-new-cluster"), "{setting}");
        assert!(config_check(&cluster).contains("--force-new-cluster: has no effect"));

        cluster.kill(0).unwrap();
        cluster.start_again(0).unwrap();
        let mut client = cluster.client(0).await.unwrap();
        assert_eq!(count(&mut client).await, 2, "{setting}");
        let listed = client.cluster.member_list(MemberListRequest::default()).await.unwrap();
        assert_eq!(listed.into_inner().members.len(), 2, "{setting}");

        // A second rescue, with the command in the log.
        let log = cluster.node(0).log();
        let (_, command) = log.split_once("To force a new cluster again, run `").unwrap();
        let command = command.split('`').next().unwrap();
        assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
        assert_eq!(members_after_restart(&mut cluster).await, 1, "{setting}");
    }
}

/// Installers give the option for one start, at each reset of the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_option_acts_again_after_a_start_without_it() {
    let options = ClusterOptions { links: false, ..ClusterOptions::new(Target::Kvd, 2) };
    let mut cluster = Cluster::start_with(options).unwrap();
    for _ in 0..2 {
        cluster.node_mut(0).options_mut().args.push("--force-new-cluster".to_owned());
        assert_eq!(members_after_restart(&mut cluster).await, 1);
        cluster.node_mut(0).options_mut().args.pop();
        assert_eq!(members_after_restart(&mut cluster).await, 1);
        assert!(!doctor(&cluster).contains("force-new-cluster"));
        add_second_member(&mut cluster).await;
    }
}
