//! Queue of keys under a prefix: requests to join it, to wait in it and to leave it.

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as OpResponse;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::event::EventType;
use proto::{EncodedKeyValue, KeyValue};
use store::mutants::{Bug, injected};
use tonic::Status;

use super::local_client::LocalClient;

/// Returns the prefix of all keys of a name.
pub(super) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Returns the end of the range of a prefix that ends in a slash.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let (_, name) = prefix.split_last().expect("a prefix ends in a slash");
    [name, b"0"].concat()
}

/// Returns a client's key: its lease in hex, with a sign if it is negative, as Go writes it.
pub(super) fn key_of(prefix: &[u8], lease: i64) -> Vec<u8> {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat()
}

/// Returns a request for the oldest key of a prefix.
pub(super) fn oldest(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: prefix.to_vec(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Returns a comparison that holds if the key was created at this revision. 0: the key does not exist.
pub(super) fn created_at(key: &[u8], revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.to_vec(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

pub(super) fn get(key: &[u8]) -> RangeRequest {
    RangeRequest { key: key.to_vec(), ..RangeRequest::default() }
}

pub(super) fn put(key: &[u8], value: &[u8], lease: i64) -> Op {
    let (key, value) = (key.to_vec(), value.to_vec());
    Op::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
}

/// Returns a transaction with one comparison.
pub(super) fn txn(
    compare: Compare,
    success: impl IntoIterator<Item = Op>,
    failure: impl IntoIterator<Item = Op>,
) -> TxnRequest {
    let ops = |op| RequestOp { request: Some(op) };
    TxnRequest {
        compare: vec![compare],
        success: success.into_iter().map(ops).collect(),
        failure: failure.into_iter().map(ops).collect(),
    }
}

/// Returns the first pair that the operation at `index` of a transaction has read.
pub(super) fn read_at(response: &TxnResponse, index: usize) -> Option<KeyValue> {
    match &response.responses.get(index)?.response {
        Some(OpResponse::ResponseRange(range)) => first(range),
        _ => None,
    }
}

pub(super) fn first(range: &RangeResponse) -> Option<KeyValue> {
    // The store has encoded these pairs, so they can be decoded.
    range.kvs.first().and_then(|kv: &EncodedKeyValue| kv.parse().ok())
}

pub(super) fn revision(response: &TxnResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// Waits until no key of the prefix is left that was created before `revision`. It watches only the
/// newest of them, so that each deletion wakes one client.
pub(super) async fn wait_turn(
    client: &LocalClient,
    prefix: &[u8],
    revision: i64,
) -> Result<(), Status> {
    loop {
        let before = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: revision - 1,
            ..oldest(prefix)
        };
        let range = client.range(before).await?;
        let Some(newest) = first(&range).filter(|_| !injected(Bug::LocksWithoutWaiting)) else {
            return Ok(());
        };
        let read_at = range.header.map_or(0, |header| header.revision);
        let mut changes = client.watch_keys(newest.key.to_vec(), Vec::new(), read_at);
        loop {
            let (_, response) = changes.next().await?;
            if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
                break;
            }
        }
    }
}

/// Key of a client that waits in the queue. It is deleted if the client gives up.
pub(super) struct WaiterKeyGuard {
    client: LocalClient,
    key: Vec<u8>,
    /// The key is deleted only if it was created at this revision. `None`: in any case.
    created: Option<i64>,
    is_waiting: bool,
}

impl WaiterKeyGuard {
    pub(super) fn new(client: &LocalClient, key: &[u8], created: Option<i64>) -> Self {
        Self { client: client.clone(), key: key.to_vec(), created, is_waiting: true }
    }

    /// Ends the wait and keeps the key.
    pub(super) fn keep(mut self) {
        self.is_waiting = false;
    }

    /// Ends the wait and deletes the key.
    pub(super) async fn leave(mut self) {
        self.is_waiting = false;
        leave(&self.client, &self.key, self.created).await;
    }
}

impl Drop for WaiterKeyGuard {
    fn drop(&mut self) {
        if self.is_waiting {
            let (client, key, created) =
                (self.client.clone(), std::mem::take(&mut self.key), self.created);
            tokio::spawn(async move { leave(&client, &key, created).await });
        }
    }
}

async fn leave(client: &LocalClient, key: &[u8], created: Option<i64>) {
    let deleted = match created {
        None => client.delete(key.to_vec()).await.map(drop),
        Some(revision) => client.txn(delete_if_created_at(key, revision)).await.map(drop),
    };
    if let Err(status) = deleted {
        // The key is deleted when its lease expires.
        tracing::debug!(
            error = status.message(),
            "the key of a canceled request stays in the queue"
        );
    }
}

/// Returns a transaction that deletes the key if it was created at this revision.
pub(super) fn delete_if_created_at(key: &[u8], created: i64) -> TxnRequest {
    let delete =
        proto::etcdserverpb::DeleteRangeRequest { key: key.to_vec(), ..Default::default() };
    txn(created_at(key, created), [Op::RequestDeleteRange(delete)], [])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_and_election_keys_equal_those_of_etcd() {
        for (lease, expected) in [
            (0x7b, "a/7b"),
            (-7, "a/-7"),
            (i64::MAX, "a/7fffffffffffffff"),
            (i64::MIN, "a/-8000000000000000"),
        ] {
            assert_eq!(key_of(&prefix(b"a"), lease), expected.as_bytes());
        }
        assert_eq!(prefix_end(&prefix(b"")), b"0");
        assert_eq!(prefix_end(&prefix(b"a\xff")), b"a\xff0");
    }
}
