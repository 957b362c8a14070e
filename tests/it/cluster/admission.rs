//! Requests that are refused before they are appended to the log, at any member.

use harness::http::HttpRequest;
use harness::machine_faults::{DiskFault, FaultyDisk};
use harness::{Members, targets_kvd};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;
use tonic::Code;

use super::*;

/// Returns a put inside of nested transactions.
fn nested(levels: usize) -> TxnRequest {
    let put = PutRequest { key: b"deep".into(), value: b"value".into(), ..PutRequest::default() };
    let txn =
        |op| TxnRequest { success: vec![RequestOp { request: Some(op) }], ..TxnRequest::default() };
    (1..levels).fold(txn(Op::RequestPut(put)), |inner, _| txn(Op::RequestTxn(inner)))
}

/// A logged command must be decodable, or no member could start again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_too_deeply_nested_transaction_is_refused() {
    let target = Target::from_env().unwrap();
    if !targets_kvd() {
        return;
    }
    let mut cluster = Cluster::start(target, 1).unwrap_or_else(|error| panic!("{error:#}"));
    let mut client = cluster.client(0).await.unwrap();
    let mut passed = 0;
    for levels in 1..=60 {
        match client.kv.txn(nested(levels)).await {
            Ok(_) => passed = levels,
            // From some depth on the request itself cannot be decoded.
            Err(status) => assert!(matches!(status.code(), Code::InvalidArgument | Code::Internal)),
        }
    }
    assert!(passed > 40, "{passed}");
    put(&cluster, 0, "a", "1").await;
    cluster.kill(0).unwrap();
    cluster.start_again(0).unwrap();
    assert_eq!(get(&cluster, 0, "deep").await, Some("value".to_owned()));
}

/// The memory of proposals that wait for the log is limited. Proposals whose clients have given up
/// release it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn abandoned_writes_release_their_memory() {
    const WRITES: usize = 80;
    let large = |number| {
        let (key, value) = (format!("large/{number}").into(), vec![1; 1 << 20]);
        PutRequest { key, value, ..PutRequest::default() }
    };
    if !targets_kvd() {
        return;
    }
    let mut cluster = start_with(default_timers());
    let member = cluster.leader().await.unwrap();
    let others = [(member + 1) % 3, (member + 2) % 3];
    others.iter().for_each(|other| cluster.kill(*other).unwrap());
    let client = cluster.client(member).await.unwrap();
    let mut writes = JoinSet::new();
    for number in 0..WRITES {
        let mut request = Request::new(large(number));
        request.set_timeout(5 * ELECTION_TIMEOUT);
        let mut client = client.clone();
        writes.spawn(async move { client.kv.put(request).await.unwrap_err() });
    }
    // These are more writes than may be in the log without a result.
    writes.join_all().await;
    others.iter().for_each(|other| cluster.spawn(*other).unwrap());
    cluster.leader().await.unwrap();
    let taken = async || client.clone().kv.put(large(WRITES)).await.ok();
    cluster.wait("a large write is taken", taken).await.unwrap();
    cluster.wait_converged().await.unwrap();
}

/// Returns the bytes that a member has written to its log.
fn log_bytes(cluster: &Cluster, member: usize) -> u64 {
    let endpoint = &cluster.endpoints()[member];
    let page = HttpRequest::get(endpoint, "/metrics").send().unwrap().text().unwrap();
    let value = page.lines().find_map(|line| line.strip_prefix("etcd_disk_wal_write_bytes_total "));
    value.unwrap().parse::<f64>().unwrap() as u64
}

