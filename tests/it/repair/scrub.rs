//! A running member finds and heals damage.

use super::*;

const SCRUB_OFTEN: &str = "--scrub-interval=200ms";

async fn wait_for_repairs(cluster: &Cluster, member: usize, count: u64) {
    let is_counted =
        async || (metric(cluster, member, "kvd_recent_repairs") == count).then_some(());
    cluster.wait("the damage is healed", is_counted).await.unwrap();
}

/// Waits for a scrub that begins after this call.
async fn wait_for_scrub(cluster: &Cluster, member: usize) {
    let before = metric(cluster, member, "kvd_scrubs_total");
    let is_done = async || (metric(cluster, member, "kvd_scrubs_total") > before + 1).then_some(());
    cluster.wait("a scrub ends", is_done).await.unwrap();
}

#[tokio::test]
async fn damaged_files_are_replaced_so_that_the_next_start_has_everything() {
    let webhook = Webhook::start();
    let mut cluster =
        start(1, &[SCRUB_OFTEN, &format!("--notify={}", webhook.url), "--notify-after=1s"]);
    let id = cluster.id(0).await.unwrap();
    let snapshots = cluster.node(0).member_dir().join("snap");
    put(&cluster, 0, "first", 3000).await;
    put(&cluster, 0, "second", 3000).await;

    let intact = wal_checksums(&cluster, 0);
    wait_for_scrub(&cluster, 0).await;
    assert_eq!(wal_checksums(&cluster, 0), intact);
    assert!(
        files_in(&snapshots).is_empty()
            && !cluster.node(0).data_dir().join("repairs.json").exists()
    );

    let segment = damage_wal(&cluster, 0, "first");
    wait_for_repairs(&cluster, 0, 1).await;
    assert!(!segment.exists());
    let report = doctor(&cluster);
    assert!(
        report.contains("n1 has repaired itself") && report.contains("nothing was lost"),
        "{report}"
    );
    webhook.wait_for(&cluster, "repair", Some(id), 1).await;

    // That snapshot is now the only file with the first keys.
    put(&cluster, 0, "third", 3000).await;
    damage(&snapshots, "second");
    wait_for_repairs(&cluster, 0, 2).await;
    webhook.wait_for(&cluster, "repair", Some(id), 2).await;
    assert!(
        webhook.bodies().contains(".wal is damaged") && webhook.bodies().contains(".db is damaged")
    );
    assert!(!doctor(&cluster).contains("is failing"));

    cluster.kill(0).unwrap();
    fs::remove_dir_all(cluster.node(0).member_dir().join("db")).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(keys(&cluster, 0).await, ["first", "second", "third"]);

    put(&cluster, 0, "fourth", 3000).await;
    damage_wal(&cluster, 0, "fourth");
    wait_for_repairs(&cluster, 0, 3).await;
    assert!(doctor(&cluster).contains("the disk of n1 is failing: it has needed 3 repairs"));
    webhook.wait_for(&cluster, "failing-disk", Some(id), 1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_heals_while_a_follower_is_away_and_keeps_its_id() {
    let mut cluster = start(3, &[SCRUB_OFTEN]);
    let leader = cluster.leader().await.unwrap();
    let id = cluster.id(leader).await.unwrap();
    let away = (leader + 1) % 3;
    put(&cluster, leader, "first", 3000).await;
    cluster.wait_converged().await.unwrap();
    cluster.kill(away).unwrap();
    put(&cluster, leader, "second", 3000).await;

    damage_wal(&cluster, leader, "first");
    wait_for_repairs(&cluster, leader, 1).await;
    cluster.spawn(away).unwrap();
    assert_eq!(keys(&cluster, away).await, ["first", "second"]);

    cluster.kill(leader).unwrap();
    cluster.spawn(leader).unwrap();
    assert_eq!(keys(&cluster, leader).await, ["first", "second"]);
    assert_eq!(cluster.id(leader).await.unwrap(), id);
}

#[tokio::test]
#[ignore = "slow"]
async fn damage_that_the_backups_meet_is_healed_without_waiting_for_the_scrub() {
    let scratch = tempfile::tempdir().unwrap();
    let backups = scratch.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let backup_option = format!("--backup-to={}", backups.display());
    let mut cluster = start(1, &[&backup_option, "--backup-log-every=1s"]);
    kvctl(&cluster, "backups now");

    // The write stays unarchived, and after the restart it is only on the disk.
    fs::rename(&backups, scratch.path().join("away")).unwrap();
    put(&cluster, 0, "key", 3000).await;
    cluster.stop(0).unwrap();
    cluster.start_again(0).unwrap();
    damage_wal(&cluster, 0, "key");
    fs::rename(scratch.path().join("away"), &backups).unwrap();
    wait_for_repairs(&cluster, 0, 1).await;

    let revision = put(&cluster, 0, "later", 10).await;
    let restore = format!("restore backups --revision {revision} --output restored.db");
    let is_archived = async || crate::recover::run_kvd(scratch.path(), &restore).ok();
    cluster.wait("the backups go on", is_archived).await.unwrap();
}
