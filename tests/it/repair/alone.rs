//! A single member with `--self-repair`.

use harness::has_programs;

use super::*;
use crate::recover::run_kvd;

const BUMP: i64 = 1_000_000_000;

/// Writes `kept` and `torn`, kills the member, and damages the second write. Returns its revision.
async fn tear_end(cluster: &mut Cluster, kept: &str, torn: &str) -> i64 {
    put(cluster, 0, kept, 3000).await;
    let revision = put(cluster, 0, torn, 3000).await;
    cluster.kill(0).unwrap();
    damage_wal(cluster, 0, torn);
    revision
}

#[tokio::test]
async fn a_torn_end_is_dropped_only_with_the_option_and_is_reported() {
    let mut cluster = start(1, &[]);
    let lost_revision = tear_end(&mut cluster, "kept", "torn").await;
    let damaged = wal_checksums(&cluster, 0);
    assert!(refusal(&mut cluster, 0).contains("With --self-repair"));
    assert_eq!(wal_checksums(&cluster, 0), damaged);

    cluster.node_mut(0).options_mut().args.push(SELF_REPAIR.to_owned());
    cluster.start_again(0).unwrap();
    assert_eq!(keys(&cluster, 0).await, ["kept"]);
    assert!(put(&cluster, 0, "later", 10).await >= lost_revision + BUMP);
    let report = doctor(&cluster);
    let loss = format!("any writes after revision {} (20", lost_revision - 1);
    assert!(report.contains("n1 has repaired itself") && report.contains(&loss), "{report}");
}

/// A snapshot file that is newer than the last checkpoint becomes the base of the repair.
#[tokio::test]
async fn a_mistake_from_before_two_repairs_can_be_undone() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start(1, &[SELF_REPAIR]);
    let written = put(&cluster, 0, "deleted", 7).await;
    kvctl(&cluster, "del deleted");
    kvctl(&cluster, &format!("snapshot save {}/snapshot.db", scratch.path().display()));
    for (kept, torn) in [("kept1", "torn1"), ("kept2", "torn2")] {
        tear_end(&mut cluster, kept, torn).await;
        cluster.start_again(0).unwrap();
    }
    put(&cluster, 0, "later", 10).await;

    assert_eq!(
        kvctl(&cluster, &format!("get deleted --at {written} --print-value-only")),
        "deleted\n"
    );
    let output = kvctl(&cluster, &format!("undo {} --yes", written + 1));
    assert_eq!(keys(&cluster, 0).await, ["deleted", "kept1", "kept2", "later"], "{output}");
}

#[tokio::test]
#[ignore = "slow"]
async fn repeated_repairs_keep_one_old_log_and_the_backups_go_on() {
    let scratch = tempfile::tempdir().unwrap();
    let wal_dir = scratch.path().join("ssd");
    let backups = scratch.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let wal_option = format!("--wal-dir={}", wal_dir.display());
    let backup_option = format!("--backup-to={}", backups.display());
    let mut cluster =
        start(1, &[SELF_REPAIR, &wal_option, &backup_option, "--backup-log-every=1s"]);
    kvctl(&cluster, "backups now");

    for round in 1..=4 {
        tear_end(&mut cluster, &format!("kept{round}"), &format!("torn{round}")).await;
        cluster.start_again(0).unwrap();
    }
    assert_eq!(keys(&cluster, 0).await, ["kept1", "kept2", "kept3", "kept4"]);
    assert!(doctor(&cluster).contains("is failing"));
    let has_log = |dir: &PathBuf| dir.is_dir() && dir.join("00000001.wal").exists();
    let folders = [wal_dir.clone()].into_iter().chain(files_in(&wal_dir));
    assert_eq!(folders.filter(has_log).count(), 2);

    let revision = put(&cluster, 0, "later", 10).await;
    let restore = format!("restore backups --revision {revision} --output restored.db");
    let is_archived = async || run_kvd(scratch.path(), &restore).ok();
    cluster.wait("the last write can be restored", is_archived).await.unwrap();
}

