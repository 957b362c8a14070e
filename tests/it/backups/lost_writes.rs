//! Clusters that go back in time, by accident or on purpose.

use super::continuous::{start_with_log, wait_shipped};
use super::*;
use crate::history::{second_that_is_over, write};
use crate::monitor::Webhook;
use crate::recover::run_kvd;

const NO_LOG: &str = "--backup-log-every=0";
const KEEP_LITTLE: [&str; 5] = [
    "--backup-every=1s",
    "--backup-window=1s",
    "--backup-keep-hourly=0",
    "--backup-keep-daily=0",
    "--backup-keep-weekly=0",
];

fn stop(cluster: &mut Cluster) {
    for member in cluster.member_indices() {
        cluster.stop(member).unwrap();
    }
}

async fn start_with(cluster: &mut Cluster, more: &[&str]) {
    for member in cluster.member_indices() {
        cluster.node_mut(member).options_mut().args.extend(more.iter().map(|it| (*it).to_owned()));
    }
    cluster.start_all().unwrap();
    cluster.leader().await.unwrap();
}

/// A member checks its target before its first backup, so any alarm has been raised after this.
fn back_up(cluster: &Cluster) {
    let (code, text) = kvctl_with_code(&cluster.endpoint(0), "backups now");
    assert_eq!(code, 0, "{text}");
}

fn stop_and_save_images(cluster: &mut Cluster) {
    stop(cluster);
    for node in cluster.member_indices().map(|member| cluster.node(member)) {
        let _ = fs::remove_dir_all(node.dir().join("image"));
        let paths = [node.member_dir(), node.dir().join("image")];
        assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    }
}

fn stop_and_put_images_back(cluster: &mut Cluster) {
    stop(cluster);
    for node in cluster.member_indices().map(|member| cluster.node(member)) {
        fs::remove_dir_all(node.member_dir()).unwrap();
        let paths = [node.dir().join("image"), node.member_dir()];
        assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    }
}

/// Leaves the cluster stopped, with files from before the value `lost`.
async fn lose_write(cluster: &mut Cluster, more: &[&str]) {
    write(&cluster.endpoint(0), "put key old");
    stop_and_save_images(cluster);
    start_with(cluster, more).await;
    second_that_is_over(cluster).await;
    write(&cluster.endpoint(0), "put key lost");
    back_up(cluster);
    second_that_is_over(cluster).await;
    stop_and_put_images_back(cluster);
}

/// Returns the remedy of the urgent finding about lost writes.
fn alarm(cluster: &Cluster) -> Option<String> {
    let report: Value = serde_json::from_str(&kvctl(cluster, "doctor -w json")).unwrap();
    let mut findings = report["findings"].as_array().unwrap().iter();
    let found = findings.find(|it| it["what"].as_str().unwrap().contains("gone back in time"))?;
    assert_eq!(found["severity"], "urgent");
    found["fix"].as_str().map(str::to_owned)
}

async fn expect_alarm_and_follow_it(cluster: &mut Cluster) {
    let fix = cluster.wait("the alarm", async || alarm(cluster)).await.unwrap();
    stop(cluster);
    let (_, rest) = fix.split_once("and run kvd ").expect(&fix);
    let (command, _) = rest.split_once(" on n1").expect(&fix);
    run_kvd(Path::new("/"), command).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(kvctl(cluster, "get key --print-value-only"), "lost\n");
    back_up(cluster);
    assert_eq!(alarm(cluster), None);
}

