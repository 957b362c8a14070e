//! The log that follows the backups, and restores to a time or a revision. Other tools for etcd have failed
//! at leases that expire in the log, at pieces that overlap, and at names that do not fit their content.

use std::path::PathBuf;

use harness::has_programs;

use super::*;
use crate::ctl::terminal::Terminal;
use crate::history::{self, Ran, changes, second_that_is_over, write};
use crate::join::WorkDir;

pub(super) fn start_with_log(members: usize, directory: &Path, more: &[&str]) -> Cluster {
    start(members, directory, &[&["--backup-every=6h", "--backup-log-every=1s"], more].concat())
}

/// Waits until `kvctl backups` says that all writes so far can be restored.
pub(super) async fn wait_shipped(cluster: &Cluster) {
    let second = second_that_is_over(cluster).await;
    let is_shipped = async || {
        let listed = kvctl(cluster, "backups -w json");
        let listed: Value = serde_json::from_str(listed.lines().next()?).ok()?;
        (listed[0]["log_until"].as_i64()? > second).then_some(())
    };
    cluster.wait("the log follows", is_shipped).await.unwrap();
}

pub(super) fn restore_command(directory: &Path, options: &str, file: &Path) -> Command {
    let mut command = Command::new(workspace_binary("kvd").unwrap());
    command
        .arg("restore")
        .arg(directory)
        .args(options.split_whitespace())
        .arg("--output")
        .arg(file);
    command
}

/// Restores to a file. Returns the result, and the revision of the file.
pub(super) fn restore(directory: &Path, options: &str) -> (Ran, Option<i64>) {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("restored.db");
    let ran = history::run(restore_command(directory, options, &file));
    assert!(names(scratch.path()).iter().all(|name| name == "restored.db"));
    let status = run("kvutl", &["snapshot", "status", "-w", "json", file.to_str().unwrap()]);
    (
        ran,
        serde_json::from_str::<Value>(&status).ok().and_then(|status| status["revision"].as_i64()),
    )
}

#[track_caller]
pub(super) fn restored_revision(directory: &Path, options: &str) -> i64 {
    let (ran, revision) = restore(directory, options);
    ran.ok();
    revision.unwrap()
}

fn log_folders(directory: &Path) -> Vec<PathBuf> {
    let folders = names(directory).into_iter().filter(|name| name.starts_with("kvd-log-"));
    folders.map(|name| directory.join(name)).collect()
}

fn pieces(directory: &Path) -> Vec<PathBuf> {
    let folder = log_folders(directory).remove(0).join("w0000000");
    names(&folder)
        .into_iter()
        .filter(|name| name.contains("-from-"))
        .map(|name| folder.join(name))
        .collect()
}

#[tokio::test]
async fn a_restore_has_the_keys_leases_users_and_roles_of_its_moment() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &["--bcrypt-cost=4"]);
    let at = &cluster.endpoint(0);
    wait_shipped(&cluster).await;
    let backup = directory.path().join(&names(directory.path())[0]);
    let lease = kvctl(&cluster, "lease grant 600").split(' ').nth(1).unwrap().to_owned();
    kvctl(&cluster, "user add early:password");
    kvctl(&cluster, "role add early");
    write(at, &format!("put lasting x --lease {lease}"));
    let with_short_lease = write(at, "put short x --ttl 1s");
    let has_expired = async || (changes(at, "short").len() == 2).then_some(());
    cluster.wait("the lease expires", has_expired).await.unwrap();
    let before_mistake = write(at, "put after-expiry x");
    second_that_is_over(&cluster).await;
    let time = changes(at, "after-expiry")[0]["time"].as_str().unwrap().to_owned();
    kvctl(&cluster, "user delete early");
    kvctl(&cluster, "role add late");
    let mistake = write(at, "del --from-key a");
    wait_shipped(&cluster).await;
    assert!(kvctl(&cluster, "backups").contains("Any second from "));
    cluster.kill(0).unwrap();

    assert_eq!(restored_revision(directory.path(), ""), mistake);
    assert_eq!(
        restored_revision(directory.path(), &format!("--revision {with_short_lease}")),
        with_short_lease
    );
    assert_eq!(restored_revision(directory.path(), &format!("--time {time}")), before_mistake);
    assert_eq!(restored_revision(&backup, ""), 0, "the file alone has no keys");
    restore(directory.path(), "--revision 99").0.fails_with(&format!("give --revision {mistake}"));

    let work_dir = WorkDir::new();
    let restored =
        work_dir.start("a", &format!("restore {} --time {time}", directory.path().display()));
    assert_eq!(restored.kvctl("get --from-key a --keys-only"), "after-expiry\n\nlasting");
    assert_eq!([restored.kvctl("user list"), restored.kvctl("role list")], ["early", "early"]);
    assert_eq!(restored.kvctl("lease list"), format!("found 1 leases\n{lease}"));
    assert!(restored.kvctl(&format!("lease timetolive {lease} --keys")).contains("lasting"));
    assert!(restored.kvctl("get lasting -w fields").contains("\"Revision\" : 10000000"));
}

