//! Faults under load, with a checker for all answers that the clients have received.

use harness::Members;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_loses_no_acknowledged_writes() {
    let mut trial = trial();
    trial.start_clients(ClientOptions::default());
    wait_for_writes(&trial).await;
    let leader = trial.cluster.leader().await.unwrap();
    trial.cluster.kill(leader).unwrap();
    let first = wait_for_writes(&trial).await;
    eprintln!("first write {first:?} after kill -9 of the leader");
    trial.cluster.start_again(leader).unwrap();
    wait_for_writes(&trial).await;
    check(&mut trial).await;
}

/// Time for which a leader is paused.
const PAUSE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_stay_linearizable_while_a_leader_is_paused() {
    const BOUND_READERS: u64 = 12;
    let mut trial = trial();
    let leader = trial.cluster.leader().await.unwrap();
    // Calls that arrive during the pause are answered right after it, before the old leader can
    // receive a message from the new one.
    trial.start_clients(ClientOptions {
        readers: 4,
        bound_readers: (leader, BOUND_READERS),
        ..ClientOptions::default()
    });
    wait_for_writes(&trial).await;
    trial.client_pool().wait_reads(leader, BOUND_READERS).await;
    let leads = async || match trial.cluster.leader().await.ok()? == leader {
        true => Some(()),
        false => trial.cluster.move_leader(leader).await.err().and(None),
    };
    trial.cluster.wait("the member is the leader", leads).await.unwrap();
    trial.cluster.pause(leader).unwrap();
    let paused = Instant::now();
    let first = wait_for_writes(&trial).await;
    eprintln!("first write {first:?} after SIGSTOP of the leader");
    while paused.elapsed() < PAUSE {
        wait_for_writes(&trial).await;
    }
    trial.cluster.resume(leader).unwrap();
    trial.client_pool().wait_reads(leader, 5 * BOUND_READERS).await;
    wait_for_writes(&trial).await;
    check(&mut trial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_network_partition_loses_no_acknowledged_writes() {
    let mut trial = trial();
    trial.start_clients(ClientOptions::default());
    wait_for_writes(&trial).await;
    let members = trial.cluster.member_indices();
    let leader = trial.cluster.leader().await.unwrap();
    trial.cluster.cut_off(leader);
    let first = wait_for_writes(&trial).await;
    eprintln!("first write {first:?} after the leader was cut off");
    trial.cluster.heal();
    wait_for_writes(&trial).await;
    let leader = trial.cluster.leader().await.unwrap();
    members.clone().filter(|other| *other != leader).for_each(|other| {
        trial.cluster.cut(other, leader);
    });
    let first = wait_for_writes(&trial).await;
    eprintln!("first write {first:?} after messages to the leader were dropped");
    trial.cluster.heal();
    wait_for_writes(&trial).await;
    let leader = trial.cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    trial.cluster.cut_off(follower);
    wait_for_writes(&trial).await;
    trial.cluster.heal();
    wait_for_writes(&trial).await;
    check(&mut trial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_all_members_loses_no_acknowledged_writes() {
    let mut trial = trial();
    for last_is_first in [false, true] {
        trial.start_clients(ClientOptions::default());
        wait_for_writes(&trial).await;
        let mut members: Vec<usize> = trial.cluster.member_indices().collect();
        for member in &members {
            trial.cluster.kill(*member).unwrap();
        }
        if last_is_first {
            members.reverse();
        }
        // The first two members elect a leader, and the third one joins them.
        trial.cluster.spawn(members[0]).unwrap();
        trial.cluster.spawn(members[1]).unwrap();
        trial.cluster.leader().await.unwrap();
        trial.cluster.start_again(members[2]).unwrap();
        wait_for_writes(&trial).await;
        check(&mut trial).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_under_load_delays_writes_only_briefly() {
    let mut trial = trial();
    trial.start_clients(ClientOptions::default());
    wait_for_writes(&trial).await;
    let leader = trial.cluster.leader().await.unwrap();
    for member in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        let started = Instant::now();
        let was_leader = trial.cluster.leader().await.unwrap() == member;
        trial.cluster.stop(member).unwrap();
        let stopped = started.elapsed();
        wait_for_writes(&trial).await;
        let restarted_after = started.elapsed();
        trial.cluster.start_again(member).unwrap();
        wait_for_writes(&trial).await;
        let (at, gap) = trial.client_pool().longest_gap(started);
        let role = if was_leader { "the leader" } else { "a follower" };
        eprintln!(
            "no write for {gap:.0?}, from {at:.0?} on, when {role} was stopped, which took \
             {stopped:.0?}, and started after {restarted_after:.0?}"
        );
    }
    check(&mut trial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lost_its_data_is_replaced() {
    let mut trial = trial();
    trial.start_clients(ClientOptions::default());
    wait_for_writes(&trial).await;
    let leader = trial.cluster.leader().await.unwrap();
    for member in [(leader + 1) % 3, leader] {
        let via = (member + 1) % 3;
        trial.cluster.replace(member, via).await.unwrap_or_else(|error| panic!("{error:#}"));
        wait_for_writes(&trial).await;
    }
    check(&mut trial).await;
    assert_eq!(trial.cluster.members().await.unwrap().len(), 3);
}

/// A member forwards the writes of its clients to the leader, and gets no answer if that leader is
/// lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_writes_are_applied_once_after_a_leader_change() {
    let mut cluster = start();
    let leader = cluster.leader().await.unwrap();
    let other = (leader + 1) % 3;
    put(&cluster, other, "before", "").await;
    let client = cluster.client(other).await.unwrap();
    cluster.pause(leader).unwrap();
    let puts = (0..20).map(|number| {
        let mut client = client.clone();
        // Without a time limit of the client: the election takes several syncs of a busy disk.
        let put = PutRequest { key: format!("key {number}").into(), ..PutRequest::default() };
        tokio::spawn(async move { client.kv.put(put).await })
    });
    let puts: Vec<_> = puts.collect();
    for put in puts {
        put.await.unwrap().unwrap_or_else(|status| panic!("{status}\n{}", cluster.log_tails()));
    }
    // The old leader has received the writes as well, and finds out that it was deposed.
    cluster.resume(leader).unwrap();
    put(&cluster, leader, "after", "").await;
    let mut client = cluster.client(leader).await.unwrap();
    let all =
        RangeRequest { key: b"key".into(), range_end: b"kez".into(), ..RangeRequest::default() };
    let found = client.kv.range(all).await.unwrap().into_inner().kvs;
    let versions: Vec<i64> = found.iter().map(|kv| kv.parse().unwrap().version).collect();
    assert_eq!(versions, [1; 20]);
}
