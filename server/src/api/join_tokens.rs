//! `kvdpb.JoinTokens`: creates, lists and revokes the tokens of `kvd join`.

use std::path::PathBuf;
use std::time::Duration;

use base::text;
use proto::etcdserverpb::ResponseHeader;
use proto::kvdpb::{
    CreateTokenRequest, CreateTokenResponse, ListTokensRequest, ListTokensResponse,
    RevokeTokenRequest, RevokeTokenResponse, join_tokens_server,
};
use tonic::{Request, Response, Status};

use super::{Identity, disk, status};
use crate::config::Url;
use crate::limits::{JOIN_TOKEN_TTL_MAX, JOIN_TOKEN_USES_MAX, JOIN_TOKENS_MAX};
use crate::net::tls::device::Fingerprint;
use crate::net::tls::pki::Authority;
use crate::ops::join::token::{self, Token};
use crate::ops::join::tokens::{self, NewToken, StoredToken};
use crate::replica::Replica;

const DEFAULT_PORT_SUFFIX: &str = ":2379";

pub struct JoinTokens {
    replica: Replica,
    identity: Identity,
    pki_dir: Option<PathBuf>,
}

impl JoinTokens {
    pub fn new(replica: Replica, identity: Identity, pki_dir: Option<PathBuf>) -> Self {
        Self { replica, identity, pki_dir }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.replica.header(self.identity, 0))
    }

    async fn fingerprint(&self) -> Result<Fingerprint, Status> {
        let dir = self.pki_dir.clone().ok_or_else(|| {
            Status::failed_precondition(
                "this member was not set up by kvd init or kvd join, and has no tokens; use kvctl \
                 member add and kvctl member remove",
            )
        })?;
        let read = |dir: &mut PathBuf| Ok(Authority::read(dir).and_then(|it| it.fingerprint()));
        let (_, fingerprint) = disk::step(dir, read).await?;
        fingerprint.map_err(|error| Status::failed_precondition(format!("{error:#}")))
    }

    /// Returns the address of this member for `kvd join`, or of another one if this one is replaced.
    fn address(&self, replaces: u64) -> Option<String> {
        let mut members = self.replica.store().members();
        members.sort_by_key(|member| (member.id == replaces, member.id != self.identity.member_id));
        let url = Url::parse(members.iter().find_map(|member| member.client_urls.first())?).ok()?;
        let address = url.as_str().split_once("://")?.1;
        Some(address.strip_suffix(DEFAULT_PORT_SUFFIX).unwrap_or(address).to_owned())
    }

    async fn tokens(&self) -> Result<Vec<StoredToken>, Status> {
        tokens::list(&self.replica).await.map_err(status::unavailable)
    }
}

fn check(request: &CreateTokenRequest) -> Result<(), Status> {
    let why = if !(1..=JOIN_TOKEN_TTL_MAX.as_secs()).contains(&request.ttl) {
        let max = text::humanize_duration(JOIN_TOKEN_TTL_MAX.as_secs());
        format!("the TTL of a token must be from 1 second to {max}")
    } else if !(1..=JOIN_TOKEN_USES_MAX).contains(&request.uses) {
        format!("a token can have from 1 to {JOIN_TOKEN_USES_MAX} uses")
    } else if request.replaces != 0 && request.uses != 1 {
        "a token that replaces a member has one use".to_owned()
    } else {
        return Ok(());
    };
    Err(Status::invalid_argument(why))
}

#[tonic::async_trait]
impl join_tokens_server::JoinTokens for JoinTokens {
    async fn create(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let request = request.into_inner();
        check(&request)?;
        let token = Token::generate(self.fingerprint().await?);
        let valid_count = tokens::remove_old(&self.replica, JOIN_TOKENS_MAX - 1).await;
        if valid_count.map_err(status::unavailable)? >= JOIN_TOKENS_MAX {
            let why = format!("the cluster has {JOIN_TOKENS_MAX} valid tokens; revoke some first");
            return Err(Status::resource_exhausted(why));
        }
        let replaces = Some(request.replaces).filter(|id| *id != 0);
        if replaces.is_some_and(|id| self.replica.store().members().iter().all(|it| it.id != id)) {
            return Err(status::refused(store::Refusal::MemberNotFound));
        }
        let (ttl, uses) = (Duration::from_secs(request.ttl), request.uses);
        let new = NewToken { hash: token.hash(), ttl, uses, replaces };
        let stored = tokens::add(&self.replica, &new).await.map_err(status::unavailable)?;
        Ok(Response::new(CreateTokenResponse {
            header: self.header(),
            token: token.to_string(),
            address: self.address(request.replaces).unwrap_or_default(),
            info: Some(stored.describe()),
        }))
    }

    async fn list(
        &self,
        _: Request<ListTokensRequest>,
    ) -> Result<Response<ListTokensResponse>, Status> {
        let mut tokens: Vec<_> = self.tokens().await?.iter().map(StoredToken::describe).collect();
        tokens.sort_by_key(|token| token.expires);
        Ok(Response::new(ListTokensResponse { header: self.header(), tokens }))
    }

    async fn revoke(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<RevokeTokenResponse>, Status> {
        let id_or_token = request.into_inner().id.to_ascii_lowercase();
        let hash = Token::parse(&id_or_token).map(|token| token.hash());
        let is_requested =
            |it: &StoredToken| hash.as_ref() == Ok(&it.hash) || token::id(&it.hash) == id_or_token;
        loop {
            let mut token =
                self.tokens().await?.into_iter().find(is_requested).ok_or_else(|| {
                    Status::not_found(
                        "there is no such token; kvctl member token list shows their IDs",
                    )
                })?;
            token.record.is_revoked = true;
            if token.save(&self.replica).await.map_err(status::unavailable)? {
                let info = Some(token.describe());
                return Ok(Response::new(RevokeTokenResponse { header: self.header(), info }));
            }
        }
    }
}
