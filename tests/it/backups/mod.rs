//! Scheduled backups: which member makes them, which are kept, and what a failure leaves. `guides` and
//! [`restore`] have their restoration.

mod choice;
mod continuous;
mod lost_writes;
mod on_request;
mod restore;
mod s3_dialects;
mod s3_signature;
mod separate_targets;

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::http::HttpRequest;
use harness::{Cluster, ClusterOptions, Members, Target, workspace_binary};
use serde_json::Value;

fn start(members: usize, directory: &Path, more: &[&str]) -> Cluster {
    let options = ClusterOptions::stable(Target::Kvd, members)
        .arg(format!("--backup-to={}", directory.display()))
        .arg("--backup-every=1s");
    Cluster::start_with(more.iter().fold(options, |all, arg| all.arg(*arg))).unwrap()
}

/// Returns stdout and stderr of a program.
fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(workspace_binary(program).unwrap()).args(args).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn kvctl(cluster: &Cluster, line: &str) -> String {
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    run("kvctl", &[&*endpoints].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

/// Returns the exit code of kvctl at one endpoint, and its stdout and stderr.
fn kvctl_with_code(endpoint: &str, line: &str) -> (i32, String) {
    let mut command = Command::new(workspace_binary("kvctl").unwrap());
    let output = command.args(["--endpoints", endpoint]).args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Puts a key, and waits for a backup that has it. Returns the path of that backup.
async fn next_backup(cluster: &Cluster) -> String {
    let put = async || serde_json::from_str::<Value>(&kvctl(cluster, "put key value -w json")).ok();
    let revision = cluster.wait("a put", put).await.unwrap()["header"]["revision"].as_i64();
    let listed = async || {
        let listed = kvctl(cluster, "backups -w json");
        let newest = serde_json::from_str::<Value>(listed.lines().next()?).ok()?.get(0)?.clone();
        (newest["revision"].as_i64() >= revision)
            .then(|| newest["file"].as_str().unwrap().to_owned())
    };
    cluster.wait("a backup has the put", listed).await.unwrap()
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
#[ignore = "slow"]
async fn one_member_makes_each_backup_and_another_when_it_is_dead() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start(3, directory.path(), &[]);
    for _ in 0..3 {
        next_backup(&cluster).await;
    }
    let backup_times = |cluster: &Cluster, member| -> Vec<String> {
        let log = cluster.node(member).log();
        let lines = log.lines().filter(|line| line.contains("made and checked a backup"));
        lines
            .map(|line| {
                line.split('-')
                    .find(|part| part.ends_with('Z') && part.len() == 16)
                    .unwrap()
                    .to_owned()
            })
            .collect()
    };
    let busiest = cluster
        .member_indices()
        .max_by_key(|member| backup_times(&cluster, *member).len())
        .unwrap();
    cluster.kill(busiest).unwrap();
    next_backup(&cluster).await;
    let mut times: Vec<String> =
        cluster.member_indices().flat_map(|member| backup_times(&cluster, member)).collect();
    times.sort();
    assert!(times.len() >= 4 && times.windows(2).all(|pair| pair[0] != pair[1]), "{times:?}");
}

#[tokio::test]
async fn a_follower_makes_the_backup() {
    let directory = tempfile::tempdir().unwrap();
    // The leader waits longest with a long interval, and does not change with a long timeout.
    let cluster = start(3, directory.path(), &["--backup-every=6h", "--election-timeout=10000"]);
    let has_made =
        |member: &usize| cluster.node(*member).log().contains("made and checked a backup");
    let backup_member =
        cluster.wait("a backup", async || cluster.member_indices().find(has_made)).await.unwrap();
    assert_ne!(backup_member, cluster.leader().await.unwrap());
    let page = async || {
        let page = HttpRequest::get(&cluster.node(backup_member).endpoint(), "/status")
            .send()
            .ok()?
            .text();
        page.ok()?.split_once("last good backup: ")?.1.split('<').next()?.find(" ago")
    };
    cluster.wait("the status page shows the backup", page).await.unwrap();
}

#[tokio::test]
async fn only_old_backups_of_this_cluster_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let keep = ["--backup-keep-hourly=0", "--backup-keep-daily=0", "--backup-keep-weekly=3"];
    let mut cluster = start(1, directory.path(), &keep);
    let file = next_backup(&cluster).await;
    cluster.stop(0).unwrap();
    let cluster_id = file.rsplit('/').next().unwrap().split('-').nth(1).unwrap();
    let own = |day: &str| format!("kvd-{cluster_id}-{day}T000000Z-r1.db");
    let removed = [own("20010101"), own("20030101")];
    let kept = [
        own("20030102"),
        own("20040101"),
        own("29990101"),
        "kvd-1-20010101T000000Z-r1.db".into(),
        "notes".into(),
    ];
    removed
        .iter()
        .chain(&kept)
        .for_each(|name| fs::write(directory.path().join(name), "").unwrap());
    // With a backup of last week, at the change of the week, the oldest of these would be removed, too.
    let recent = names(directory.path())
        .into_iter()
        .filter(|it| it.ends_with(".db") && !removed.contains(it) && !kept.contains(it));
    recent.for_each(|name| fs::remove_file(directory.path().join(name)).unwrap());
    cluster.node_mut(0).options_mut().args.push("--backup-every=3s".into());
    cluster.start_again(0).unwrap();
    let is_pruned = async || {
        Some(names(directory.path())).filter(|it| removed.iter().all(|old| !it.contains(old)))
    };
    let left = cluster.wait("old backups are removed", is_pruned).await.unwrap();
    assert!(kept.iter().all(|name| left.contains(name)), "{left:?}");
}

#[tokio::test]
async fn a_failure_is_reported_and_leaves_the_older_backups() {
    let parent = tempfile::tempdir().unwrap();
    let (directory, moved) = (parent.path().join("backups"), parent.path().join("away"));
    fs::create_dir(&directory).unwrap();
    let mut cluster = start(1, &directory, &[]);
    next_backup(&cluster).await;
    cluster.stop(0).unwrap();
    fs::rename(&directory, &moved).unwrap();
    cluster.start_again(0).unwrap();

    let reason = "mount its disk, or create the directory";
    for command in ["backups", "status", "doctor"] {
        let is_reported = async || kvctl(&cluster, command).contains(reason).then_some(());
        cluster.wait(command, is_reported).await.unwrap();
    }
    assert!(cluster.node(0).log().contains(reason) && !directory.exists());
    let metrics = HttpRequest::get(&cluster.node(0).endpoint(), "/metrics").send().unwrap().text();
    let failures = metrics
        .unwrap()
        .lines()
        .find_map(|line| line.strip_prefix("kvd_backup_failures_total ")?.parse::<u64>().ok());
    assert!(failures > Some(0), "{failures:?}");
    let older = names(&moved).into_iter().rfind(|name| name.ends_with(".db")).unwrap();
    let status =
        run("kvutl", &["snapshot", "status", "-w", "json", moved.join(older).to_str().unwrap()]);
    assert!(status.contains(r#""totalKey":1"#), "{status}");

    fs::rename(&moved, &directory).unwrap();
    next_backup(&cluster).await;
    let has_ended = async || (!kvctl(&cluster, "doctor").contains("backup")).then_some(());
    cluster.wait("the failure ends", has_ended).await.unwrap();
}

#[tokio::test]
async fn members_without_backups_report_those_of_another_until_it_makes_none() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 3)).unwrap();
    cluster.node_mut(0).options_mut().args =
        vec![format!("--backup-to={}", directory.path().display())];
    cluster.start_all().unwrap();
    let shows = |cluster: &Cluster| kvctl(cluster, "status").contains("last backup: ");
    cluster
        .wait("a backup", async || kvctl(&cluster, "backups").contains(".db").then_some(()))
        .await
        .unwrap();
    cluster.kill(0).unwrap();
    cluster
        .wait("the other members report the backup", async || shows(&cluster).then_some(()))
        .await
        .unwrap();
    cluster.node_mut(0).options_mut().args.clear();
    cluster.start_again(0).unwrap();
    let is_forgotten = async || (!kvctl(&cluster, "status").contains("last backup")).then_some(());
    cluster.wait("no backup is expected", is_forgotten).await.unwrap();
}
