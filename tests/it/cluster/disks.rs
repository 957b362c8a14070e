//! Slow disks, and files that are damaged or deleted while their member is stopped.

use std::os::unix::fs::FileExt;

use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Members, STABLE_ELECTION_TIMEOUT, targets_kvd};

use super::*;

fn flip(path: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_slow_follower_does_not_delay_writes() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut test = start_test();
    let follower = (test.cluster.leader().await.unwrap() + 1) % 3;
    let slow = DiskFault::Slow(Duration::from_secs(2));
    let disk = FaultyDisk::of(test.cluster.node(follower), slow).unwrap();
    test.start_clients(ClientOptions { writers: 1, readers: 0, compact: false, ..paced_clients() });
    // The writer waits for each write. If each took as long as the slow disk, the test would exceed
    // its time limit.
    wait_for_writes(&test).await;
    drop(disk);
    check(&mut test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_with_a_slow_disk_transfers_the_leadership() {
    // etcd's leader does not hand over.
    if !FaultyDisk::is_possible() || !targets_kvd() {
        return;
    }
    let mut test = start_test();
    let slow = test.cluster.leader().await.unwrap();
    // Longer than the other members need for a commit, even on a busy machine.
    let fault = DiskFault::Slow(Duration::from_secs(2));
    let slow_disk = FaultyDisk::of(test.cluster.node(slow), fault).unwrap();
    test.start_clients(ClientOptions { compact: false, ..paced_clients() });
    let moved = async || {
        let leader = test.cluster.leader().await.ok()?;
        (leader != slow).then_some(())
    };
    test.cluster.wait("a member with a fast disk leads", moved).await.unwrap();
    assert!(test.cluster.node(slow).log().contains("transferring the leadership"));
    for _ in 0..5 {
        wait_for_writes(&test).await;
        assert_ne!(
            test.cluster.leader().await.unwrap(),
            slow,
            "the slow member does not lead again"
        );
    }
    drop(slow_disk);
    check(&mut test).await;
}

/// Syncs take half an election timeout, as those of the slowest cards do with the default one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn on_slow_disks_each_transfer_takes_one_election() {
    if !FaultyDisk::is_possible() || !targets_kvd() {
        return;
    }
    let mut cluster = Cluster::prepare(three_members()).unwrap();
    cluster.node_mut(2).options_mut().args.push("--leader-priority=-1".to_owned());
    cluster.start_all().unwrap();
    cluster.move_leader(0).await.unwrap();
    let mut test = ClusterTest::new(cluster, random_seed());
    test.start_clients(ClientOptions { compact: false, ..paced_clients() });
    let slow = DiskFault::Slow(STABLE_ELECTION_TIMEOUT / 2);
    let disks = [0, 1, 2].map(|member| FaultyDisk::of(test.cluster.node(member), slow).unwrap());
    test.client_pool().wait_writes(1, Instant::now()).await.unwrap();
    let term = test.cluster.term(0).await.unwrap();

    // The first transfer is on request, and the second by priority.
    test.cluster.request_leader_transfer(2).await.unwrap();
    let handed_on = async || test.cluster.leader().await.ok().filter(|leader| *leader != 2);
    let leader = test.cluster.wait("the arbiter hands the leadership on", handed_on).await.unwrap();
    assert_eq!(test.cluster.term(leader).await.unwrap(), term + 2);
    drop(disks);
    wait_for_writes(&test).await;
    check(&mut test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_rebuilds_its_engine_and_snapshots() {
    // etcd has no such files.
    if !targets_kvd() {
        return;
    }
    let mut test = start_test_with(small_log());
    test.start_clients(paced_clients());
    let leader = test.cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    while snapshots(&test.cluster, follower).len() < 2 {
        wait_for_writes(&test).await;
        snapshots::write_file(&test.cluster, follower).await;
    }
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
        test.cluster.kill(follower).unwrap();
        wait_for_writes(&test).await;
        damage(&test.cluster, follower);
        test.cluster.start_again(follower).unwrap_or_else(|error| panic!("{error:#}"));
        wait_for_writes(&test).await;
    }
    check(&mut test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_damaged_log_error_explains_the_replacement() {
    if !targets_kvd() {
        return;
    }
    let mut test = start_test();
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let id = test.cluster.id(follower).await.unwrap();
    test.cluster.kill(follower).unwrap();
    let wal = test.cluster.node(follower).member_dir().join("wal");
    let mut segments: Vec<PathBuf> =
        fs::read_dir(wal).unwrap().map(|entry| entry.unwrap().path()).collect();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.sort();
    // Damage a part far from the end, because a power failure may leave a torn write at the end.
    flip(&segments[0], 3000);
    test.cluster.spawn(follower).unwrap();
    let status = test.cluster.wait_exit(follower).unwrap();
    // EX_CONFIG: a restart does not help.
    assert_eq!(status.code(), Some(78));
    let log = test.cluster.node(follower).log_tail();
    for expected in [&segments[0].display().to_string(), "member remove", "member add"] {
        assert!(log.contains(expected), "the error lacks {expected}:\n{log}");
    }
    assert!(log.contains(&format!("{id:x}")), "the error lacks the member ID {id:x}:\n{log}");
    wait_for_writes(&test).await;
    test.cluster.replace(follower, leader).await.unwrap_or_else(|error| panic!("{error:#}"));
    wait_for_writes(&test).await;
    check(&mut test).await;
}