#[tokio::test]
async fn a_member_that_is_stopped_ships_its_last_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &["--backup-log-every=1h"]);
    assert_eq!(kvctl_with_code(&cluster.endpoint(0), "backups now").0, 0);
    let last = write(&cluster.endpoint(0), "put key value");
    assert!(cluster.stop(0).unwrap().success());
    assert_eq!(restored_revision(directory.path(), ""), last);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_log_goes_on_when_the_leader_and_each_writer_die() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(3, directory.path(), &[]);
    wait_shipped(&cluster).await;
    let mut revisions = Vec::new();
    for member in cluster.member_indices() {
        cluster.kill(member).unwrap();
        cluster.leader().await.unwrap();
        revisions.push(write(&cluster.endpoint((member + 1) % 3), "put key value"));
        wait_shipped(&cluster).await;
        assert_eq!(Some(&restored_revision(directory.path(), "")), revisions.last());
        cluster.start_again(member).unwrap();
    }
    for revision in revisions {
        assert_eq!(
            restored_revision(directory.path(), &format!("--revision {revision}")),
            revision
        );
    }
    assert_eq!(names(directory.path()).len(), 2, "one backup and its log");
    assert!(!kvctl(&cluster, "doctor").contains("lost writes"));
}

#[tokio::test]
#[ignore = "slow"]
async fn overlaps_are_accepted_and_a_restore_stops_and_asks_at_a_gap() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut cluster = start_with_log(1, directory, &[]);
    wait_shipped(&cluster).await;
    let (earlier, mut revisions) = (pieces(directory).len(), Vec::new());
    for _ in 0..3 {
        revisions.push(write(&cluster.endpoint(0), "put key value"));
        wait_shipped(&cluster).await;
    }
    cluster.stop(0).unwrap();
    let [first, middle, last] = &pieces(directory)[earlier..] else {
        panic!("{:?}", pieces(directory))
    };
    let contents = [first, middle, last].map(|piece| fs::read(piece).unwrap());
    let mut flipped = contents[1].clone();
    flipped[20] ^= 1;
    let cases = [
        (&flipped[..], "checksum"),
        (&contents[1][..20], "checksum"),
        (&contents[0], "than its name says"),
    ];
    for (content, reason) in cases
        .map(|(content, reason)| (Some(content), reason))
        .into_iter()
        .chain([(None, "lacks the piece")])
    {
        content
            .map_or_else(|| fs::remove_file(middle), |content| fs::write(middle, content))
            .unwrap();
        for options in ["", "--time now"] {
            let (ran, revision) = restore(directory, options);
            assert!(ran.err.contains(reason) && revision.is_none(), "{}", ran.err);
            ran.fails_with(&format!("give --revision {}", revisions[0]));
        }
        assert_eq!(
            restored_revision(directory, &format!("--revision {}", revisions[0])),
            revisions[0]
        );
    }
    let scratch = tempfile::tempdir().unwrap();
    let mut terminal =
        Terminal::start(restore_command(directory, "", &scratch.path().join("asked.db")));
    terminal.wait_for(&format!("Go on with revision {}? [y/N]", revisions[0]));
    terminal.type_line("y");
    assert!(terminal.end().1.success());

    // The member writes the missing entries as one piece, which the old ones then overlap.
    [first, last].iter().for_each(|piece| fs::remove_file(piece).unwrap());
    cluster.start_again(0).unwrap();
    let newest = write(&cluster.endpoint(0), "put key value");
    wait_shipped(&cluster).await;
    [first, middle, last]
        .iter()
        .zip(&contents)
        .for_each(|(piece, content)| fs::write(piece, content).unwrap());
    assert_eq!(restored_revision(directory, ""), newest);
    assert_eq!(restored_revision(directory, &format!("--revision {}", revisions[1])), revisions[1]);
}

