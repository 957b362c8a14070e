//! Elections after a start, after a pause of the leader, and among members whose disks need longer
//! for a sync than the election timeout.

use harness::Members;
use harness::machine_faults::{DiskFault, FaultyDisk};

use super::*;

/// Duration of a sync at the members that remain when the leader dies: longer than a candidate with
/// a fast disk waits for votes, and longer than a leader may be silent.
const SYNC: Duration = Duration::from_millis(1500);
const WRITES: usize = 5;

async fn a_leader_is_elected(options: ClusterOptions) {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    let leader = cluster.leader().await.unwrap();
    let rest: Vec<usize> = cluster.member_indices().filter(|member| *member != leader).collect();
    let slow =
        |member: &usize| FaultyDisk::of(cluster.node(*member), DiskFault::Slow(SYNC)).unwrap();
    let _disks: Vec<FaultyDisk> = rest.iter().map(slow).collect();
    cluster.kill(leader).unwrap();
    for number in 0..WRITES {
        put(&cluster, rest[number % rest.len()], "key", "value").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn two_members_elect_a_leader_however_slow_their_disks_are() {
    a_leader_is_elected(ClusterOptions::new(Target::from_env().unwrap(), 3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn four_members_elect_a_leader_however_slow_their_disks_are() {
    a_leader_is_elected(ClusterOptions::new(Target::from_env().unwrap(), 5)).await;
}

/// A slow machine only makes the wait longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_tick_advance_a_restarted_cluster_waits_a_whole_election_timeout() {
    let options = ClusterOptions::new(Target::from_env().unwrap(), 3)
        .arg("--election-timeout=5000")
        .arg("--initial-election-tick-advance=false");
    let mut cluster = Cluster::start_with(options).unwrap();
    cluster.leader().await.unwrap();
    cluster.member_indices().for_each(|member| cluster.kill(member).unwrap());
    let start = Instant::now();
    cluster.start_all().unwrap();
    cluster.leader().await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(5), "a leader after {:?}", start.elapsed());
}

/// The pause is longer than the lease of openraft's leader, which is 0.7 election timeouts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_paused_for_less_than_an_election_timeout_stays_the_leader() {
    let options = ClusterOptions::new(Target::from_env().unwrap(), 3);
    let mut cluster = Cluster::start_with(options.arg("--election-timeout=5000")).unwrap();
    let leader = cluster.leader().await.unwrap();
    put(&cluster, leader, "a", "1").await;
    let term = cluster.term(leader).await.unwrap();
    let paused = Instant::now();
    cluster.pause(leader).unwrap();
    tokio::time::sleep(Duration::from_millis(3600)).await;
    cluster.resume(leader).unwrap();
    // A busy machine may make the pause so long that an election is right.
    let is_short = paused.elapsed() < Duration::from_secs(4);
    put(&cluster, leader, "a", "2").await;
    assert!(cluster.term(leader).await.unwrap() == term || !is_short, "{}", cluster.log_tails());
}
