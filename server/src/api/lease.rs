//! `etcdserverpb.Lease`: grants, revokes, renews and lists leases.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, lease_server,
};
use proto::internal::command::Op;
use store::mvcc::{Need, Response as StoreResponse};
use store::{Refusal, thresholds};
use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Identity, authorize_proposal, status, wrong_response};
use crate::auth::Client;
use crate::consensus::Unavailable;
use crate::lease::{LeaseRequest, LeaseTtl};
use crate::memory::{RESPONSES, Reservation, counted, responses};
use crate::replica::{LeaseQuery, Replica};

/// Keepalive requests of one stream that may wait for their responses.
const LEASE_KEEPALIVES_AHEAD: usize = 128;

#[derive(Clone)]
pub struct Lease {
    replica: Replica,
    identity: Identity,
    /// Smallest TTL in seconds. Shorter ones are raised to it, so that leases survive an election.
    ttl_min: i64,
    stop: watch::Receiver<bool>,
}

impl Lease {
    pub fn new(
        replica: Replica,
        identity: Identity,
        heartbeat_interval: Duration,
        election_timeout: Duration,
        stop: watch::Receiver<bool>,
    ) -> Self {
        Self { replica, identity, ttl_min: ttl_min(heartbeat_interval, election_timeout), stop }
    }

    async fn propose(&self, op: Op) -> Result<Result<StoreResponse, Refusal>, Status> {
        self.replica.propose(op).await.map_err(status::unavailable)
    }

    async fn grant(&self, request: LeaseGrantRequest) -> Result<StoreResponse, Status> {
        let ttl = request.ttl.max(self.ttl_min);
        if request.id != 0 {
            let granted = self.propose(Op::LeaseGrant(LeaseGrantRequest { ttl, ..request }));
            return granted.await?.map_err(status::refused);
        }
        loop {
            let id = rand::random_range(1..=i64::MAX);
            match self.propose(Op::LeaseGrant(LeaseGrantRequest { ttl, id })).await? {
                Err(Refusal::LeaseExists) => {}
                granted => return granted.map_err(status::refused),
            }
        }
    }
}

/// One and a half election timeouts in whole heartbeats, in seconds, rounded up: as in etcd.
fn ttl_min(heartbeat_interval: Duration, election_timeout: Duration) -> i64 {
    let heartbeat = heartbeat_interval.as_millis().max(1);
    let ticks = 3 * (election_timeout.as_millis() / heartbeat) / 2;
    (ticks * heartbeat).div_ceil(1000) as i64
}

#[tonic::async_trait]
impl lease_server::Lease for Lease {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        // Checked here and not by the access table, because locks and elections grant leases as well.
        let (client, request) = (Client::of(&request), request.into_inner());
        self.replica.authorizer().check_user(&client).await?;
        authorize_proposal(&self.replica, &client, &Op::LeaseGrant(request)).await?;
        let StoreResponse::LeaseGrant(mut response) = self.grant(request).await? else {
            wrong_response()
        };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok(Response::new(response))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let authorizer = self.replica.authorizer();
        let client = Client::of(&request);
        authorizer.check_user(&client).await?;
        let op = Op::LeaseRevoke(request.into_inner());
        let caller = authorize_proposal(&self.replica, &client, &op).await?;
        let revoked = self
            .replica
            .propose_as(caller, &client.origin, op)
            .await
            .map_err(status::unavailable)?;
        let StoreResponse::LeaseRevoke(mut response) = revoked.map_err(status::refused)? else {
            wrong_response()
        };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok(Response::new(response))
    }

    type LeaseKeepAliveStream =
        Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let needs_leader = super::needs_leader(request.metadata().as_ref());
        let client = Client::of(&request);
        let (responses, receiver) = mpsc::channel(1);
        let this = self.clone();
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = this.keep_alive(&client, request.into_inner(), &responses) => ended,
                why = this.stream_end_reason(needs_leader) => Err(status::unavailable(why)),
                () = responses.closed() => return,
            };
            if let Err(status) = ended {
                // The client may have disconnected.
                let _ = responses.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let authorizer = self.replica.authorizer();
        let client = Client::of(&request);
        let request = request.into_inner();
        authorizer.check_user(&client).await?;
        let authorized_at = authorizer.authorize(&client, &Need::of_time_to_live(&request)).await?;
        let LeaseTimeToLiveRequest { id, keys } = request;
        let mut query = self.replica.query_lease(LeaseRequest::TimeToLive(id));
        let mut lease_ttl =
            self.replica.lease_response(&mut query).await.map_err(status::unavailable)?;
        let (mut attached, memory) = (Vec::new(), RESPONSES.reservation());
        if keys && lease_ttl.ttl.is_some() {
            self.replica.read_barrier().await.map_err(status::unavailable)?;
            // The lease may have expired meanwhile.
            match self.attached_keys(&client, id, &memory).await? {
                Some(keys) => attached = keys,
                None => lease_ttl = LeaseTtl::default(),
            }
            authorizer.recheck(authorized_at)?;
        }
        let header = Some(self.replica.header(self.identity, self.replica.store().revision()));
        let (ttl, granted_ttl) = (lease_ttl.ttl.unwrap_or(-1), lease_ttl.granted);
        let response = LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys: attached };
        Ok(responses::with_reservation(response, memory))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let authorizer = self.replica.authorizer();
        let client = Client::of(&request);
        authorizer.check_user(&client).await?;
        let leases = self.replica.leases();
        let needs: Vec<Need<'_>> = leases.iter().map(|id| Need::ReadKeysOf(*id)).collect();
        let authorized_at = authorizer.authorize(&client, &needs).await?;
        authorizer.recheck(authorized_at)?;
        let leases = leases.into_iter().map(|id| LeaseStatus { id }).collect();
        let header = Some(self.replica.header(self.identity, self.replica.store().revision()));
        responses::complete(LeaseLeasesResponse { header, leases }).await
    }
}

