//! Locks and elections of clients at different members, while the leader of the cluster fails.

use harness::{Members, targets_kvd};
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, RequestOp, TxnRequest, request_op,
};
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};

use super::*;

/// TTL of the leases in seconds: longer than any test.
const TTL: i64 = 600;

async fn grant(cluster: &Cluster, member: usize, id: i64) {
    let mut client = cluster.client(member).await.unwrap();
    client.lease.lease_grant(LeaseGrantRequest { ttl: TTL, id }).await.unwrap();
}

/// Waits until a client's key is in the queue.
async fn queued(cluster: &Cluster, member: usize, key: &str) {
    let is_queued = async || {
        let mut client = cluster.client(member).await.ok()?;
        try_get(&mut client, key).await.ok().flatten()
    };
    cluster.wait("a client waits in the queue", is_queued).await.unwrap();
}

/// Returns the index of the leader, and those of the other members.
async fn leader_and_followers(cluster: &Cluster) -> (usize, [usize; 2]) {
    let leader = cluster.leader().await.unwrap();
    (leader, [(leader + 1) % 3, (leader + 2) % 3])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_passes_between_clients_of_different_members() {
    let mut cluster = start_with(default_timers());
    let (leader, [one, other]) = leader_and_followers(&cluster).await;
    for id in [1, 2, 3] {
        grant(&cluster, one, id).await;
    }
    let lock = |member: usize, lease: i64| {
        let endpoint = cluster.endpoints()[member].clone();
        tokio::spawn(async move {
            let mut client = Client::connect(&endpoint).await.unwrap();
            let request = LockRequest { name: b"name".into(), lease };
            client.lock.lock(request).await.map(|response| response.into_inner().key)
        })
    };
    let lock_key = lock(leader, 1).await.unwrap().unwrap();
    assert_eq!(lock_key, b"name/1");
    let second = lock(one, 2);
    queued(&cluster, other, "name/2").await;
    let third = lock(other, 3);
    queued(&cluster, one, "name/3").await;

    cluster.kill(leader).unwrap();
    let unlock = async || {
        let mut client = cluster.client(other).await.ok()?;
        client.lock.unlock(UnlockRequest { key: lock_key.clone() }).await.ok()
    };
    cluster.wait("the lock is released", unlock).await.unwrap();
    assert_eq!(second.await.unwrap().unwrap(), b"name/2");
    assert!(!third.is_finished(), "two clients hold the lock");
    let revoke = async || {
        let mut client = cluster.client(other).await.ok()?;
        client.lease.lease_revoke(LeaseRevokeRequest { id: 2 }).await.ok()
    };
    cluster.wait("the holder's lease is revoked", revoke).await.unwrap();
    assert_eq!(third.await.unwrap().unwrap(), b"name/3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observers_receive_elections_at_other_members() {
    let cluster = start();
    let (leader, [one, other]) = leader_and_followers(&cluster).await;
    let mut observer = cluster.client(one).await.unwrap();
    let observe = observer.election.observe(LeaderRequest { name: b"name".into() });
    // A server sends nothing, not even headers, before the first response.
    let campaigns = async {
        for (lease, member) in [(1, other), (2, leader)] {
            grant(&cluster, member, lease).await;
            let mut client = cluster.client(member).await.unwrap();
            let value = lease.to_string().into_bytes();
            let request = CampaignRequest { name: b"name".into(), lease, value };
            client.election.campaign(request).await.unwrap();
            if lease == 1 {
                queued(&cluster, leader, "name/1").await;
                client.lease.lease_revoke(LeaseRevokeRequest { id: 1 }).await.unwrap();
            }
        }
    };
    let (responses, ()) = tokio::join!(observe, campaigns);
    let mut responses = responses.unwrap().into_inner();
    let last = tokio::time::timeout(WAIT_TIMEOUT, async {
        loop {
            let kv = responses.message().await.unwrap().expect("the stream continues").kv.unwrap();
            if kv.parse().unwrap().lease == 2 {
                return kv.parse().unwrap();
            }
        }
    });
    assert_eq!(&last.await.expect("no leader was reported in time").value[..], b"2");
}

/// The responses to the reads of the service are large enough to be encoded in parts for a client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_large_value_is_the_only_one() {
    let cluster = start();
    for id in [1, 2] {
        grant(&cluster, 0, id).await;
    }
    let mut client = cluster.client(0).await.unwrap();
    let campaign = |lease, value| CampaignRequest { name: b"name".into(), lease, value };
    client.election.campaign(campaign(1, vec![7; 20_000])).await.unwrap();
    let mut other = client.clone();
    let second = tokio::spawn(async move { other.election.campaign(campaign(2, vec![8])).await });
    queued(&cluster, 0, "name/2").await;
    let leader = client.election.leader(LeaderRequest { name: b"name".into() }).await.unwrap();
    assert_eq!(leader.into_inner().kv.unwrap().parse().unwrap().value.len(), 20_000);
    assert!(!second.is_finished(), "two clients are elected");
    client.lease.lease_revoke(LeaseRevokeRequest { id: 1 }).await.unwrap();
    second.await.unwrap().unwrap();
}

/// A read of so many waiters reserves memory, although it returns one key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lock_with_many_waiters_has_one_holder() {
    let cluster = start();
    let mut client = cluster.client(0).await.unwrap();
    let waiter = |number| {
        let put = PutRequest { key: format!("name/waiter{number}").into(), ..Default::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    for first in (0..3000).step_by(100) {
        let success = (first..first + 100).map(waiter).collect();
        client.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    grant(&cluster, 0, 1).await;
    let mut other = client.clone();
    let request = LockRequest { name: b"name".into(), lease: 1 };
    let lock = tokio::spawn(async move { other.lock.lock(request).await });
    queued(&cluster, 0, "name/1").await;
    let (key, range_end) = ("name/w".into(), "name/x".into());
    let waiters = DeleteRangeRequest { key, range_end, prev_kv: false };
    let deleted = client.kv.delete_range(waiters).await.unwrap().into_inner();
    let locked = lock.await.unwrap().unwrap().into_inner();
    assert!(locked.header.unwrap().revision >= deleted.header.unwrap().revision);
}

/// The client does not cancel its call, as if it had lost its connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_leaves_the_queue_of_a_lock_at_its_deadline() {
    use crate::http2::{DATA, END_STREAM, HEADERS, Http2Connection, call, field, frame};

    let cluster = start();
    for id in [1, 2] {
        grant(&cluster, 0, id).await;
    }
    let mut client = cluster.client(0).await.unwrap();
    client.lock.lock(LockRequest { name: b"name".into(), lease: 1 }).await.unwrap();
    let message = prost::Message::encode_to_vec(&LockRequest { name: b"name".into(), lease: 2 });
    let message = [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], &message[..]].concat();
    let more = b"\x00\x0ccontent-type\x10application/grpc\x00\x0cgrpc-timeout\x021S";
    let head = call(1, "/v3lockpb.Lock/Lock", &[&field(0, 1, "a")[..], more].concat());
    let mut connection = Http2Connection::connect(cluster.node(0));
    connection.send(&[head, frame(DATA, END_STREAM, 1, &message)].concat());
    let ended = tokio::task::spawn_blocking(move || {
        std::iter::repeat_with(|| connection.receive()).find(|frame| frame.kind == HEADERS)
    });
    assert_eq!(ended.await.unwrap().unwrap().flags & END_STREAM, END_STREAM);
    let has_left = async || try_get(&mut client, "name/2").await.ok()?.is_none().then_some(());
    cluster.wait("its key is deleted", has_left).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_without_its_key_is_not_elected() {
    if !targets_kvd() {
        return;
    }
    let cluster = start();
    for id in [1, 2] {
        grant(&cluster, 0, id).await;
    }
    let mut client = cluster.client(0).await.unwrap();
    let campaign = |lease| CampaignRequest { name: b"name".into(), lease, value: Vec::new() };
    client.election.campaign(campaign(1)).await.unwrap();
    let mut election = client.election.clone();
    let second = tokio::spawn(async move { election.campaign(campaign(2)).await });
    queued(&cluster, 0, "name/2").await;
    for id in [2, 1] {
        client.lease.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }
    assert_eq!(second.await.unwrap().unwrap_err().message(), "election: not leader");
}
