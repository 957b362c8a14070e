//! Members with an old state of their disk: an SD card that has lost synced writes, or an old copy
//! of a card.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Cluster, EXIT_PERMANENT, Members};
use tempfile::TempDir;

use super::{
    WAIT_TIMEOUT, cluster, cluster_with_default_timers, get, put, wait_for, wait_for_exit,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Copies the data directory of a stopped member.
fn copy_data(cluster: &Cluster, member: usize) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_folder(&cluster.node(member).data_dir(), &copy.path().join("data"));
    copy
}

/// Replaces the data directory by the copy.
fn restore_data(cluster: &Cluster, member: usize, copy: &TempDir) {
    let data_dir = cluster.node(member).data_dir();
    std::fs::remove_dir_all(&data_dir).unwrap();
    copy_folder(&copy.path().join("data"), &data_dir);
}

fn copy_folder(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(status.success(), "cp -a {} {}", from.display(), to.display());
}

/// Returns the indices of the leader and of the two others.
async fn leader_first(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.leader().await.unwrap();
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

#[tokio::test]
async fn a_follower_that_lost_acknowledged_entries_is_replaced() {
    let mut cluster = cluster(3);
    put(&cluster, 0, "old").await;
    cluster.wait_converged().await.unwrap();
    let [leader, follower, other] = leader_first(&cluster).await;
    let id = cluster.id(follower).await.unwrap();
    cluster.stop(follower).unwrap();
    let copy = copy_data(&cluster, follower);
    cluster.start_again(follower).unwrap();
    // Only the leader and the follower get the next entry.
    cluster.stop(other).unwrap();
    put(&cluster, leader, "new").await;
    cluster.kill(follower).unwrap();
    restore_data(&cluster, follower, &copy);
    cluster.spawn(follower).unwrap();
    let log = wait_for_exit(&mut cluster, follower, EXIT_PERMANENT);
    assert!(log.contains("has lost acknowledged writes"), "{log}");
    assert!(log.contains(&format!("kvctl member remove {id:x}")), "{log}");
    let has_logged =
        async || cluster.node(leader).log().contains("has lost acknowledged writes").then_some(());
    cluster.wait("the leader logs the loss", has_logged).await.unwrap();
    // Without the follower there is no majority for an older state.
    cluster.start_again(other).unwrap();
    wait_for(&cluster, other, "new").await;
    cluster.replace(follower, leader).await.unwrap();
    wait_for(&cluster, follower, "new").await;
}

#[tokio::test]
async fn a_member_with_entries_lost_by_the_others_serves_no_reads() {
    let mut cluster = cluster_with_default_timers();
    put(&cluster, 0, "old").await;
    cluster.wait_converged().await.unwrap();
    let [intact, one, two] = leader_first(&cluster).await;
    for member in [one, two] {
        cluster.stop(member).unwrap();
    }
    let copies = [copy_data(&cluster, one), copy_data(&cluster, two)];
    cluster.spawn(one).unwrap();
    cluster.start_again(two).unwrap();
    for value in ["lost 1", "lost 2", "lost 3"] {
        put(&cluster, intact, value).await;
    }
    cluster.wait_converged().await.unwrap();
    let term = cluster.term(intact).await.unwrap();
    for member in [intact, one, two] {
        cluster.kill(member).unwrap();
    }
    restore_data(&cluster, one, &copies[0]);
    restore_data(&cluster, two, &copies[1]);
    cluster.spawn(one).unwrap();
    cluster.start_again(two).unwrap();
    put(&cluster, one, "new").await;
    // Their votes are lost, too. The same leader in the same term could not be distinguished from the
    // earlier one.
    while cluster.term(one).await.unwrap() <= term {
        let leader = cluster.leader_of(&[one, two]).await.unwrap();
        cluster.move_leader(if leader == one { two } else { one }).await.unwrap();
    }
    cluster.spawn(intact).unwrap();
    let log = wait_for_exit(&mut cluster, intact, EXIT_PERMANENT);
    assert!(log.contains("has lost acknowledged writes"), "{log}");
    assert!(log.contains("Nothing was changed"), "{log}");
    assert_eq!(get(&cluster, two).await.unwrap(), "new");
}

/// Two machines with the data of one SD card. The second one has its own address and name in its
/// flags.
#[tokio::test]
async fn a_copy_of_a_running_member_stops() {
    let mut cluster = cluster(3);
    put(&cluster, 0, "1").await;
    cluster.wait_converged().await.unwrap();
    let [original, copy, other] = leader_first(&cluster).await;
    cluster.stop(original).unwrap();
    cluster.stop(copy).unwrap();
    restore_data(&cluster, copy, &copy_data(&cluster, original));
    cluster.start_again(original).unwrap();
    put(&cluster, other, "2").await;
    cluster.spawn(copy).unwrap();
    let log = wait_for_exit(&mut cluster, copy, EXIT_PERMANENT);
    assert!(log.contains("is a copy: member"), "{log}");
    assert!(log.contains("kvctl member add"), "{log}");
    let other_log = cluster.node(original).log_tail();
    assert!(other_log.contains("copy of this member's data directory"), "{other_log}");
    put(&cluster, original, "3").await;
    wait_for(&cluster, other, "3").await;
}

/// The copy starts first, and may lead: it can connect to the others, although they cannot connect
/// to it.
#[tokio::test]
async fn either_a_member_or_its_copy_stops() {
    let mut cluster = cluster(3);
    put(&cluster, 0, "1").await;
    cluster.wait_converged().await.unwrap();
    let [other, original, copy] = leader_first(&cluster).await;
    cluster.stop(original).unwrap();
    cluster.stop(copy).unwrap();
    restore_data(&cluster, copy, &copy_data(&cluster, original));
    cluster.start_again(copy).unwrap();
    cluster.spawn(original).unwrap();
    let mut stopped = None;
    for _ in 0..WAIT_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
        let ended = |member: &usize| cluster.node_mut(*member).try_wait().unwrap().is_some();
        stopped = [original, copy].into_iter().find(ended);
        if stopped.is_some() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let Some(stopped) = stopped else { panic!("both members still run\n{}", cluster.log_tails()) };
    let log = cluster.node(stopped).log_tail();
    assert!(log.contains("the data directory was copied"), "{log}");
    put(&cluster, other, "2").await;
    let left = if stopped == copy { original } else { copy };
    wait_for(&cluster, left, "2").await;
}
