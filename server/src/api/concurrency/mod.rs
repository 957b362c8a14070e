//! Locks and elections for clients that have no library for them.
//!
//! Both are a queue of keys under a prefix. A client's key is `<name>/<its lease in hex>`. The
//! client with the oldest key holds the lock or is the leader. The others wait until all older keys
//! are deleted, which also happens when a lease expires. There is no other state: clients may read
//! and delete the keys, and etcd's client libraries use the same queue.
//!
//! A call uses the other services with the credentials of its client, so it has the client's permissions.
//! If a client gives up while it waits, its key is deleted, because the client does not know the key yet.
//! If it gives up while its key is being written, the key stays, as in etcd: the client may have repeated
//! the call meanwhile, and a late deletion would take the lock from it.

mod local_client;
mod queue;

pub use local_client::LocalClient;

use std::pin::Pin;

use proto::KeyValue;
use proto::etcdserverpb::ResponseHeader;
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::event::EventType;
use proto::v3electionpb::election_server;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::lock_server;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::memory::responses::{self, ReservedMessages};
use local_client::LocalWatch;
use queue::WaiterKeyGuard;

/// `v3lockpb.Lock`: one client at a time holds the lock of a name.
pub struct Lock {
    client: LocalClient,
}

impl Lock {
    pub fn new(client: LocalClient) -> Self {
        Self { client }
    }
}

#[tonic::async_trait]
impl lock_server::Lock for Lock {
    /// Responds when the client holds the lock. Another call with the same lease holds the same lock.
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (client, LockRequest { name, lease }) = self.client.for_request(request);
        let lease = client.lease_or_new(lease).await?;
        let prefix = queue::prefix(&name);
        let key = queue::key_of(&prefix, lease);
        let (own, holder) =
            (Op::RequestRange(queue::get(&key)), Op::RequestRange(queue::oldest(&prefix)));
        let join = queue::txn(
            queue::created_at(&key, 0),
            [queue::put(&key, b"", lease), holder.clone()],
            [own, holder],
        );
        let joined = client.txn(join).await?;
        let created = match joined.succeeded {
            true => queue::revision(&joined),
            false => queue::read_at(&joined, 0).map_or(0, |own| own.create_revision),
        };
        let holder = queue::read_at(&joined, 1);
        if holder.is_some_and(|holder| holder.create_revision == created) {
            return Ok(Response::new(LockResponse { header: joined.header, key }));
        }

        let guard = WaiterKeyGuard::new(&client, &key, None);
        let acquired = async {
            queue::wait_turn(&client, &prefix, created).await?;
            client.range(queue::get(&key)).await
        };
        match acquired.await {
            Ok(range) if range.kvs.is_empty() => {
                guard.keep();
                Err(Status::unknown("mutex: session is expired"))
            }
            Ok(range) => {
                guard.keep();
                Ok(Response::new(LockResponse { header: range.header, key }))
            }
            Err(status) => {
                guard.leave().await;
                Err(status)
            }
        }
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let (client, UnlockRequest { key }) = self.client.for_request(request);
        let header = client.delete(key).await?.header;
        Ok(Response::new(UnlockResponse { header }))
    }
}

/// `v3electionpb.Election`: one client at a time is the leader of a name, and publishes a value.
pub struct Election {
    client: LocalClient,
    stop: watch::Receiver<bool>,
}

impl Election {
    pub fn new(client: LocalClient, stop: watch::Receiver<bool>) -> Self {
        Self { client, stop }
    }
}

type LeaderStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

