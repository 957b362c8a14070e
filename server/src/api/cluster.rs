//! `etcdserverpb.Cluster`: lists and changes the members.

use std::time::{SystemTime, UNIX_EPOCH};

use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader, cluster_server,
};
use proto::internal::MemberUpdate;
use proto::internal::command::Op;
use tonic::{Request, Response, Status};

use super::{Identity, status};
use crate::config::{Url, ids};
use crate::raft::Change;
use crate::raft::membership::request::Node;
use crate::raft::proposals::requests::Admin;
use crate::replica::Replica;
use crate::stop;
use crate::telemetry::metrics::METRICS;

pub struct Cluster {
    replica: Replica,
    identity: Identity,
}

impl Cluster {
    pub fn new(replica: Replica, identity: Identity) -> Self {
        Self { replica, identity }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.replica.header(self.identity, 0))
    }

    fn members(&self) -> Vec<Member> {
        let mut members: Vec<Member> = self
            .replica
            .store()
            .members()
            .into_iter()
            .map(|member| Member {
                id: member.id,
                name: member.name,
                peer_ur_ls: member.peer_urls,
                client_ur_ls: member.client_urls,
                is_learner: member.is_learner,
            })
            .collect();
        members.sort_by_key(|member| member.id);
        members
    }

    async fn change(&self, change: Change) -> Result<(), Status> {
        self.replica.administer(Admin::Change(change)).await.map_err(status::admin_failed)
    }

    /// Removes this member, and returns the others.
    ///
    /// The other members do not respond to a removed member. So if the leader changes, or its answer
    /// is late, their refusal is the only sign that the removal is committed.
    async fn remove_this_member(&self) -> Result<Vec<Member>, Status> {
        let id = self.identity.member_id;
        tokio::select! {
            biased;
            () = stop::wait_removed() => {}
            removed = self.change(Change::Remove { id }) => removed?,
        }
        Ok(self.members().into_iter().filter(|member| member.id != id).collect())
    }

    /// Returns the members, linearizably.
    async fn linearizable_members(&self) -> Result<Vec<Member>, Status> {
        self.replica.read_barrier().await.map_err(status::unavailable)?;
        Ok(self.members())
    }

    /// Returns an ID for a new member: a hash over its URLs and the time, as in etcd. No ID is used
    /// twice, even if a member is removed and added again in the same second.
    fn new_id(&self, urls: &[Url]) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let store = self.replica.store();
        let used = |id: u64| {
            id == 0 || store.is_removed(id) || store.members().iter().any(|member| member.id == id)
        };
        let mut tries = (now..).map(|second| ids::member_id(urls, &second.to_string()));
        tries.find(|id| !used(*id)).expect("there is always another timestamp")
    }
}

/// Parses the peer URLs of a member. Keeps their order.
fn peer_urls(texts: &[String]) -> Result<Vec<Url>, Status> {
    let urls: Result<Vec<Url>, String> = texts.iter().map(|text| Url::parse(text)).collect();
    match urls {
        Ok(urls) if !urls.is_empty() => Ok(urls),
        _ => Err(status::bad_member_urls()),
    }
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let members = match request.into_inner().linearizable {
            true => self.linearizable_members().await?,
            false => self.members(),
        };
        Ok(Response::new(MemberListResponse { header: self.header(), members }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        let mut urls = peer_urls(&peer_ur_ls)?;
        urls.sort();
        let (id, peer_urls) = (self.new_id(&urls), texts(&urls));
        let node = Node { peer_urls: peer_urls.clone(), ..Node::default() };
        self.change(Change::Add { id, node, learner: is_learner, replaces: false }).await?;
        let member = Member { id, peer_ur_ls: peer_urls, is_learner, ..Member::default() };
        let members = self.linearizable_members().await?;
        let header = self.header();
        Ok(Response::new(MemberAddResponse { header, member: Some(member), members }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let id = request.into_inner().id;
        let members = if id == self.identity.member_id {
            self.remove_this_member().await?
        } else {
            self.change(Change::Remove { id }).await?;
            self.linearizable_members().await?
        };
        Ok(Response::new(MemberRemoveResponse { header: self.header(), members }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        // etcd accepts unusable URLs, and its members then fail.
        let peer_urls = texts(&peer_urls(&peer_ur_ls)?);
        let update = Op::MemberUpdate(MemberUpdate { id, peer_urls });
        let outcome = self.replica.propose(update).await.map_err(status::unavailable)?;
        outcome.map_err(status::refused)?;
        let members = self.members();
        Ok(Response::new(MemberUpdateResponse { header: self.header(), members }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let promoted = self.change(Change::Promote { id: request.into_inner().id }).await;
        promoted.inspect_err(|status| METRICS.raft.promotion_failed(status.message()))?;
        let members = self.linearizable_members().await?;
        Ok(Response::new(MemberPromoteResponse { header: self.header(), members }))
    }
}