/// A renewal that was requested from the leader, and its response without the TTL.
struct PendingKeepAlive {
    response: LeaseKeepAliveResponse,
    /// The query, or the error if the client may not renew the lease, which ends the stream.
    query: Result<LeaseQuery, Box<Status>>,
}

impl Lease {
    /// Responds to the keepalives of a stream in their order.
    async fn keep_alive(
        &self,
        client: &Client,
        mut requests: Streaming<LeaseKeepAliveRequest>,
        responses: &mpsc::Sender<Result<LeaseKeepAliveResponse, Status>>,
    ) -> Result<(), Status> {
        let mut pending: VecDeque<PendingKeepAlive> = VecDeque::new();
        let mut open = true;
        while open || !pending.is_empty() {
            tokio::select! {
                lease_ttl = self.next_ttl(&mut pending), if !pending.is_empty() => {
                    let lease_ttl = lease_ttl?;
                    if let Some(PendingKeepAlive { mut response, .. }) = pending.pop_front() {
                        response.ttl = lease_ttl.ttl.unwrap_or(0);
                        // The caller detects that a client has disconnected.
                        let _ = responses.send(Ok(response)).await;
                    }
                }
                request = requests.message(),
                    if open && pending.len() < LEASE_KEEPALIVES_AHEAD => {
                    match request? {
                        Some(LeaseKeepAliveRequest { id }) => {
                            let keep_alive = self.begin_renewal(client, id).await;
                            open = keep_alive.query.is_ok();
                            pending.push_back(keep_alive);
                        }
                        None => open = false,
                    }
                }
            }
        }
        Ok(())
    }

    async fn begin_renewal(&self, client: &Client, id: i64) -> PendingKeepAlive {
        let header = self.replica.header(self.identity, self.replica.store().revision());
        let response = LeaseKeepAliveResponse { header: Some(header), id, ttl: 0 };
        let query = self
            .check_renew_permission(client, id)
            .await
            .map(|()| self.replica.query_lease(LeaseRequest::Renew(id)))
            .map_err(Box::new);
        PendingKeepAlive { response, query }
    }

    /// Returns the keys of a lease, or `None` if it has ended. Other requests go on between two steps.
    async fn attached_keys(
        &self,
        client: &Client,
        id: i64,
        memory: &Reservation,
    ) -> Result<Option<Vec<Vec<u8>>>, Status> {
        let (authorizer, mut attached, mut from) =
            (self.replica.authorizer(), Vec::new(), Vec::new());
        let mut bytes = 0;
        while let Some(keys) =
            self.replica.store().lease_keys_from(id, &from, thresholds().lease_step_keys)
        {
            let step_bytes = size_of_val(&keys[..]) + keys.iter().map(Vec::len).sum::<usize>();
            if memory.try_grow(counted(bytes + step_bytes)).is_err() {
                // The keys are copied again after the wait, and take no memory meanwhile.
                drop(keys);
                responses::grow(memory, bytes + step_bytes).await?;
                continue;
            }
            bytes += step_bytes;
            responses::grow(memory, bytes).await?;
            // More keys may have been attached after the first check, so the returned ones are checked.
            // As in etcd, root needs no current token.
            if authorizer.check_root(client).await.is_err() {
                let needs: Vec<_> = keys.iter().map(|key| Need::Read { key, end: b"" }).collect();
                authorizer.recheck(authorizer.authorize(client, &needs).await?)?;
            }
            let next =
                keys.get(thresholds().lease_step_keys - 1).map(|last| [last, &[0][..]].concat());
            attached.extend(keys);
            match next {
                Some(next) => from = next,
                None => return Ok(Some(attached)),
            }
            tokio::task::yield_now().await;
        }
        Ok(None)
    }

    /// Checks that the client may renew a lease: it needs write permission for the keys of the lease.
    async fn check_renew_permission(&self, client: &Client, id: i64) -> Result<(), Status> {
        let authorizer = self.replica.authorizer();
        if !authorizer.is_limited(client) {
            return Ok(());
        }
        authorizer.check_user(client).await?;
        let authorized_at = authorizer.authorize(client, &[Need::WriteKeysOf(id)]).await?;
        Ok(authorizer.recheck(authorized_at)?)
    }

    async fn next_ttl(&self, pending: &mut VecDeque<PendingKeepAlive>) -> Result<LeaseTtl, Status> {
        match pending.front_mut() {
            Some(PendingKeepAlive { query: Ok(query), .. }) => {
                self.replica.lease_response(query).await.map_err(status::unavailable)
            }
            Some(PendingKeepAlive { query: Err(status), .. }) => Err(Status::clone(status)),
            None => std::future::pending().await,
        }
    }

    /// Returns the reason for ending a stream: this member stops, or it has been without a leader
    /// for too long and the client requires one.
    async fn stream_end_reason(&self, needs_leader: bool) -> Unavailable {
        let leader_lost = async {
            match needs_leader {
                true => self.replica.wait_leader_lost().await,
                false => std::future::pending().await,
            }
        };
        let mut stop = self.stop.clone();
        tokio::select! {
            () = leader_lost => Unavailable::NoLeader,
            // The sender is gone only when the process stops.
            _ = stop.wait_for(|stop| *stop) => Unavailable::Stopped,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_lease_ttl_equals_that_of_etcd() {
        let millis = Duration::from_millis;
        for (heartbeat, election, expected) in
            [(100, 1000, 2), (100, 1300, 2), (100, 1400, 3), (500, 5000, 8), (10, 100, 1)]
        {
            assert_eq!(ttl_min(millis(heartbeat), millis(election)), expected);
        }
    }
}
