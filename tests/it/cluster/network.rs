//! Network partitions, and damaged messages between members.

use harness::{Members, NetworkFault, STABLE_ELECTION_TIMEOUT, targets_kvd};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio_stream::StreamExt;
use tonic::Code;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_serves_reads_and_writes() {
    let cluster = start();
    for member in cluster.member_indices() {
        let value = member.to_string();
        put(&cluster, member, "a", &value).await;
        for reader in cluster.member_indices() {
            assert_eq!(get(&cluster, reader, "a").await, Some(value.clone()));
        }
    }
    assert_eq!(cluster.wait_converged().await.unwrap(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_partitioned_follower_returns_without_an_election() {
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    put(&cluster, leader, "a", "1").await;
    let term = cluster.term(leader).await.unwrap();
    cluster.cut_off(follower);
    // The follower notices that it has lost its leader.
    let has_no_leader = async || (cluster.status(follower).await?.leader == 0).then_some(());
    cluster.wait("the follower has no leader", has_no_leader).await.unwrap();
    let mut writer = cluster.client(follower).await.unwrap();
    let mut reader = cluster.client(follower).await.unwrap();
    let (write, read) = tokio::join!(try_put(&mut writer, "a", "2"), try_get(&mut reader, "a"));
    assert!(write.is_err(), "the member has no quorum");
    assert!(read.is_err(), "a read needs a quorum");
    put(&cluster, leader, "a", "3").await;
    cluster.heal();
    assert_eq!(
        cluster.leader().await.unwrap(),
        leader,
        "no member had a reason to elect another leader"
    );
    assert_eq!(get(&cluster, follower, "a").await, Some("3".to_owned()));
    cluster.wait_converged().await.unwrap();
    for member in cluster.member_indices() {
        assert_eq!(cluster.term(member).await.unwrap(), term, "pre-vote keeps the term");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_leader_steps_down() {
    let cluster = start_with(default_timers());
    let old = cluster.leader().await.unwrap();
    put(&cluster, old, "a", "1").await;
    let others: Vec<usize> = cluster.member_indices().filter(|member| *member != old).collect();
    cluster.cut_off(old);
    let mut client = cluster.client(old).await.unwrap();
    assert!(try_put(&mut client, "a", "lost").await.is_err(), "the member has no quorum");
    let new = cluster.leader_of(&others).await.unwrap();
    put(&cluster, new, "a", "2").await;
    assert!(try_get(&mut client, "a").await.is_err(), "a read needs a quorum");
    let stepped_down = async || (cluster.status(old).await?.leader == 0).then_some(());
    cluster.wait("the old leader steps down", stepped_down).await.unwrap();
    cluster.heal();
    cluster.leader().await.unwrap();
    assert_eq!(get(&cluster, old, "a").await, Some("2".to_owned()));
    cluster.wait_converged().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_that_receives_no_messages_is_replaced() {
    let cluster = start_with(default_timers());
    let old = cluster.leader().await.unwrap();
    put(&cluster, old, "a", "1").await;
    let others: Vec<usize> = cluster.member_indices().filter(|member| *member != old).collect();
    // The leader's heartbeats arrive, but the answers do not.
    for other in &others {
        cluster.cut(*other, old);
    }
    let new = cluster.leader_of(&others).await.unwrap();
    put(&cluster, new, "a", "2").await;
    let mut client = cluster.client(old).await.unwrap();
    let stale = try_get(&mut client, "a").await;
    assert!(stale.is_err(), "the member has no quorum, but reads {stale:?}");
    cluster.heal();
    cluster.leader().await.unwrap();
    assert_eq!(get(&cluster, old, "a").await, Some("2".to_owned()));
    cluster.wait_converged().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_send_messages_is_replaced() {
    let cluster = start_with(default_timers());
    let old = cluster.leader().await.unwrap();
    put(&cluster, old, "a", "1").await;
    let others: Vec<usize> = cluster.member_indices().filter(|member| *member != old).collect();
    for other in &others {
        cluster.cut(old, *other);
    }
    let new = cluster.leader_of(&others).await.unwrap();
    put(&cluster, new, "a", "2").await;
    let mut client = cluster.client(old).await.unwrap();
    let stale = try_get(&mut client, "a").await;
    assert!(stale.is_err() || stale.as_ref().is_ok_and(|value| value.as_deref() == Some("2")));
    cluster.heal();
    cluster.leader().await.unwrap();
    assert_eq!(get(&cluster, old, "a").await, Some("2".to_owned()));
    cluster.wait_converged().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_returns_no_stale_reads() {
    const READERS: usize = 32;
    let mut cluster = start_with(default_timers());
    let old = cluster.leader().await.unwrap();
    put(&cluster, old, "a", "1").await;
    let mut readers = Vec::new();
    for _ in 0..READERS {
        let mut reader = cluster.client(old).await.unwrap();
        assert_eq!(get_once(&mut reader, "a").await.unwrap().as_deref(), Some("1"));
        readers.push(reader);
    }
    cluster.pause(old).unwrap();
    // No member can inform the old leader of its replacement.
    cluster.cut_off(old);
    let others: Vec<usize> = cluster.member_indices().filter(|member| *member != old).collect();
    let new = cluster.leader_of(&others).await.unwrap();
    put(&cluster, new, "a", "2").await;
    let reads: Vec<_> = readers
        .into_iter()
        .map(|mut reader| tokio::spawn(async move { try_get(&mut reader, "a").await }))
        .collect();
    // The requests wait in the sockets of the old leader. When it reads them, it still considers
    // itself the leader.
    tokio::time::sleep(ELECTION_TIMEOUT / 2).await;
    cluster.resume(old).unwrap();
    for read in reads {
        let read = read.await.unwrap();
        assert!(read.is_err(), "the member has no quorum, but reads {read:?}");
    }
    cluster.heal();
    assert_eq!(get(&cluster, old, "a").await, Some("2".to_owned()));
    cluster.wait_converged().await.unwrap();
}

/// Returns a request with etcd's metadata `hasleader`: it must fail if the member has no leader.
fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn requests_that_require_a_leader_fail_without_one() {
    const NO_LEADER: &str = "etcdserver: no leader";
    let cluster = start_with(default_timers());
    let leader = cluster.leader().await.unwrap();
    let member = (leader + 1) % 3;
    put(&cluster, member, "a", "1").await;
    let mut client = cluster.client(member).await.unwrap();
    let local = || RangeRequest { key: b"a".into(), serializable: true, ..RangeRequest::default() };
    let create = WatchCreateRequest { key: b"a".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watch = || tokio_stream::once(create.clone()).chain(tokio_stream::pending());
    client.kv.range(require_leader(local())).await.unwrap();
    let mut requires_leader =
        client.watch.watch(require_leader(watch())).await.unwrap().into_inner();
    let mut plain_watch = client.watch.watch(watch()).await.unwrap().into_inner();
    assert!(requires_leader.message().await.unwrap().unwrap().created);
    assert!(plain_watch.message().await.unwrap().unwrap().created);
    cluster.cut_off(member);
    let has_no_leader = async || (cluster.status(member).await?.leader == 0).then_some(());
    cluster.wait("the follower has no leader", has_no_leader).await.unwrap();

    client.kv.range(local()).await.unwrap();
    let status = client.kv.range(require_leader(local())).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER));
    let status = client.watch.watch(require_leader(watch())).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER));
    let status = requires_leader.message().await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER));
    // A request without the metadata waits, and fails after a timeout without an effect.
    let write = PutRequest { key: b"b".into(), ..PutRequest::default() };
    let status = client.kv.put(write).await.unwrap_err();
    let error = (status.code(), status.message());
    assert_eq!(error, (Code::DeadlineExceeded, "context deadline exceeded"));
    let status = client.kv.range(RangeRequest { serializable: false, ..local() }).await;
    let status = status.unwrap_err();
    let error = (status.code(), status.message());
    assert_eq!(error, (Code::Unavailable, "etcdserver: request timed out"));

    cluster.heal();
    put(&cluster, leader, "a", "2").await;
    let events = plain_watch.message().await.unwrap().unwrap().events;
    assert_eq!(events.len(), 1);
    assert_eq!(get(&cluster, member, "b").await, None);
    cluster.wait_converged().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_cut_off_from_the_leader_starts_no_election() {
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    put(&cluster, leader, "a", "1").await;
    let term = cluster.term(leader).await.unwrap();
    cluster.cut(leader, follower);
    // The third member still receives heartbeats, so it rejects the follower's pre-vote.
    let has_no_leader = async || (cluster.status(follower).await?.leader == 0).then_some(());
    cluster.wait("the follower has no leader", has_no_leader).await.unwrap();
    let started = Instant::now();
    while started.elapsed() < 2 * STABLE_ELECTION_TIMEOUT {
        put(&cluster, leader, "a", "2").await;
        assert_eq!(cluster.term(leader).await.unwrap(), term, "pre-vote keeps the term");
    }
    cluster.heal();
    assert_eq!(cluster.leader().await.unwrap(), leader);
    assert_eq!(get(&cluster, follower, "a").await, Some("2".to_owned()));
    cluster.wait_converged().await.unwrap();
}

/// Changes some of the messages from and to a member. No member may accept a changed message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn damaged_messages_are_rejected() {
    const TIMES: usize = 5;
    // etcd's members rely on TCP's checksum.
    if !targets_kvd() {
        return;
    }
    let mut test = start_test_with(default_timers());
    test.start_clients(paced_clients());
    wait_for_writes(&test).await;
    let follower = (test.cluster.leader().await.unwrap() + 1) % 3;
    test.cluster.add_fault(follower, NetworkFault::Corruption(100));
    for _ in 0..TIMES {
        wait_for_writes(&test).await;
    }
    test.cluster.heal();
    for member in test.cluster.member_indices() {
        let ended = test.cluster.ended(member).unwrap();
        assert!(ended.is_none(), "{}", test.cluster.log_tails());
    }
    check(&mut test).await;
}

/// If a window update was damaged, the sender may send no more data, but the connection still
/// answers pings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_connection_with_an_exhausted_window_is_replaced() {
    const WRITES: usize = 30;
    if !targets_kvd() {
        return;
    }
    let cluster = start_with(default_timers());
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    cluster.add_fault_between(follower, leader, NetworkFault::WindowExhaustion);
    let big = "v".repeat(100 << 10);
    let is_left_behind = async || {
        let before = cluster.status(follower).await?.raft_applied_index;
        for _ in 0..WRITES {
            put(&cluster, leader, "a", &big).await;
        }
        (cluster.status(follower).await?.raft_applied_index == before).then_some(())
    };
    cluster.wait("a follower gets no more entries", is_left_behind).await.unwrap();
    cluster.heal();
    cluster.wait_converged().await.unwrap();
}

/// The proxy passes on 64 KiB after each delay, so a ping waits for seconds behind an entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_on_a_slow_link_gets_a_large_entry() {
    let cluster = start_with(default_timers());
    let leader = cluster.leader().await.unwrap();
    let delay = NetworkFault::Delay(Duration::from_millis(200));
    cluster.add_fault_between(leader, (leader + 1) % 3, delay);
    put(&cluster, leader, "a", &"v".repeat(1 << 20)).await;
    cluster.wait_converged().await.unwrap();
}