/// The repair cuts the WAL exactly at a backup, so the entries alone show no break.
#[tokio::test]
async fn writes_after_a_dropped_end_are_restored_with_their_revisions() {
    let backups = tempfile::tempdir().unwrap();
    let backup_option = format!("--backup-to={}", backups.path().display());
    let mut cluster = start(1, &[SELF_REPAIR, &backup_option, "--backup-log-every=1h"]);
    let has_backup = async || kvctl(&cluster, "backups").contains(".db").then_some(());
    cluster.wait("the first backup", has_backup).await.unwrap();
    put(&cluster, 0, "kept", 3000).await;
    kvctl(&cluster, "backups now");
    cluster.kill(0).unwrap();

    // The entry after a backup is the report of it.
    let segment = cluster.node(0).member_dir().join("wal/00000001.wal");
    let content = fs::read(&segment).unwrap();
    let field = b"is_encrypted";
    let report = content[..64 << 10].windows(field.len()).rposition(|it| it == field).unwrap();
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(b"rot!", report as u64).unwrap();

    cluster.node_mut(0).options_mut().args.push("--backup-log-every=1s".into());
    cluster.start_again(0).unwrap();
    let revision = put(&cluster, 0, "later", 10).await;
    assert!(revision > BUMP);
    let restore = format!("restore . --revision {revision} --output restored.db");
    let is_archived = async || run_kvd(backups.path(), &restore).ok();
    cluster.wait("the write can be restored", is_archived).await.unwrap();
    let timelines = files_in(backups.path()).into_iter().filter(|path| path.is_dir());
    assert_eq!(timelines.count(), 2);
    assert!(!doctor(&cluster).contains("urgent"));
}

