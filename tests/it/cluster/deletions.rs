//! Commands with many keys, which are applied on another thread.

use harness::Members;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::event::EventType;
use tokio_stream::StreamExt as _;
use tonic::Streaming;

use super::*;

const KEYS: usize = 12_800;
const LEASE: i64 = 7;
/// Puts of other keys right after the deletion.
const LATER: usize = 20;

/// Kind, key and revision of an event.
type Change = (EventType, String, i64);

fn key(number: usize) -> String {
    format!("many/{number:05}")
}

/// Puts all keys with the lease. Returns the last revision.
async fn fill(client: &mut Client) -> i64 {
    let put = |number| {
        let put = PutRequest { key: key(number).into(), lease: LEASE, ..PutRequest::default() };
        RequestOp { request: Some(Operation::RequestPut(put)) }
    };
    let mut revision = 0;
    for first in (0..KEYS).step_by(128) {
        let success = (first..first + 128).map(put).collect();
        let done = client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        revision = done.into_inner().header.unwrap().revision;
    }
    revision
}

async fn watch_all(client: &mut Client, start_revision: i64) -> Streaming<WatchResponse> {
    let (key, range_end) = (vec![0], vec![0]);
    let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    client.watch.watch(requests).await.unwrap().into_inner()
}

async fn assert_receives(mut watch: Streaming<WatchResponse>, expected: &[Change]) {
    let mut seen = 0;
    while seen < expected.len() {
        let response = tokio::time::timeout(WAIT_TIMEOUT, watch.message()).await;
        for event in response.unwrap().unwrap().unwrap().events {
            let kv = event.kv.as_ref().unwrap().parse().unwrap();
            let key = String::from_utf8(kv.key.to_vec()).unwrap();
            assert_eq!((event.r#type(), key, kv.mod_revision), expected[seen]);
            seen += 1;
        }
    }
}

enum Way {
    Range,
    Lease,
    Txn { member: usize },
}

fn delete_all(prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: "many/".into(), range_end: "many0".into(), prev_kv }
}

async fn delete_between_puts(client: &mut Client) {
    let put =
        |key: &str| Operation::RequestPut(PutRequest { key: key.into(), ..Default::default() });
    let requests = [put("before"), Operation::RequestDeleteRange(delete_all(true)), put("after")];
    let success = requests.map(|request| RequestOp { request: Some(request) }).into();
    let done = client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    let Some(Response::ResponseDeleteRange(deletion)) = &done.get_ref().responses[1].response
    else {
        panic!("the second operation is the deletion")
    };
    assert_eq!(deletion.deleted, KEYS as i64);
    assert!(
        deletion
            .prev_kvs
            .iter()
            .map(|kv| kv.parse().unwrap().key.to_vec())
            .eq((0..KEYS).map(|number| key(number).into_bytes()))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn later_requests_and_watchers_see_a_large_deletion_whole() {
    let cluster = start();
    let leader = cluster.leader().await.unwrap();
    let mut client = cluster.client(leader).await.unwrap();
    client.lease.lease_grant(LeaseGrantRequest { id: LEASE, ttl: 3600 }).await.unwrap();
    let txn = |member| Way::Txn { member };
    for way in [Way::Range, txn(leader), txn((leader + 1) % 3), Way::Lease] {
        let deleted = fill(&mut client).await + 1;
        let synced = watch_all(&mut client, deleted).await;
        let mut expected: Vec<Change> =
            (0..KEYS).map(|number| (EventType::Delete, key(number), deleted)).collect();
        match way {
            Way::Lease => {
                drop(client.lease.lease_revoke(LeaseRevokeRequest { id: LEASE }).await.unwrap())
            }
            Way::Range => {
                let response = client.kv.delete_range(delete_all(false)).await.unwrap();
                assert_eq!(response.get_ref().deleted, KEYS as i64);
            }
            Way::Txn { member } => {
                delete_between_puts(&mut cluster.client(member).await.unwrap()).await;
                expected.insert(0, (EventType::Put, "before".into(), deleted));
                expected.push((EventType::Put, "after".into(), deleted));
            }
        }
        let resumed = watch_all(&mut client, deleted).await;
        for (number, revision) in (0..LATER).zip(deleted + 1..) {
            let key = format!("other/{number}");
            assert_eq!(put_once(&mut client, &key, "v").await.unwrap(), revision);
            expected.push((EventType::Put, key, revision));
        }
        assert_eq!(get_once(&mut client, &key(KEYS - 1)).await.unwrap(), None);
        assert_receives(synced, &expected).await;
        assert_receives(resumed, &expected).await;
        cluster.wait_converged().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn concurrent_writes_with_long_ranges_see_the_keys_of_their_revision() {
    const WRITERS: usize = 12;
    let cluster = start();
    let mut client = cluster.client(cluster.leader().await.unwrap()).await.unwrap();
    client.lease.lease_grant(LeaseGrantRequest { id: LEASE, ttl: 3600 }).await.unwrap();
    let filled = fill(&mut client).await;
    let mut writers = tokio::task::JoinSet::new();
    for number in 0..WRITERS {
        let one = DeleteRangeRequest { key: key(KEYS - 1 - number).into(), ..Default::default() };
        let DeleteRangeRequest { key, range_end, .. } = delete_all(false);
        let all = RangeRequest { key, range_end, ..Default::default() };
        let requests = [Operation::RequestDeleteRange(one), Operation::RequestRange(all)];
        let success = requests.map(|request| RequestOp { request: Some(request) }).into();
        let mut client = cluster.client(number % 2).await.unwrap();
        writers.spawn(async move {
            client.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap()
        });
    }
    for done in writers.join_all().await {
        let done = done.into_inner();
        let Some(Response::ResponseRange(range)) = &done.responses[1].response else {
            panic!("the second operation is the range")
        };
        let left = KEYS as i64 - (done.header.unwrap().revision - filled);
        assert_eq!((range.kvs.len() as i64, range.count), (left, left));
    }
}