#[tokio::test]
async fn the_log_is_encrypted_like_the_backup() {
    if !has_programs(&["age"]) {
        return;
    }
    let (directory, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (identity, public) = restore::age_key(keys.path(), "key");
    let cluster = start_with_log(1, directory.path(), &[&format!("--backup-encrypt-to={public}")]);
    wait_shipped(&cluster).await;
    let revision = write(&cluster.endpoint(0), "put password hunter2");
    wait_shipped(&cluster).await;
    let is_encrypted =
        |piece: &PathBuf| fs::read(piece).unwrap().starts_with(b"age-encryption.org/");
    assert!(pieces(directory.path()).iter().all(is_encrypted));
    assert_eq!(restored_revision(directory.path(), &format!("--identity {identity}")), revision);
}

/// As after an old image of the only member's card was put back. `--force-new-cluster` always begins a
/// timeline.
#[tokio::test]
async fn a_cluster_that_has_lost_entries_does_not_mix_its_log_with_them() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &[]);
    wait_shipped(&cluster).await;
    cluster.stop(0).unwrap();
    let (data, copy) = (cluster.node(0).member_dir(), cluster.node(0).dir().join("copy"));
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    cluster.start_again(0).unwrap();
    (0..5).for_each(|_| drop(kvctl(&cluster, "put lost value")));
    wait_shipped(&cluster).await;
    cluster.stop(0).unwrap();
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).unwrap();
    cluster.start_again(0).unwrap();
    let has_new_timeline = async || (log_folders(directory.path()).len() == 2).then_some(());
    cluster.wait("a new timeline", has_new_timeline).await.unwrap();
    let revision = write(&cluster.endpoint(0), "put kept value");
    wait_shipped(&cluster).await;
    assert_eq!((revision, restored_revision(directory.path(), "")), (2, 2));

    cluster.stop(0).unwrap();
    cluster.node_mut(0).options_mut().args.push("--force-new-cluster".into());
    cluster.start_again(0).unwrap();
    let has_new_timeline = async || (log_folders(directory.path()).len() == 3).then_some(());
    cluster.wait("a timeline after the force", has_new_timeline).await.unwrap();
}

#[tokio::test]
async fn a_log_that_cannot_be_written_is_reported_and_one_before_the_window_is_removed() {
    let (parent, away) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let folder = parent.path().join("backups");
    fs::create_dir(&folder).unwrap();
    let mut cluster = start_with_log(1, &folder, &[]);
    wait_shipped(&cluster).await;
    fs::rename(&folder, &away).unwrap();
    write(&cluster.endpoint(0), "put key value");
    let is_reported = async |wanted| {
        (kvctl(&cluster, "doctor").contains("the log does not follow") == wanted).then_some(())
    };
    cluster.wait("doctor names the failure", async || is_reported(true).await).await.unwrap();
    assert!(!kvctl(&cluster, "backups").contains("can be restored"));
    fs::rename(&away, &folder).unwrap();
    cluster.wait("the failure ends", async || is_reported(false).await).await.unwrap();

    let old = pieces(&folder).remove(0);
    cluster.stop(0).unwrap();
    let keep_one = [
        "--backup-every=2s",
        "--backup-window=1s",
        "--backup-keep-hourly=0",
        "--backup-keep-daily=0",
        "--backup-keep-weekly=0",
    ];
    cluster.node_mut(0).options_mut().args.extend(keep_one.map(str::to_owned));
    cluster.start_again(0).unwrap();
    let is_removed = async || (!old.exists()).then_some(());
    cluster.wait("the log of a removed backup is removed", is_removed).await.unwrap();
}