#[tokio::test]
async fn an_old_image_raises_an_alarm_whose_command_restores_the_lost_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &[]);
    back_up(&cluster);
    lose_write(&mut cluster, &[]).await;

    let webhook = Webhook::start();
    start_with(&mut cluster, &[&format!("--notify={}", webhook.url), "--notify-after=5s"]).await;
    write(&cluster.endpoint(0), "put key same-revision");
    webhook.wait_for(&cluster, "lost-writes", None, 1).await;
    assert!(webhook.bodies().contains("kvd restore "));
    back_up(&cluster);

    stop(&mut cluster);
    start_with(&mut cluster, &[]).await;
    expect_alarm_and_follow_it(&mut cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_loss_is_found_after_its_terms_and_indexes_were_used_again() {
    let [directory, away] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut cluster = start_with_log(1, directory.path(), &[]);
    back_up(&cluster);
    lose_write(&mut cluster, &[]).await;

    fs::rename(&directory, &away).unwrap();
    start_with(&mut cluster, &[]).await;
    for _ in 0..20 {
        write(&cluster.endpoint(0), "put key later");
    }
    fs::rename(&away, &directory).unwrap();
    back_up(&cluster);
    expect_alarm_and_follow_it(&mut cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_image_from_before_the_first_backup_raises_the_alarm() {
    for log in ["--backup-log-every=1s", NO_LOG] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start(Target::Kvd, 1).unwrap();
        lose_write(&mut cluster, &[&format!("--backup-to={}", directory.path().display()), log])
            .await;
        start_with(&mut cluster, &[]).await;
        expect_alarm_and_follow_it(&mut cluster).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dismissed_alarm_stays_off_and_its_backups_are_kept() {
    for (members, log) in [(3, "--backup-log-every=1s"), (1, NO_LOG)] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = start_with_log(members, directory.path(), &[log]);
        back_up(&cluster);
        lose_write(&mut cluster, &[]).await;
        let mut find = Command::new("find");
        find.arg(directory.path()).args(["-name", "*-r[0-9]*"]);
        let files = String::from_utf8(find.output().unwrap().stdout).unwrap();

        start_with(&mut cluster, &KEEP_LITTLE).await;
        cluster.wait("the alarm", async || alarm(&cluster)).await.unwrap();
        kvctl(&cluster, "backups forget");
        stop(&mut cluster);
        start_with(&mut cluster, &[]).await;

        let later = next_backup(&cluster).await;
        let is_pruned = async || (!Path::new(&later).exists()).then_some(());
        cluster.wait("retention removes a later backup", is_pruned).await.unwrap();
        assert_eq!(alarm(&cluster), None);
        assert!(files.lines().count() >= 2);
        assert_eq!(files.lines().find(|file| !Path::new(file).exists()), None);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_image_that_lacks_no_write_raises_no_alarm() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &[]);
    write(&cluster.endpoint(0), "put key value");
    wait_shipped(&cluster).await;
    stop_and_save_images(&mut cluster);
    start_with(&mut cluster, &[]).await;
    back_up(&cluster);
    stop_and_put_images_back(&mut cluster);
    start_with(&mut cluster, &[]).await;
    back_up(&cluster);
    assert_eq!(alarm(&cluster), None);
}

fn restore_with_same_id(cluster: &Cluster, backup: &str) {
    let node = cluster.node(0);
    fs::remove_dir_all(node.data_dir()).unwrap();
    let line = format!(
        "snapshot restore {backup} --data-dir {} --name n1 --initial-cluster n1={url} \
         --initial-advertise-peer-urls {url}",
        node.data_dir().display(),
        url = cluster.peer_url(0)
    );
    let printed = run("kvutl", &line.split(' ').collect::<Vec<_>>());
    let version = fs::read_to_string(node.member_dir().join("VERSION")).expect(&printed);
    let cluster_id = backup.rsplit('-').nth(2).unwrap();
    assert!(version.contains(cluster_id), "{version}");
}

#[tokio::test]
#[ignore = "slow"]
async fn going_back_on_purpose_raises_no_alarm() {
    for way in ["force", "recover", "restore", "kvutl"] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = start_with_log(1, directory.path(), &[]);
        back_up(&cluster);
        let first = directory.path().join(&names(directory.path())[0]);
        let first = first.to_str().unwrap();
        lose_write(&mut cluster, &[]).await;

        let data_dir = format!("--data-dir={}", cluster.node(0).data_dir().display());
        let kvd = |line: &str| {
            run_kvd(directory.path(), &format!("{line} --foreground {data_dir}")).unwrap();
        };
        let usual_args = cluster.node_mut(0).options_mut().args.clone();
        match way {
            "force" => cluster.node_mut(0).options_mut().args.push("--force-new-cluster".into()),
            "recover" => kvd("recover --yes"),
            "restore" => kvd(&format!("restore {first}")),
            _ => restore_with_same_id(&cluster, first),
        }

        for _ in 0..2 {
            cluster.start_again(0).unwrap();
            back_up(&cluster);
            assert_eq!(alarm(&cluster), None, "{way}");
            stop(&mut cluster);
            cluster.node_mut(0).options_mut().args.clone_from(&usual_args);
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_image_that_returns_after_the_restore_leads_to_the_newest_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &[]);
    back_up(&cluster);
    lose_write(&mut cluster, &[]).await;
    start_with(&mut cluster, &[]).await;
    expect_alarm_and_follow_it(&mut cluster).await;
    write(&cluster.endpoint(0), "put after restore");
    back_up(&cluster);

    stop_and_put_images_back(&mut cluster);
    start_with(&mut cluster, &[]).await;
    back_up(&cluster);
    expect_alarm_and_follow_it(&mut cluster).await;
    assert_eq!(kvctl(&cluster, "get after --print-value-only"), "restore\n");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_forgotten_force_new_cluster_does_not_silence_the_alarm() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &["--force-new-cluster"]);
    back_up(&cluster);
    lose_write(&mut cluster, &[]).await;
    start_with(&mut cluster, &[]).await;
    expect_alarm_and_follow_it(&mut cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_good_disk_raises_no_alarm_when_it_returns() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &[]);
    let member_dir = cluster.node(0).member_dir();
    let good_disk = cluster.node(0).dir().join("good");
    back_up(&cluster);
    stop_and_save_images(&mut cluster);
    start_with(&mut cluster, &[]).await;
    write(&cluster.endpoint(0), "put key good");
    back_up(&cluster);
    second_that_is_over(&cluster).await;
    stop(&mut cluster);

    fs::rename(&member_dir, &good_disk).unwrap();
    fs::rename(cluster.node(0).dir().join("image"), &member_dir).unwrap();
    start_with(&mut cluster, &[]).await;
    back_up(&cluster);
    assert!(alarm(&cluster).is_some());
    for _ in 0..3 {
        write(&cluster.endpoint(0), "put key stale");
    }
    back_up(&cluster);
    stop(&mut cluster);

    fs::remove_dir_all(&member_dir).unwrap();
    fs::rename(&good_disk, &member_dir).unwrap();
    start_with(&mut cluster, &[]).await;
    back_up(&cluster);
    assert_eq!(alarm(&cluster), None);
}
