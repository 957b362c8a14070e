//! `kvdpb.Usage`: storage used under each prefix, according to this member. Needs no other member.

use proto::kvdpb::usage_server;
use proto::kvdpb::{PrefixesRequest, PrefixesResponse};
use store::mvcc::Need;
use tonic::{Request, Response, Status};

use super::{Identity, kv};
use crate::auth::Client;
use crate::memory::responses;
use crate::replica::Replica;

pub struct Usage {
    replica: Replica,
    identity: Identity,
}

impl Usage {
    pub fn new(replica: Replica, identity: Identity) -> Self {
        Self { replica, identity }
    }
}

#[tonic::async_trait]
impl usage_server::Usage for Usage {
    async fn prefixes(
        &self,
        request: Request<PrefixesRequest>,
    ) -> Result<Response<PrefixesResponse>, Status> {
        let authorizer = self.replica.authorizer();
        let client = Client::of(&request);
        let request = request.into_inner();
        let (key, end) = store::mvcc::prefix_range(&request.prefix);
        let authorized_at =
            authorizer.authorize(&client, &[Need::Read { key: &key, end: &end }]).await?;
        let mut read = self.replica.store().usage(&request);
        let mut response = kv::run(|| Ok(read.step())).await?;
        authorizer.recheck(authorized_at)?;
        self.replica.complete_header(self.identity, &mut response.header);
        responses::complete(response).await
    }
}
