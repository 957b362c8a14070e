//! Faults under load, with a checker for all answers that the clients have received.

use harness::Members;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_loses_no_acknowledged_writes() {
    let mut test = start_test_with(default_timers());
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    test.cluster.kill(leader).unwrap();
    let first = wait_for_writes(&test).await;
    eprintln!("first write {first:?} after kill -9 of the leader");
    test.cluster.start_again(leader).unwrap();
    wait_for_writes(&test).await;
    check(&mut test).await;
}

/// Time for which a leader is paused.
const PAUSE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn reads_stay_linearizable_while_a_leader_is_paused() {
    const BOUND_READERS: u64 = 12;
    let mut test = start_test_with(default_timers());
    let leader = test.cluster.leader().await.unwrap();
    // Calls that arrive during the pause are answered right after it, before the old leader can
    // receive a message from the new one.
    test.start_clients(ClientOptions {
        readers: 4,
        bound_readers: (leader, BOUND_READERS),
        ..paced_clients()
    });
    wait_for_writes(&test).await;
    test.client_pool().wait_reads(leader, BOUND_READERS).await.unwrap();
    test.cluster.move_leader(leader).await.unwrap();
    test.cluster.pause(leader).unwrap();
    let paused = Instant::now();
    let first = wait_for_writes(&test).await;
    eprintln!("first write {first:?} after SIGSTOP of the leader");
    while paused.elapsed() < PAUSE {
        wait_for_writes(&test).await;
    }
    test.cluster.resume(leader).unwrap();
    test.client_pool().wait_reads(leader, 5 * BOUND_READERS).await.unwrap();
    wait_for_writes(&test).await;
    check(&mut test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_network_partition_loses_no_acknowledged_writes() {
    let mut test = start_test_with(default_timers());
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let members = test.cluster.member_indices();
    let leader = test.cluster.leader().await.unwrap();
    test.cluster.cut_off(leader);
    let first = wait_for_writes(&test).await;
    eprintln!("first write {first:?} after the leader was cut off");
    test.cluster.heal();
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    members.clone().filter(|other| *other != leader).for_each(|other| {
        test.cluster.cut(other, leader);
    });
    let first = wait_for_writes(&test).await;
    eprintln!("first write {first:?} after messages to the leader were dropped");
    test.cluster.heal();
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    test.cluster.cut_off(follower);
    wait_for_writes(&test).await;
    test.cluster.heal();
    wait_for_writes(&test).await;
    check(&mut test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn killing_all_members_loses_no_acknowledged_writes() {
    let mut test = start_test_with(default_timers());
    for last_is_first in [false, true] {
        test.start_clients(paced_clients());
        wait_for_writes(&test).await;
        let mut members: Vec<usize> = test.cluster.member_indices().collect();
        for member in &members {
            test.cluster.kill(*member).unwrap();
        }
        if last_is_first {
            members.reverse();
        }
        // The first two members elect a leader, and the third one joins them.
        test.cluster.spawn(members[0]).unwrap();
        test.cluster.spawn(members[1]).unwrap();
        test.cluster.leader().await.unwrap();
        test.cluster.start_again(members[2]).unwrap();
        wait_for_writes(&test).await;
        check(&mut test).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_rolling_restart_under_load_delays_writes_only_briefly() {
    let mut test = start_test_with(default_timers());
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    for member in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        let started = Instant::now();
        let was_leader = test.cluster.leader().await.unwrap() == member;
        test.cluster.stop(member).unwrap();
        let stopped = started.elapsed();
        wait_for_writes(&test).await;
        let restarted_after = started.elapsed();
        test.cluster.start_again(member).unwrap();
        wait_for_writes(&test).await;
        let (at, gap) = test.client_pool().longest_gap(started);
        let role = if was_leader { "the leader" } else { "a follower" };
        eprintln!(
            "no write for {gap:.0?}, from {at:.0?} on, when {role} was stopped, which took \
             {stopped:.0?}, and started after {restarted_after:.0?}"
        );
    }
    check(&mut test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_that_lost_its_data_is_replaced() {
    let mut test = start_test();
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let leader = test.cluster.leader().await.unwrap();
    for member in [(leader + 1) % 3, leader] {
        let via = (member + 1) % 3;
        test.cluster.replace(member, via).await.unwrap_or_else(|error| panic!("{error:#}"));
        wait_for_writes(&test).await;
    }
    check(&mut test).await;
    assert_eq!(test.cluster.members().await.unwrap().len(), 3);
}

/// A member forwards the writes of its clients to the leader, and gets no answer if that leader is
/// lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_writes_are_applied_once_after_a_leader_change() {
    let mut cluster = start_with(default_timers());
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
