//! Single calls through the general client: version, first read, compaction, leases, and the reason
//! why calls fail.

use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::Client;
use harness::http::HttpRequest;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DefragmentRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest,
};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;

const RETRY_INTERVAL: Duration = Duration::from_millis(2);
const REVOKE_ATTEMPTS: u32 = 20;

/// Returns the version of a server's program. kvd reports that of etcd's API, and its own beside it.
pub(crate) fn version(endpoint: &str) -> Result<String> {
    let page = HttpRequest::get(endpoint, "/version").send()?.text()?;
    let versions: serde_json::Value = serde_json::from_str(&page).context("the page /version")?;
    let version = ["kvd", "etcdserver"].into_iter().find_map(|name| versions[name].as_str());
    Ok(version.context("the page /version has no version")?.to_owned())
}

/// Waits until a linearizable read succeeds.
pub(crate) fn first_read(endpoint: &str, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    block_on(async {
        loop {
            let request = RangeRequest { key: b"kvbench".to_vec(), ..RangeRequest::default() };
            let error = match Client::connect(endpoint).await {
                Err(error) => error,
                Ok(mut client) => match client.kv.range(request).await {
                    Ok(_) => return Ok(()),
                    Err(status) => status.into(),
                },
            };
            if Instant::now() > deadline {
                return Err(error).context("the server does not answer reads");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    })
}

/// Returns the current revision of the store.
pub(crate) fn revision(endpoint: &str) -> Result<i64> {
    block_on(async {
        let request = RangeRequest { key: b"kvbench".to_vec(), ..RangeRequest::default() };
        let response = Client::connect(endpoint).await?.kv.range(request).await?.into_inner();
        Ok(response.header.context("a response has no header")?.revision)
    })
}

pub(crate) fn value(endpoint: &str, key: &str) -> Result<Vec<u8>> {
    block_on(async {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let response = Client::connect(endpoint).await?.kv.range(request).await?.into_inner();
        let kv = response.kvs.first().with_context(|| format!("the store has no key {key}"))?;
        Ok(kv.parse()?.value.to_vec())
    })
}

/// Creates keys with the transaction of Kubernetes, which is the only kind of write that kine takes.
pub(crate) fn create_all(
    endpoint: &str,
    pairs: impl Iterator<Item = (String, Vec<u8>)>,
    calls_max: usize,
) -> Result<()> {
    block_on(async {
        let (client, mut calls) = (Client::connect(endpoint).await?, JoinSet::new());
        for (key, value) in pairs {
            let is_new = Compare {
                key: key.clone().into(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(0)),
                ..Compare::default()
            };
            let put = PutRequest { key: key.into(), value, ..PutRequest::default() };
            let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
            let request = TxnRequest { compare: vec![is_new], success, failure: Vec::new() };
            let mut kv = client.kv.clone();
            calls.spawn(async move { kv.txn(request).await });
            if calls.len() == calls_max {
                calls.join_next().await.expect("there are calls")??;
            }
        }
        calls.join_all().await.into_iter().try_for_each(|call| Ok(call.map(drop)?))
    })
}

/// Compacts the whole history, and waits until the server has removed it.
pub(crate) fn compact(endpoint: &str) -> Result<()> {
    let request = CompactionRequest { revision: revision(endpoint)?, physical: true };
    block_on(async {
        Client::connect(endpoint).await?.kv.compact(request).await.context("compact")?;
        Ok(())
    })
}

/// Grants a lease for an hour, and returns its ID.
pub(crate) fn grant(endpoint: &str) -> Result<i64> {
    block_on(async {
        let mut client = Client::connect(endpoint).await?;
        Ok(client.lease.lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 }).await?.into_inner().id)
    })
}

/// Revokes a lease, and waits until it is gone, even if that takes longer than the server's time
/// limit for a request.
pub(crate) fn revoke(endpoint: &str, id: i64) -> Result<()> {
    block_on(async {
        let mut client = Client::connect(endpoint).await?;
        for attempt in 0..REVOKE_ATTEMPTS {
            match client.lease.lease_revoke(LeaseRevokeRequest { id }).await {
                Err(status) if status.message().contains("timed out") => {}
                Err(status) if attempt > 0 && status.message().contains("not found") => {
                    return Ok(());
                }
                result => return result.map(drop).context("revoke the lease"),
            }
        }
        bail!("revoking the lease timed out {REVOKE_ATTEMPTS} times")
    })
}

