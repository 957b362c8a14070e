//! Slow disks, and files that are damaged or deleted while their member is stopped.

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::Command;

use harness::Members;
use harness::machine_faults::{DiskFault, FaultyDisk};

use super::*;

/// Command that delays the return of each sync. `-D` keeps the server a child of this process.
fn slow_disk(millis: u32) -> Vec<String> {
    let inject = format!("inject=fdatasync,fsync:delay_exit={}", millis * 1000);
    let trace = "trace=fdatasync,fsync";
    ["strace", "-D", "-f", "-q", "--seccomp-bpf", "-e", trace, "-e", &inject, "-o", "/dev/null"]
        .map(str::to_owned)
        .to_vec()
}

pub(super) fn can_slow_disks() -> bool {
    let found = Command::new("strace").arg("-V").output().is_ok();
    if !found {
        let _ = writeln!(std::io::stderr(), "skipped: there is no strace");
    }
    found
}

fn flip(path: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_follower_does_not_delay_writes() {
    if !can_slow_disks() || !FaultyDisk::is_possible() {
        return;
    }
    let mut trial = trial();
    let follower = (trial.cluster.leader().await.unwrap() + 1) % 3;
    let slow = DiskFault::Slow(Duration::from_secs(2));
    let disk = FaultyDisk::of(trial.cluster.node(follower), slow).unwrap();
    trial.start_clients(ClientOptions {
        writers: 1,
        readers: 0,
        compact: false,
        ..ClientOptions::default()
    });
    // The writer waits for each write. If each took as long as the slow disk, the test would exceed
    // its time limit.
    wait_for_writes(&trial).await;
    drop(disk);
    check(&mut trial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_slow_disk_transfers_the_leadership() {
    let target = Target::from_env().unwrap();
    // etcd's leader does not hand over.
    if !can_slow_disks() || target == Target::Etcd {
        return;
    }
    let mut trial = trial();
    let slow = trial.cluster.leader().await.unwrap();
    trial.cluster.stop(slow).unwrap();
    trial.cluster.node_mut(slow).options_mut().wrapper = slow_disk(200);
    trial.cluster.start_again(slow).unwrap();
    trial.cluster.leader().await.unwrap();
    trial.cluster.move_leader(slow).await.unwrap();
    let started = Instant::now();
    trial.start_clients(ClientOptions { compact: false, ..ClientOptions::default() });
    let moved = async || {
        let leader = trial.cluster.leader().await.ok()?;
        (leader != slow).then_some(())
    };
    trial.cluster.wait("a member with a fast disk leads", moved).await.unwrap();
    eprintln!("a leader that syncs in 200 ms handed over after {:?}", started.elapsed());
    for _ in 0..5 {
        wait_for_writes(&trial).await;
        assert_ne!(
            trial.cluster.leader().await.unwrap(),
            slow,
            "the slow member does not lead again"
        );
    }
    check(&mut trial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_rebuilds_its_engine_and_snapshots() {
    // etcd has no such files.
    if Target::from_env().unwrap() == Target::Etcd {
        return;
    }
    let mut trial = trial_with(small_log());
    trial.start_clients(ClientOptions::default());
    let leader = trial.cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let written = async || (snapshots(&trial.cluster, follower).len() > 1).then_some(());
    trial.cluster.wait("the follower has two snapshot files", written).await.unwrap();
    let damages: [fn(&Cluster, usize); 4] = [
        |cluster, member| fs::remove_dir_all(cluster.node(member).member_dir().join("db")).unwrap(),
        |cluster, member| fs::remove_file(snapshots(cluster, member).last().unwrap()).unwrap(),
        |cluster, member| flip(snapshots(cluster, member).last().unwrap(), 5000),
        |cluster, member| {
            let db = cluster.node(member).member_dir().join("db");
            fs::write(db.join("metadata/damage"), "not of the engine").unwrap();
        },
    ];
    for damage in damages {
        trial.cluster.kill(follower).unwrap();
        wait_for_writes(&trial).await;
        damage(&trial.cluster, follower);
        trial.cluster.start_again(follower).unwrap_or_else(|error| panic!("{error:#}"));
        wait_for_writes(&trial).await;
    }
    check(&mut trial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_error_explains_the_replacement() {
    if Target::from_env().unwrap() == Target::Etcd {
        return;
    }
    let mut trial = trial();
    trial.start_clients(ClientOptions::default());
    wait_for_writes(&trial).await;
    let leader = trial.cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let id = trial.cluster.id(follower).await.unwrap();
    trial.cluster.kill(follower).unwrap();
    let wal = trial.cluster.node(follower).member_dir().join("wal");
    let mut segments: Vec<PathBuf> =
        fs::read_dir(wal).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.sort();
    // Damage a part far from the end, because a power failure may leave a torn write at the end.
    flip(&segments[0], 3000);
    trial.cluster.spawn(follower).unwrap();
    let status = trial.cluster.wait_exit(follower).unwrap();
    // EX_CONFIG: a restart does not help.
    assert_eq!(status.code(), Some(78));
    let log = trial.cluster.node(follower).log_tail();
    for expected in [&segments[0].display().to_string(), "member remove", "member add"] {
        assert!(log.contains(expected), "the error lacks {expected}:\n{log}");
    }
    assert!(log.contains(&format!("{id:x}")), "the error lacks the member ID {id:x}:\n{log}");
    wait_for_writes(&trial).await;
    trial.cluster.replace(follower, leader).await.unwrap_or_else(|error| panic!("{error:#}"));
    wait_for_writes(&trial).await;
    check(&mut trial).await;
}