#[tonic::async_trait]
impl election_server::Election for Election {
    /// Responds when the client is the leader.
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let (client, CampaignRequest { name, lease, value }) = self.client.for_request(request);
        let lease = client.lease_or_new(lease).await?;
        let prefix = queue::prefix(&name);
        let key = queue::key_of(&prefix, lease);
        let join = queue::txn(
            queue::created_at(&key, 0),
            [queue::put(&key, &value, lease)],
            [Op::RequestRange(queue::get(&key))],
        );
        let joined = client.txn(join).await?;
        let header = joined.header;
        let mut leader = LeaderKey { name, key, rev: queue::revision(&joined), lease };
        if let Some(own) = queue::read_at(&joined, 0) {
            leader.rev = own.create_revision;
            if own.value != value {
                let guard = WaiterKeyGuard::new(&client, &leader.key, Some(leader.rev));
                match proclaim(&client, &leader, &value).await {
                    Ok(_) => guard.keep(),
                    Err(status) => {
                        guard.leave().await;
                        return Err(status);
                    }
                }
            }
        }
        let guard = WaiterKeyGuard::new(&client, &leader.key, Some(leader.rev));
        let turn = async {
            queue::wait_turn(&client, &prefix, leader.rev).await?;
            client.range(queue::get(&leader.key)).await
        };
        let own = turn.await;
        // The key of a client that still waits for the response stays in the queue after an error,
        // as in etcd.
        guard.keep();
        // The key may have been deleted meanwhile, and another client is elected then.
        if queue::first(&own?).is_none_or(|own| own.create_revision != leader.rev) {
            return Err(not_leader());
        }
        Ok(Response::new(CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let (client, ProclaimRequest { leader, value }) = self.client.for_request(request);
        let mut leader = leader.ok_or_else(no_leader_key)?;
        leader.lease = client.lease_or_new(leader.lease).await?;
        let header = proclaim(&client, &leader, &value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let (client, LeaderRequest { name }) = self.client.for_request(request);
        let mut range = client.range(queue::oldest(&queue::prefix(&name))).await?;
        match range.kvs.pop() {
            None => Err(Status::unknown("election: no leader")),
            kv => responses::complete(LeaderResponse { header: range.header, kv }).await,
        }
    }

    type ObserveStream = LeaderStream;

    /// Streams the leader and its values, and then those of each next leader.
    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderStream>, Status> {
        let (client, LeaderRequest { name }) = self.client.for_request(request);
        let (sender, leaders) = mpsc::channel(1);
        let mut stop = self.stop.clone();
        tokio::spawn(async move {
            let prefix = queue::prefix(&name);
            // etcd ends the stream without an error as well, whatever the reason.
            tokio::select! {
                _ = observe(&client, &prefix, &sender) => {}
                () = sender.closed() => {}
                // The sender is gone only when the process stops.
                _ = stop.wait_for(|stop| *stop) => {}
            }
        });
        let leaders = ReservedMessages::new(ReceiverStream::new(leaders));
        let memory = leaders.memory.clone();
        let mut response = Response::<LeaderStream>::new(Box::pin(leaders));
        response.extensions_mut().insert(memory);
        Ok(response)
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let (client, ResignRequest { leader }) = self.client.for_request(request);
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
        client.lease_or_new(lease).await?;
        let header = client.txn(queue::delete_if_created_at(&key, rev)).await?.header;
        Ok(Response::new(ResignResponse { header }))
    }
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn no_leader_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

/// Sets another value for the leader's key if it was created at the revision in `leader`.
async fn proclaim(
    client: &LocalClient,
    leader: &LeaderKey,
    value: &[u8],
) -> Result<Option<ResponseHeader>, Status> {
    let LeaderKey { key, rev, lease, .. } = leader;
    let put = queue::put(key, value, *lease);
    let proclaimed = client.txn(queue::txn(queue::created_at(key, *rev), [put], [])).await?;
    match proclaimed.succeeded {
        true => Ok(proclaimed.header),
        false => Err(not_leader()),
    }
}

type LeaderSender = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Streams the leaders of a name until a call fails or the client disconnects.
async fn observe(client: &LocalClient, prefix: &[u8], sender: &LeaderSender) -> Result<(), Status> {
    loop {
        let mut range = client.range(queue::oldest(prefix)).await?;
        let mut header = range.header.unwrap_or_default();
        let kv = match range.kvs.pop() {
            Some(kv) => kv,
            None => {
                let end = queue::prefix_end(prefix);
                let mut changes = client.watch_keys(prefix.to_vec(), end, header.revision);
                let (at, kv) = first_put(&mut changes).await?;
                header = at;
                kv
            }
        };
        let Ok(KeyValue { key, .. }) = kv.parse() else { return Ok(()) };
        let next = header.revision + 1;
        let response = LeaderResponse { header: Some(header), kv: Some(kv) };
        sender.send(Ok(response)).await.map_err(|_| Status::cancelled(""))?;
        let mut changes = client.watch_keys(key.to_vec(), Vec::new(), next);
        follow(&mut changes, sender).await?;
    }
}

/// Streams the values of the leader until its key is deleted.
async fn follow(changes: &mut LocalWatch, sender: &LeaderSender) -> Result<(), Status> {
    loop {
        let (header, response) = changes.next().await?;
        for event in response.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            let response = LeaderResponse { header: Some(header), kv: event.kv };
            sender.send(Ok(response)).await.map_err(|_| Status::cancelled(""))?;
        }
    }
}

/// Returns the first key that is put, and a header with its revision.
async fn first_put(
    changes: &mut LocalWatch,
) -> Result<(ResponseHeader, proto::EncodedKeyValue), Status> {
    loop {
        let (header, response) = changes.next().await?;
        let mut puts = response.events.into_iter().filter(|event| event.r#type() == EventType::Put);
        if let Some(kv) = puts.next().and_then(|event| event.kv) {
            let revision = kv.parse().map_or(header.revision, |kv| kv.mod_revision);
            return Ok((ResponseHeader { revision, ..header }, kv));
        }
    }
}