/// A follower forgets the proposals whose clients have given up, but the leader still has them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_leader_limits_the_forwarded_writes_that_it_cannot_commit() {
    if !targets_kvd() || !FaultyDisk::is_possible() {
        return;
    }
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let first = log_bytes(&cluster, leader);
    let client = cluster.client(followers[0]).await.unwrap();
    let hung = followers.map(|it| FaultyDisk::of(cluster.node(it), DiskFault::Hangs).unwrap());
    let mut writes = JoinSet::new();
    for _ in 0..20 {
        let mut client = client.clone();
        let put = PutRequest { key: "a".into(), value: vec![1; 1 << 20], ..Default::default() };
        writes.spawn(async move { client.kv.put(put).await.unwrap_err() });
    }
    let written = async || Some(log_bytes(&cluster, leader)).filter(|it| (it - first) >> 20 >= 3);
    let large = cluster.wait("the leader's window is full", written).await.unwrap();
    // Before the large ones time out, because the follower then replaces its silent connection.
    let mut small = client.clone();
    tokio::spawn(async move { put_once(&mut small, "b", "").await });
    let is_written = async || (log_bytes(&cluster, leader) > large).then_some(());
    cluster.wait("a small write passes the large ones", is_written).await.unwrap();
    let answers = writes.join_all().await;
    assert!(answers.iter().any(|status| status.message() == "etcdserver: too many requests"));
    let mebibytes = (log_bytes(&cluster, leader) - first) >> 20;
    assert_eq!(mebibytes, 3, "the window of 4 MiB has room for these");
    drop(hung);
    put(&cluster, followers[0], "a", "1").await;
}

/// The leader's log has to store every write first, so it refuses those of all members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_hands_the_leadership_on() {
    if !targets_kvd() {
        return;
    }
    let mut cluster = start();
    let full = cluster.leader().await.unwrap();
    put(&cluster, full, "a", "1").await;
    cluster.kill(full).unwrap();
    let all_there_is = format!("--disk-reserve-bytes={}", i64::MAX);
    cluster.node_mut(full).options_mut().args.extend([all_there_is, "--leader-priority=1".into()]);
    cluster.start_again(full).unwrap();
    let has_resigned =
        || cluster.node(full).log().contains("disk is full or slow; transferring the leadership");
    // The member may win the election after its restart, and then resigns without being asked.
    if cluster.leader().await.unwrap() != full && !has_resigned() {
        cluster.request_leader_transfer(full).await.unwrap();
    }
    let other = cluster.client((full + 1) % 3).await.unwrap();
    let is_accepted = async || try_put(&mut other.clone(), "b", "1").await.ok();
    cluster.wait("the other members accept puts", is_accepted).await.unwrap();
    assert!(has_resigned());
    let mut client = cluster.client(full).await.unwrap();
    let status = put_once(&mut client, "a", "2").await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded");
    let delete = DeleteRangeRequest { key: b"a".into(), ..DeleteRangeRequest::default() };
    client.kv.delete_range(delete).await.unwrap();
    assert_eq!(get(&cluster, full, "a").await, None);
    cluster.wait_converged().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_leader_ends_the_quota_alarm_of_a_member_that_is_down() {
    if !targets_kvd() {
        return;
    }
    let options = ClusterOptions::stable(Target::Kvd, 3).arg("--quota-backend-bytes=1000000");
    let mut cluster = Cluster::start_with(options).unwrap_or_else(|error| panic!("{error:#}"));
    let leader = cluster.leader().await.unwrap();
    let follower = (leader + 1) % 3;
    let mut client = cluster.client(follower).await.unwrap();
    while put_once(&mut client, "a", &"v".repeat(50_000)).await.is_ok() {}
    let has_warned =
        async || cluster.node(leader).log().contains("90 % of the quota").then_some(());
    cluster.wait("the leader has checked its quota", has_warned).await.unwrap();
    cluster.kill(follower).unwrap();
    let mut client = cluster.client(leader).await.unwrap();
    let delete = DeleteRangeRequest { key: b"a".into(), ..DeleteRangeRequest::default() };
    let revision = client.kv.delete_range(delete).await.unwrap().get_ref().header.unwrap().revision;
    assert_eq!(put_once(&mut client, "b", "").await.unwrap_err().code(), Code::ResourceExhausted);
    client.kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let is_accepted = async || try_put(&mut client.clone(), "b", "").await.ok();
    cluster.wait("a put is accepted", is_accepted).await.unwrap();
}