#[tokio::test]
async fn a_larger_loss_stops_the_member_and_names_the_backup() {
    let backups = tempfile::tempdir().unwrap();
    let backup_option = format!("--backup-to={}", backups.path().display());
    let mut cluster = start(1, &[SELF_REPAIR, &backup_option, "--backup-log-every=0"]);
    kvctl(&cluster, "backups now");
    put(&cluster, 0, "early", 3000).await;
    put(&cluster, 0, "large", 300_000).await;
    kvctl(&cluster, "backups now");
    cluster.kill(0).unwrap();
    damage_wal(&cluster, 0, "early");
    for cache in ["db", "snap"].map(|name| cluster.node(0).member_dir().join(name)) {
        fs::remove_dir_all(cache).unwrap();
    }
    let damaged = wal_checksums(&cluster, 0);

    let log = refusal(&mut cluster, 0);
    assert!(log.contains("--self-repair drops at most"), "{log}");
    assert_eq!(wal_checksums(&cluster, 0), damaged);
    let advice = log.lines().find_map(|line| line.strip_prefix("  kvd ")).expect(&log);
    assert!(advice.starts_with("restore "), "{log}");
    run_kvd(backups.path(), &format!("{advice} --foreground")).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(keys(&cluster, 0).await, ["early", "large"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_report_of_a_dropped_end_has_the_command_that_restores_it() {
    let backups = tempfile::tempdir().unwrap();
    let backup_option = format!("--backup-to={}", backups.path().display());
    let mut cluster = start(1, &[SELF_REPAIR, &backup_option, "--backup-log-every=1s"]);
    kvctl(&cluster, "backups now");
    let revision = put(&cluster, 0, "torn", 3000).await;
    let probe = format!("restore . --revision {revision} --output probe.db");
    cluster.wait("it is archived", async || run_kvd(backups.path(), &probe).ok()).await.unwrap();
    cluster.kill(0).unwrap();
    damage_wal(&cluster, 0, "torn");
    cluster.start_again(0).unwrap();
    assert!(keys(&cluster, 0).await.is_empty());
    let is_urgent = async || doctor(&cluster).find("urgent: the cluster has lost writes");
    cluster.wait("doctor reports the loss", is_urgent).await.unwrap();

    cluster.kill(0).unwrap();
    let log = cluster.node(0).log();
    let (_, advice) = log.lines().find_map(|line| line.split_once("run kvd ")).expect(&log);
    run_kvd(backups.path(), &format!("{advice} --foreground")).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(keys(&cluster, 0).await, ["torn"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_command_of_doctor_deletes_old_copies_and_spares_the_current_wal() {
    let wal_dir = tempfile::tempdir().unwrap();
    let mut cluster = start(1, &[SELF_REPAIR, &format!("--wal-dir={}", wal_dir.path().display())]);
    put(&cluster, 0, "first", 10).await;
    cluster.stop(0).unwrap();
    run_kvd(&cluster.node(0).data_dir(), "recover --yes --foreground --data-dir .").unwrap();
    cluster.start_again(0).unwrap();
    tear_end(&mut cluster, "kept", "torn").await;
    cluster.start_again(0).unwrap();

    let advice = async || {
        let report = kvctl(&cluster, "doctor");
        let (_, rest) = report.split_once("no data is missing, run ")?;
        Some(rest.split_once(" on n1")?.0.replace("sudo ", ""))
    };
    let command = cluster.wait("doctor lists the copies", advice).await.unwrap();
    assert!(command.contains("before-recover-1") && command.contains("wal.damaged-1"), "{command}");
    assert!(std::process::Command::new("sh").args(["-c", &command]).status().unwrap().success());
    assert!(files_in(wal_dir.path()).iter().all(|path| path.is_dir()));
    let is_gone = async || (!doctor(&cluster).contains("old copies")).then_some(());
    cluster.wait("doctor lists no copy", is_gone).await.unwrap();

    put(&cluster, 0, "later", 10).await;
    cluster.kill(0).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(keys(&cluster, 0).await, ["first", "kept", "later"]);
}

/// Its log ends before the others were added, and it must not carry on as a second cluster.
#[tokio::test]
#[ignore = "slow"]
async fn a_founder_that_has_lost_the_addition_of_the_others_is_not_alone() {
    for forgets_endpoints in [false, true] {
        let mut cluster = start(1, &[SELF_REPAIR]);
        put(&cluster, 0, "first", 3000).await;
        for _ in 0..2 {
            let added = cluster.add_and_start(0, false).await.unwrap();
            keys(&cluster, added).await;
        }
        let endpoints = cluster.node(0).member_dir().join("endpoints");
        let has_all =
            async || fs::read_to_string(&endpoints).ok().filter(|it| it.lines().count() == 3);
        cluster.wait("the founder knows the others", has_all).await.unwrap();
        let old_id = cluster.id(0).await.unwrap();
        cluster.kill(0).unwrap();
        put(&cluster, 1, "second", 10).await;
        let segment = damage_wal(&cluster, 0, "first");

        if forgets_endpoints {
            // The entries behind the damage name the others.
            fs::remove_file(endpoints).unwrap();
            cluster.spawn(0).unwrap();
            assert_eq!(keys(&cluster, 0).await, ["first", "second"]);
            assert_ne!(cluster.id(0).await.unwrap(), old_id);
        } else {
            let rot = fs::read(&segment).unwrap().windows(4).position(|it| it == b"rot!").unwrap();
            let file = fs::File::options().write(true).open(segment).unwrap();
            file.write_all_at(&[0xa5; 16 << 10], rot as u64).unwrap();
            assert!(
                refusal(&mut cluster, 0).contains("the addresses of the other members are lost")
            );
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repair_that_is_killed_at_any_rename_is_completed_by_the_next_start() {
    if !has_programs(&["strace"]) {
        return;
    }
    kill_at_each_rename(start(1, &[SELF_REPAIR])).await;

    let wal_dir = tempfile::tempdir().unwrap();
    let wal_option = format!("--wal-dir={}", wal_dir.path().display());
    kill_at_each_rename(start(1, &[SELF_REPAIR, &wal_option])).await;
    let logs = files_in(wal_dir.path());
    assert_eq!(logs.iter().filter(|it| it.join("00000001.wal").exists()).count(), 2, "{logs:?}");
}

async fn kill_at_each_rename(mut cluster: Cluster) {
    let mut expected = Vec::new();
    let mut kills = 0;
    for calls in ["?rename,?renameat", "renameat2"] {
        for number in 1.. {
            let kept = format!("kept{:02}", expected.len());
            let lost_revision =
                tear_end(&mut cluster, &kept, &format!("torn{:02}", expected.len())).await;
            expected.push(kept);

            // Without -f, only the main thread is traced, which makes the repair.
            let strace = format!(
                "strace -D -o/dev/null --trace={calls} --inject={calls}:signal=KILL:when={number}"
            );
            cluster.node_mut(0).options_mut().wrapper =
                strace.split(' ').map(str::to_owned).collect();
            let was_killed = cluster.start_again(0).is_err();
            cluster.node_mut(0).options_mut().wrapper.clear();
            if was_killed {
                cluster.kill(0).unwrap();
                cluster.start_again(0).unwrap();
            }

            assert_eq!(keys(&cluster, 0).await, expected, "{calls} {number}");
            assert!(cluster.wait_converged().await.unwrap() > lost_revision);
            if !was_killed {
                break;
            }
            kills += 1;
        }
    }
    assert!(kills >= 4, "{kills}");
}
