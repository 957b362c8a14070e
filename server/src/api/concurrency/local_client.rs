//! Calls other services of the same runtime on behalf of a client.

use std::sync::Arc;

use proto::etcdserverpb::lease_server::Lease as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, RangeRequest, RangeResponse,
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use store::mutants::{Bug, injected};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use super::super::watch::{Headers, WatchService};
use super::super::{Kv, KvResult, Lease, status};
use crate::auth::Client;
use crate::consensus::Unavailable;
use crate::memory::TooManyRequests;
use crate::watch::{Subscription, TOO_MANY_REQUESTS};

/// TTL in seconds of a lease that is granted because the client has none, as in etcd. It is never renewed.
const LEASE_TTL: i64 = 60;

/// Client of the services in this process. Cloned for each call, with the call's metadata.
#[derive(Clone)]
pub struct LocalClient {
    kv: Arc<Kv>,
    lease: Lease,
    watch: WatchService,
    headers: Headers,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl LocalClient {
    pub fn new(kv: Arc<Kv>, lease: Lease, watch: WatchService, headers: Headers) -> Self {
        let (metadata, extensions) = Default::default();
        Self { kv, lease, watch, headers, metadata, extensions }
    }

    /// Returns a client for one call, with the credentials of the request, and the message of the request.
    pub(super) fn for_request<T>(&self, request: Request<T>) -> (Self, T) {
        let (metadata, extensions, message) = request.into_parts();
        (Self { metadata, extensions, ..self.clone() }, message)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    fn client(&self) -> Client {
        Client::of(&self.request(()))
    }

    pub(super) async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Status> {
        response_of(self.kv.serve_txn(&self.client(), txn).await)
    }

    pub(super) async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Status> {
        response_of(self.kv.serve_range(&self.client(), &range).await)
    }

    pub(super) async fn delete(&self, key: Vec<u8>) -> Result<DeleteRangeResponse, Status> {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        response_of(self.kv.serve_delete(&self.client(), request).await)
    }

    /// Returns the client's lease, or grants a new one if it has none.
    pub(super) async fn lease_or_new(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
        let granted = self.lease.lease_grant(self.request(request)).await.map_err(without_code)?;
        Ok(granted.get_ref().id)
    }

    /// Watches keys from `revision` on. The client has just read them, so it is permitted to watch them.
    pub(super) fn watch_keys(&self, key: Vec<u8>, range_end: Vec<u8>, revision: i64) -> LocalWatch {
        let mut subscription = self.watch.subscribe();
        let start_revision = revision;
        let create =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        subscription.handle(WatchRequest { request_union });
        LocalWatch { subscription, headers: self.headers.clone() }
    }
}

/// A watch within this process.
pub(super) struct LocalWatch {
    subscription: Subscription,
    headers: Headers,
}

impl LocalWatch {
    /// Returns the next events, with the header of their response.
    pub(super) async fn next(&mut self) -> Result<(ResponseHeader, WatchResponse), Status> {
        loop {
            let subscription = &mut self.subscription;
            let outgoing = std::future::poll_fn(|context| subscription.poll_response(context));
            let Some(outgoing) = outgoing.await else {
                return Err(without_code(status::unavailable(Unavailable::Stopped)));
            };
            let response = outgoing.response;
            if response.canceled && response.cancel_reason == TOO_MANY_REQUESTS {
                return Err(without_code(TooManyRequests.into()));
            }
            if response.canceled {
                return Err(without_code(status::refused(store::Refusal::Compacted)));
            }
            if !response.events.is_empty() {
                let revision = response.header.map_or(0, |header| header.revision);
                return Ok(((self.headers)(revision), response));
            }
        }
    }
}

/// These responses have one key at most for each range, so their reservation is not kept.
fn response_of<T: Default>(result: KvResult<T>) -> Result<T, Status> {
    let (response, memory) = result.map_err(without_code)?;
    let is_emptied = injected(Bug::EmptiesLargeResponses) && memory.bytes() > 0;
    Ok(if is_emptied { T::default() } else { response })
}

/// Removes the code of an error. etcd implements these services with its client library, which
/// loses the code.
pub(super) fn without_code(status: Status) -> Status {
    Status::new(Code::Unknown, status.message())
}
