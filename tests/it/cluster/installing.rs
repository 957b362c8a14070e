//! A member takes part in consensus while it installs a snapshot file, however long that takes.

use harness::http::HttpRequest;
use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Members, targets_kvd};

use super::*;

fn is_installing(cluster: &Cluster, member: usize) -> bool {
    let page = HttpRequest::get(&cluster.node(member).endpoint(), "/metrics").send();
    let text = page.and_then(|mut page| page.text()).unwrap_or_default();
    text.lines().any(|line| line == "etcd_server_snapshot_apply_in_progress_total 1")
}

/// The member that installs the snapshot is needed for a quorum, because only one other member
/// runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_installing_a_snapshot_answers_heartbeats_and_votes() {
    // etcd does not log when it installs a snapshot.
    if !targets_kvd() || !FaultyDisk::is_possible() {
        return;
    }
    let mut test = start_test_with(small_log().arg("--election-timeout=1000"));
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    let (late, other) = ((leader + 1) % 3, (leader + 2) % 3);
    test.cluster.kill(late).unwrap();
    wait_for_writes(&test).await;
    test.cluster.wait_purged_without(late).await.unwrap();

    let cluster = &mut test.cluster;
    cluster.cut_off(late);
    cluster.spawn(late).unwrap();
    cluster.id(late).await.unwrap();
    let disk = FaultyDisk::of(cluster.node(late), DiskFault::HangsAtFolders).unwrap();
    cluster.heal();
    let installing = async || is_installing(cluster, late).then_some(());
    cluster.wait("the member installs a snapshot", installing).await.unwrap();

    // A linearizable read needs a heartbeat that a quorum has answered.
    cluster.kill(other).unwrap();
    assert_eq!(get(cluster, leader, "nothing").await, None);
    let term = cluster.term(leader).await.unwrap();
    cluster.kill(leader).unwrap();
    cluster.spawn(other).unwrap();
    assert_eq!(cluster.leader_of(&[other]).await.unwrap(), other);
    assert!(cluster.term(other).await.unwrap() > term);
    assert!(is_installing(cluster, late), "the installation is still in progress");

    drop(disk);
    // A linearizable read waits until the member has applied everything.
    assert_eq!(get(cluster, late, "nothing").await, None);
    cluster.start_again(leader).unwrap();
    wait_for_writes(&test).await;
    check(&mut test).await;
}
