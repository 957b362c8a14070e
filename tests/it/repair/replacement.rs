//! A damaged member with `--self-repair` has itself replaced.

use std::process::Command;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::*;
use crate::join::{Member, WorkDir, wait};
use crate::recover::run_kvd;

/// Writes a key, kills these members, and damages that key in their WALs.
async fn break_members(cluster: &mut Cluster, members: &[usize], key: &str) {
    put(cluster, members[0], key, 3000).await;
    cluster.wait_converged().await.unwrap();
    for &member in members {
        cluster.kill(member).unwrap();
        damage_wal(cluster, member, key);
    }
}

async fn voter_ids(cluster: &Cluster, at: usize) -> Vec<u64> {
    let members = cluster.members_at(at).await.unwrap();
    members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

#[tokio::test]
async fn a_damaged_member_returns_under_a_new_id_and_keeps_one_old_copy() {
    // The others need no option.
    let mut cluster = start(3, &[]);
    let follower = (cluster.leader().await.unwrap() + 1) % 3;
    cluster.node_mut(follower).options_mut().args.push(SELF_REPAIR.to_owned());
    let mut ids = vec![cluster.id(follower).await.unwrap()];

    for (key, expected) in [("first", &["first"][..]), ("second", &["first", "second"])] {
        break_members(&mut cluster, &[follower], key).await;
        cluster.spawn(follower).unwrap();
        assert_eq!(keys(&cluster, follower).await, expected);

        let id = cluster.id(follower).await.unwrap();
        let voters = voter_ids(&cluster, follower).await;
        assert!(voters.len() == 3 && voters.contains(&id) && !ids.contains(&id));
        ids.push(id);
    }

    let report = doctor(&cluster);
    let outcome = format!("member {:x} was replaced by {:x}", ids[1], ids[2]);
    assert!(report.contains(".wal is damaged") && report.contains(&outcome), "{report}");
    assert_eq!(metric(&cluster, follower, "kvd_recent_repairs"), 2);
    let data_dir = cluster.node(follower).data_dir();
    assert_eq!(
        files_in(&data_dir),
        ["before-repair", "member", "repairs.json"].map(|it| data_dir.join(it))
    );
    let kept = fs::read_to_string(data_dir.join("before-repair/VERSION")).unwrap();
    assert!(kept.contains(&format!("{:x}", ids[1])), "{kept}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_snapshot_is_repaired_although_the_cluster_has_a_learner() {
    let mut cluster = start(3, &[SELF_REPAIR, "--scrub-interval=200ms"]);
    cluster.add_stopped(0, true).await.unwrap();
    let follower = (cluster.leader().await.unwrap() + 1) % 3;
    let old_id = cluster.id(follower).await.unwrap();
    put(&cluster, follower, "key", 3000).await;
    // After the scrub, only its snapshot has the key.
    damage_wal(&cluster, follower, "key");
    wait_for_log(&cluster, follower, "nothing was lost").await;
    cluster.kill(follower).unwrap();
    damage(&cluster.node(follower).member_dir().join("snap"), "key");
    fs::remove_dir_all(cluster.node(follower).member_dir().join("db")).unwrap();

    cluster.spawn(follower).unwrap();
    assert_eq!(keys(&cluster, follower).await, ["key"]);
    assert_ne!(cluster.id(follower).await.unwrap(), old_id);
}

#[tokio::test]
#[ignore = "slow"]
async fn without_a_quorum_nothing_changes_and_a_recovery_is_possible() {
    let mut cluster = start(3, &[SELF_REPAIR]);
    break_members(&mut cluster, &[0, 1], "key").await;
    let damaged = wal_checksums(&cluster, 0);
    for member in [0, 1] {
        cluster.spawn(member).unwrap();
        wait_for_log(&cluster, member, "kvd recover --data-dir").await;
    }
    let is_explained =
        async || Some(doctor(&cluster)).filter(|it| it.contains("waits for its replacement"));
    let report = cluster.wait("doctor knows why they wait", is_explained).await.unwrap();
    assert!(report.contains("kvd recover"), "{report}");

    // The waiting members answer on their peer ports, and must not count as a quorum.
    cluster.kill(2).unwrap();
    let data_dir = cluster.node(2).data_dir();
    let recover = format!("recover --yes --foreground --data-dir {}", data_dir.display());
    assert!(run_kvd(&data_dir, &recover).unwrap().contains("n1 has damaged files"));
    cluster.spawn(2).unwrap();
    assert_eq!(keys(&cluster, 2).await, ["key"]);

    let is_told = async || {
        let page = get(&cluster, 0, "/kvd/waiting", &[]).1;
        page.contains("belongs to another cluster").then_some(())
    };
    cluster.wait("the old member learns of the new cluster", is_told).await.unwrap();
    assert_eq!(wal_checksums(&cluster, 0), damaged);
    assert_eq!(voter_ids(&cluster, 2).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn two_damaged_members_of_five_are_replaced_one_after_the_other() {
    let mut cluster = start(5, &[SELF_REPAIR]);
    break_members(&mut cluster, &[0, 1], "key").await;
    cluster.spawn(0).unwrap();
    cluster.spawn(1).unwrap();

    let are_both_back = async || {
        let members = cluster.members_at(4).await.ok()?;
        let voters = members.iter().filter(|member| !member.is_learner).count();
        assert!(voters >= 4, "{members:?}");
        let repaired = |member| cluster.node(member).log().contains("is a voter");
        (voters == 5 && repaired(0) && repaired(1)).then_some(())
    };
    cluster.wait("both are replaced", are_both_back).await.unwrap();
    assert_eq!(keys(&cluster, 0).await, ["key"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_disk_that_has_lost_acknowledged_entries_is_replaced_at_the_next_start() {
    let mut cluster = start(3, &[SELF_REPAIR]);
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let old_id = cluster.id(follower).await.unwrap();
    let image = tempfile::tempdir().unwrap();
    let data_dir = cluster.node(follower).data_dir();
    cluster.kill(follower).unwrap();
    copy_folder(&data_dir, image.path());

    // Only this follower can acknowledge the write.
    cluster.start_again(follower).unwrap();
    cluster.pause((leader + 2) % 3).unwrap();
    put(&cluster, leader, "key", 10).await;
    cluster.resume((leader + 2) % 3).unwrap();
    cluster.kill(follower).unwrap();
    fs::remove_dir_all(&data_dir).unwrap();
    copy_folder(image.path(), &data_dir);

    cluster.spawn(follower).unwrap();
    assert_eq!(cluster.wait_exit(follower).unwrap().code(), Some(1));
    cluster.spawn(follower).unwrap();
    assert_eq!(keys(&cluster, follower).await, ["key"]);
    assert_ne!(cluster.id(follower).await.unwrap(), old_id);
    assert!(doctor(&cluster).contains("has lost acknowledged writes"));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_corrupt_alarm_and_a_removal_need_a_person() {
    let mut cluster = start(3, &[SELF_REPAIR]);
    let id = cluster.id(0).await.unwrap();
    break_members(&mut cluster, &[0], "key").await;
    put(&cluster, 1, "later", 10).await;
    let alarm = |action: AlarmAction| AlarmRequest {
        action: action.into(),
        member_id: id,
        alarm: AlarmType::Corrupt.into(),
    };
    let mut client = cluster.client(1).await.unwrap();
    client.maintenance.alarm(alarm(AlarmAction::Activate)).await.unwrap();
    cluster.spawn(0).unwrap();
    wait_for_log(&cluster, 0, "CORRUPT alarm").await;
    cluster.kill(0).unwrap();
    client.maintenance.alarm(alarm(AlarmAction::Deactivate)).await.unwrap();

    cluster.remove(1, id).await.unwrap();
    assert!(refusal(&mut cluster, 0).contains("permanently removed"));
    assert_eq!(cluster.members_at(1).await.unwrap().len(), 2);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_member_with_entries_that_the_others_lack_is_not_replaced() {
    let mut cluster = start(3, &[SELF_REPAIR]);
    let images = tempfile::tempdir().unwrap();
    let image = |member: usize| images.path().join(member.to_string());
    for member in [1, 2] {
        cluster.kill(member).unwrap();
        copy_folder(&cluster.node(member).data_dir(), &image(member));
        cluster.start_again(member).unwrap();
    }
    for key in ["only0", "only1", "only2", "only3"] {
        put(&cluster, 0, key, 10).await;
    }
    break_members(&mut cluster, &[0], "torn").await;

    for member in [1, 2] {
        cluster.kill(member).unwrap();
        fs::remove_dir_all(cluster.node(member).data_dir()).unwrap();
        copy_folder(&image(member), &cluster.node(member).data_dir());
    }
    cluster.spawn(1).unwrap();
    cluster.spawn(2).unwrap();
    let log = refusal(&mut cluster, 0);
    assert!(log.contains("which the others lack") && log.contains("kvd recover here"), "{log}");
}

fn restart_damaged(work_dir: &WorkDir, name: &'static str, member: &mut Member, key: &str) {
    wait("the member has the key", || {
        (member.kvctl(&format!("get {key} --consistency s --keys-only")) == key).then_some(())
    });
    member.kill();
    damage(&member.data_dir.join("member/wal"), key);
    *member =
        work_dir.spawn(name, name, &member.address, &format!("--config-file {name}/kvd.yaml"));
    wait("the member is replaced", || member.output().contains("was replaced by").then_some(()));
}

#[test]
#[ignore = "slow"]
fn members_from_init_have_the_option_and_return_in_their_roles() {
    let work_dir = WorkDir::new();
    let [mut a, b, c] = work_dir.start_three();
    let join = a.join_command("member token create");
    let mut standby = work_dir.start("s", &format!("{join} --standby --wal-dir ssd"));
    standby.kvctl("get key --consistency s");

    for key in ["first", "second", "third"] {
        b.kvctl(&format!("put {key} {}", key.repeat(600)));
        restart_damaged(&work_dir, "s", &mut standby, key);
    }
    wait("it is a standby again", || {
        let report = String::from_utf8(b.try_kvctl("status").stdout).unwrap();
        (report.contains("standby") && report.contains("is failing")).then_some(())
    });
    let logs = files_in(&work_dir.path().join("ssd"));
    assert_eq!(logs.iter().filter(|it| it.join("00000001.wal").exists()).count(), 2, "{logs:?}");
    b.kvctl("member remove s");

    // The founder has the settings of a new cluster of one.
    restart_damaged(&work_dir, "a", &mut a, "first");
    b.wait_for_voters(&[&a, &b, &c]);
    assert_eq!(a.header()["cluster_id"], b.header()["cluster_id"]);
}

#[test]
#[ignore = "slow"]
fn a_damaged_copy_of_a_card_replaces_nobody() {
    let work_dir = WorkDir::new();
    let [a, b, mut c] = work_dir.start_three();
    c.kvctl(&format!("put key {}", "key".repeat(1000)));
    let id = c.header()["member_id"].clone();
    c.kill();
    let copy_dir = work_dir.path().join("copy");
    copy_folder(&c.data_dir, &copy_dir);
    damage(&copy_dir.join("member/wal"), "key");

    // The copy has the settings of the original, on a machine with another address.
    let settings = fs::read_to_string(copy_dir.join("kvd.yaml")).unwrap();
    let moved = settings.lines().map(|line| match line.split(':').next().unwrap() {
        "data-dir" => "data-dir: copy".to_owned(),
        "listen-client-urls" | "listen-peer-urls" => line.replace("127.0.0.1", "127.0.0.2"),
        _ => line.to_owned(),
    });
    fs::write(copy_dir.join("kvd.yaml"), moved.collect::<Vec<_>>().join("\n")).unwrap();
    let copy = work_dir.spawn("c", "copy", &c.address, "--config-file copy/kvd.yaml");
    wait("the copy waits", || copy.output().contains("does not reach this machine").then_some(()));

    let c = work_dir.spawn("c", "c", &c.address, "--config-file c/kvd.yaml");
    wait("the copy stops", || {
        copy.output().contains("the data directory was copied").then_some(())
    });
    a.wait_for_voters(&[&a, &b, &c]);
    assert_eq!(c.header()["member_id"], id);
}