#[tokio::test]
async fn a_target_that_is_swapped_or_emptied_gets_a_backup_and_the_newest_writes() {
    let parent = tempfile::tempdir().unwrap();
    let [target, first, second] = ["target", "first", "second"].map(|it| parent.path().join(it));
    fs::create_dir(&target).unwrap();
    let cluster = start_with_log(1, &target, &[]);
    let expect_newest = async |what: &str| {
        let written = write(&cluster.endpoint(0), "put key value");
        let has_write = async || (restore(&target, "").1 == Some(written)).then_some(());
        cluster.wait(what, has_write).await.unwrap();
        let is_held =
            |line: &str| line.split(' ').all(|it| !it.ends_with(".db") || Path::new(it).exists());
        let is_true = async || kvctl(&cluster, "backups").lines().all(is_held).then_some(());
        cluster.wait("only files of this target are listed", is_true).await.unwrap();
    };
    expect_newest("the first disk").await;
    fs::rename(&target, &first).and_then(|()| fs::create_dir(&target)).unwrap();
    expect_newest("an empty disk").await;
    fs::rename(&target, &second).and_then(|()| fs::rename(&first, &target)).unwrap();
    expect_newest("the first disk again").await;
    let backups = names(&target).into_iter().filter(|name| name.ends_with(".db"));
    backups.for_each(|name| fs::remove_file(target.join(name)).unwrap());
    expect_newest("a disk that has only the log").await;
    let is_shown =
        async || kvctl(&cluster, "status").contains("restorable: any second").then_some(());
    cluster.wait("the status shows the range", is_shown).await.unwrap();
}

#[tokio::test]
async fn a_lost_piece_is_reported_as_a_gap_and_the_log_begins_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = start_with_log(1, directory.path(), &[]);
    wait_shipped(&cluster).await;
    let lost = pieces(directory.path()).remove(0);
    write(&cluster.endpoint(0), "put key value");
    cluster.stop(0).unwrap();
    fs::remove_file(lost).unwrap();
    cluster.start_again(0).unwrap();
    let is_reported = async || kvctl(&cluster, "doctor").contains("have a gap").then_some(());
    cluster.wait("doctor names the gap", is_reported).await.unwrap();
    let newest = write(&cluster.endpoint(0), "put key value");
    cluster.stop(0).unwrap();
    assert_eq!(restored_revision(directory.path(), ""), newest);
    let listed = run("kvd", &["restore", directory.path().to_str().unwrap(), "--list"]);
    let rows: Vec<_> = listed.lines().skip(1).collect();
    assert!(
        matches!(rows[..], [a, b] if a.ends_with("one backup") && b.contains(" 2-3 ")),
        "{listed}"
    );
}

#[tokio::test]
async fn the_window_outlasts_backups_that_are_not_kept() {
    let directory = tempfile::tempdir().unwrap();
    let keep = ["--backup-keep-hourly=0", "--backup-keep-daily=0", "--backup-keep-weekly=0"];
    let mut cluster =
        start_with_log(1, directory.path(), &[&keep[..], &["--backup-every=1s"]].concat());
    wait_shipped(&cluster).await;
    let good = write(&cluster.endpoint(0), "put key right");
    for _ in 0..4 {
        next_backup(&cluster).await;
    }
    cluster.stop(0).unwrap();
    assert_eq!(restored_revision(directory.path(), &format!("--revision {good}")), good);
    let backups = names(directory.path()).into_iter().filter(|name| name.ends_with(".db"));
    assert!(
        backups.count() <= 4,
        "the base, the next one, the newest, and one that the stop has left"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_member_backs_up_to_its_own_target_although_another_makes_the_scheduled_backups() {
    let [scheduled, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 2)).unwrap();
    for (member, directory, every) in [(0, &scheduled, "1s"), (1, &other, "3s")] {
        let args = format!("--backup-every={every} --backup-log-every=1s --backup-window=1s");
        let to = format!("--backup-to={}", directory.path().display());
        cluster.node_mut(member).options_mut().args =
            args.split(' ').map(str::to_owned).chain([to]).collect();
    }
    cluster.start_all().unwrap();
    assert_eq!(kvctl_with_code(&cluster.endpoint(1), "backups now").0, 0);
    let known = names(other.path());
    let is_new = |name: &String| name.ends_with(".db") && !known.contains(name);
    let has_new = async || names(other.path()).iter().any(is_new).then_some(());
    cluster.wait("a later backup in the second target", has_new).await.unwrap();
}
