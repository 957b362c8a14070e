//! `--leader-priority`: an arbiter votes and may win an election, and then hands the leadership on.

use harness::machine_faults::{DiskFault, FaultyDisk};
use proto::etcdserverpb::WatchRequest;

use super::*;

const ARBITER: usize = 2;

fn start_with_arbiter() -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 3)).unwrap();
    cluster.node_mut(ARBITER).options_mut().args.push("--leader-priority=-1".to_owned());
    cluster.start_all().unwrap();
    cluster
}

/// Returns the leader, when it is not the arbiter.
async fn other_leader(cluster: &Cluster) -> usize {
    let leader = async || cluster.leader().await.ok().filter(|leader| *leader != ARBITER);
    cluster.wait("the arbiter does not lead", leader).await.unwrap()
}

fn transfers(cluster: &Cluster, member: usize) -> usize {
    cluster.node(member).log().matches("a higher --leader-priority").count()
}

/// Only the arbiter has the last write, so only it can win.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_arbiter_wins_an_election_and_hands_the_leadership_on() {
    let mut cluster = start_with_arbiter();
    let first = other_leader(&cluster).await;
    let second = 1 - first;
    cluster.kill(second).unwrap();
    put(&cluster, first, "key", "acknowledged").await;
    cluster.kill(first).unwrap();
    let before = transfers(&cluster, ARBITER);

    cluster.start_again(second).unwrap();
    assert_eq!(other_leader(&cluster).await, second);
    assert!(transfers(&cluster, ARBITER) > before);
    assert_eq!(get(&cluster, second, "key").await.as_deref(), Some("acknowledged"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_higher_priority_leads_again_after_its_return() {
    let mut cluster = start_with_arbiter();
    cluster.stop(0).unwrap();
    cluster.node_mut(0).options_mut().args.push("--leader-priority=1".to_owned());
    put(&cluster, 1, "key", "value").await;
    cluster.start_again(0).unwrap();
    let leads = async || (cluster.leader().await.ok()? == 0).then_some(());
    cluster.wait("the preferred member leads", leads).await.unwrap();
}

/// The member still answers while it waits for the client of the watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preferred_leader_that_stops_does_not_get_the_leadership_back() {
    let mut cluster = Cluster::prepare(ClusterOptions::stable(Target::Kvd, 3)).unwrap();
    cluster.node_mut(0).options_mut().args.push("--leader-priority=1".to_owned());
    cluster.start_all().unwrap();
    let leads = async || (cluster.leader().await.ok()? == 0).then_some(());
    cluster.wait("the preferred member leads", leads).await.unwrap();
    // A member that has just started has made no transfer, and so does not pause before the next.
    for other in [1, 2] {
        cluster.stop(other).unwrap();
        cluster.start_again(other).unwrap();
    }
    cluster.wait_converged().await.unwrap();
    let _watch = cluster
        .client(0)
        .await
        .unwrap()
        .watch
        .watch(tokio_stream::pending::<WatchRequest>())
        .await
        .unwrap();
    let before = [1, 2].map(|member| transfers(&cluster, member));
    cluster.stop(0).unwrap();
    put(&cluster, 1, "key", "value").await;
    assert_eq!([1, 2].map(|member| transfers(&cluster, member)), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_preferred_leader_with_a_hung_disk_resigns() {
    if !FaultyDisk::is_possible() {
        return;
    }
    let mut cluster = Cluster::prepare(ClusterOptions::new(Target::Kvd, 3)).unwrap();
    cluster.node_mut(0).options_mut().args.push("--leader-priority=1".to_owned());
    cluster.start_all().unwrap();
    let leads = async || (cluster.leader().await.ok()? == 0).then_some(());
    cluster.wait("the preferred member leads", leads).await.unwrap();
    let hung_id = cluster.id(0).await.unwrap();
    let _hung = FaultyDisk::of(cluster.node(0), DiskFault::Hangs).unwrap();
    put(&cluster, 1, "key", "first").await;
    let resigned =
        async || (![0, hung_id].contains(&cluster.status(1).await?.leader)).then_some(());
    cluster.wait("a member with a lower priority leads", resigned).await.unwrap();
    put(&cluster, 2, "key", "second").await;
}