/// Returns key and range end for all keys with this prefix.
fn prefix_range(prefix: &str) -> Result<(Vec<u8>, Vec<u8>)> {
    let key = prefix.as_bytes().to_vec();
    let mut range_end = key.clone();
    // The prefix ends with a slash, so this is the next key after all that begin with it.
    *range_end.last_mut().context("an empty prefix")? += 1;
    Ok((key, range_end))
}

/// Fails if there is a key with this prefix.
pub(crate) fn check_deleted(endpoint: &str, prefix: &str) -> Result<()> {
    let (key, range_end) = prefix_range(prefix)?;
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    block_on(async {
        match Client::connect(endpoint).await?.kv.range(request).await?.into_inner().count {
            0 => Ok(()),
            left => bail!("{left} keys are not deleted"),
        }
    })
}

/// Deletes all keys with this prefix in one call.
pub(crate) fn delete(endpoint: &str, prefix: &str) -> Result<()> {
    let (key, range_end) = prefix_range(prefix)?;
    block_on(async {
        let mut client = Client::connect(endpoint).await?;
        client.kv.delete_range(DeleteRangeRequest { key, range_end, ..Default::default() }).await?;
        Ok(())
    })
}

/// Lists all keys with this prefix in one call, without values. Returns their number.
pub(crate) fn list_keys(endpoint: &str, prefix: &str) -> Result<usize> {
    let (key, range_end) = prefix_range(prefix)?;
    let request = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
    block_on(async {
        Ok(Client::connect(endpoint).await?.kv.range(request).await?.get_ref().kvs.len())
    })
}

/// Puts a key and deletes all with this prefix in one transaction. Returns the number of previous values.
pub(crate) fn delete_in_txn(endpoint: &str, prefix: &str) -> Result<usize> {
    let (key, range_end) = prefix_range(prefix)?;
    let put = Request::RequestPut(PutRequest { key: b"kvbench".to_vec(), ..PutRequest::default() });
    let delete = Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true });
    let success = [put, delete].map(|request| RequestOp { request: Some(request) }).into();
    block_on(async {
        let request = TxnRequest { success, ..TxnRequest::default() };
        let mut done = Client::connect(endpoint).await?.kv.txn(request).await?.into_inner();
        match done.responses.pop().and_then(|op| op.response) {
            Some(Response::ResponseDeleteRange(deletion)) => Ok(deletion.prev_kvs.len()),
            _ => bail!("the response to the transaction has no deletion"),
        }
    })
}

/// Watches a prefix from a revision on. Returns the number of events in the first response that has any.
pub(crate) fn first_events(endpoint: &str, prefix: &str, start_revision: i64) -> Result<usize> {
    let (key, range_end) = prefix_range(prefix)?;
    let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    block_on(async {
        let mut responses =
            Client::connect(endpoint).await?.watch.watch(requests).await?.into_inner();
        while let Some(response) = responses.message().await?.filter(|it| !it.canceled) {
            if !response.events.is_empty() {
                return Ok(response.events.len());
            }
        }
        bail!("the watcher has ended without events")
    })
}

pub(crate) fn defragment(endpoint: &str) -> Result<()> {
    block_on(async {
        let mut client = Client::connect(endpoint).await?;
        client.maintenance.defragment(DefragmentRequest {}).await.map(drop).context("defragment")
    })
}

/// Returns the error of a read or a write, to explain why calls of a run failed.
pub(crate) fn failure_reason(endpoint: &str) -> String {
    let result = block_on(async {
        let mut client = Client::connect(endpoint).await?;
        let key = b"kvbench".to_vec();
        client.kv.range(RangeRequest { key: key.clone(), ..RangeRequest::default() }).await?;
        client.kv.put(PutRequest { key, ..PutRequest::default() }).await?;
        bail!("a read and a write by themselves succeed")
    });
    match result {
        Ok(()) => String::new(),
        Err(error) => format!("{error:#}"),
    }
}

pub(crate) fn block_on<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(call)
}
