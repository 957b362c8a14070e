//! `etcdserverpb.Auth`: users, roles, permissions and logins.
//!
//! Changes are checked and decided when they are applied. Reads are linearizable and served by this
//! member. In etcd they go through the log.

use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::{ResponseHeader, auth_server};
use proto::internal::{IssueToken, NewPassword, NewUser, command::Op};
use store::Refusal;
use store::mvcc::{Auth as State, ROOT, Response as StoreResponse};
use tonic::{Request, Response, Status};

use super::{Identity, status, wrong_response};
use crate::auth::{Authorizer, Client, Tokens};
use crate::limits;
use crate::replica::Replica;
use crate::telemetry::metrics::METRICS;

/// Checks that a name fits into a snapshot file, where it is a key that etcd limits to this length.
fn check_length(name: &str) -> Result<(), Status> {
    match name.len() > limits::NAME_BYTES_MAX {
        true => Err(status::name_too_long()),
        false => Ok(()),
    }
}

pub struct Auth {
    replica: Replica,
    identity: Identity,
}

impl Auth {
    pub fn new(replica: Replica, identity: Identity) -> Self {
        Self { replica, identity }
    }

    fn authorizer(&self) -> &Authorizer {
        self.replica.authorizer()
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.replica.header(self.identity, self.replica.store().revision()))
    }

    /// Proposes a change for a client.
    async fn change(&self, client: &Client, op: Op) -> Result<Option<ResponseHeader>, Status> {
        let caller = self.authorizer().caller(client).await?;
        let done = self
            .replica
            .propose_as(caller, &client.origin, op)
            .await
            .map_err(status::unavailable)?;
        let StoreResponse::Auth(header) = done.map_err(status::refused)? else { wrong_response() };
        let mut header = Some(header);
        self.replica.complete_header(self.identity, &mut header);
        Ok(header)
    }

    async fn barrier(&self) -> Result<(), Status> {
        self.replica.read_barrier().await.map_err(status::unavailable)
    }

    /// Reads users and roles, linearizably. The client needs the role root, unless `is_exempt` returns
    /// true for the current state and the client's user.
    async fn read<T>(
        &self,
        client: &Client,
        is_exempt: impl Fn(&State, &str) -> bool,
        read: impl Fn(&State) -> Result<T, Refusal>,
    ) -> Result<T, Status> {
        self.barrier().await?;
        let caller = self.authorizer().caller(client).await?;
        let caller = caller.unwrap_or_default();
        let auth = self.replica.store().auth();
        if let Err(refusal) = auth.check_root(&caller)
            && !is_exempt(&auth, &caller.user)
        {
            return Err(status::refused(refusal));
        }
        read(&auth).map_err(status::refused)
    }

    async fn simple_token(&self, user: String) -> Result<pb::AuthenticateResponse, Status> {
        let op = Op::IssueToken(IssueToken { user, letters: Tokens::letters() });
        let outcome = self.replica.propose(op).await.map_err(status::unavailable)?;
        let StoreResponse::Token(mut response) = outcome.map_err(status::refused)? else {
            wrong_response()
        };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok(response)
    }

    /// Returns a token for a valid password. If users change meanwhile, the password is checked again.
    async fn log_in(
        &self,
        request: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, Status> {
        let pb::AuthenticateRequest { name, password } = request;
        let password = crate::auth::Passwords::truncated(password);
        self.barrier().await?;
        loop {
            let revision = check_password(&self.replica, &name, &password).await?;
            let response = match &self.authorizer().tokens {
                Tokens::Simple(_) => self.simple_token(name.clone()).await?,
                Tokens::Jwt(jwt) => {
                    // An RSA signature takes as long as hundreds of requests.
                    let (jwt, name) = (jwt.clone(), name.clone());
                    let sign = move || jwt.sign(&name, revision);
                    let signed = self.authorizer().passwords.run_queued(sign).await;
                    let token =
                        signed.map_err(status::password)?.map_err(|_| status::verify_only())?;
                    pb::AuthenticateResponse { header: self.header(), token }
                }
                Tokens::None => return Err(status::refused(Refusal::AuthFailed)),
            };
            if self.replica.store().auth().revision() == revision {
                return Ok(response);
            }
        }
    }

    /// Returns the hash of a new password. The client must be an authenticated user.
    async fn hash(&self, client: &Client, password: String) -> Result<Vec<u8>, Status> {
        self.authorizer().check_user(client).await?;
        self.authorizer().passwords.hash(password).await.map_err(status::password)
    }
}

/// Checks a password. Returns the auth revision at which it was valid.
pub async fn check_password(replica: &Replica, name: &str, password: &str) -> Result<u64, Status> {
    let (revision, hash) = {
        let auth = replica.store().auth();
        if !auth.enabled() {
            return Err(status::refused(Refusal::AuthNotEnabled));
        }
        let user = auth.user(name).ok_or_else(|| status::refused(Refusal::AuthFailed))?;
        if user.options.as_ref().is_some_and(|options| options.no_password) {
            return Err(status::no_password_user());
        }
        (auth.revision(), user.password.clone())
    };
    let passwords = &replica.authorizer().passwords;
    match passwords.matches(password.to_owned(), &hash).await.map_err(status::password)? {
        true => Ok(revision),
        false => {
            tracing::info!(user = name, "authentication failed: wrong password");
            Err(status::refused(Refusal::AuthFailed))
        }
    }
}

fn root_only(_: &State, _: &str) -> bool {
    false
}

/// Permission of the role root, which is not stored in the role.
fn root_permission() -> proto::authpb::Permission {
    let perm_type = proto::authpb::permission::Type::Readwrite.into();
    proto::authpb::Permission { perm_type, key: Vec::new(), range_end: vec![0] }
}

#[tonic::async_trait]
impl auth_server::Auth for Auth {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::AuthEnable(request.into_inner())).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::AuthDisable(request.into_inner())).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::UserDelete(request.into_inner())).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::UserGrantRole(request.into_inner())).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::UserRevokeRole(request.into_inner())).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let client = Client::of(&request);
        let request = request.into_inner();
        check_length(&request.name)?;
        let header = self.change(&client, Op::RoleAdd(request)).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::RoleDelete(request.into_inner())).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::RoleGrantPermission(request.into_inner())).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let client = Client::of(&request);
        let header = self.change(&client, Op::RoleRevokePermission(request.into_inner())).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        self.log_in(request.into_inner()).await.map(Response::new)
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let client = Client::of(&request);
        let begin = Instant::now();
        let barrier = self.barrier().await;
        METRICS.requests.auth_status[usize::from(barrier.is_ok())].record(begin.elapsed());
        barrier?;
        // Every client may call this. Only an invalid token is refused.
        self.authorizer().caller(&client).await?;
        let auth = self.replica.store().auth();
        let (header, enabled, auth_revision) = (self.header(), auth.enabled(), auth.revision());
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let client = Client::of(&request);
        let pb::AuthUserAddRequest { name, password, options, .. } = request.into_inner();
        check_length(&name)?;
        let no_password = options.is_some_and(|options| options.no_password);
        let password_hash = match no_password {
            true => Vec::new(),
            false => self.hash(&client, password).await?,
        };
        let op = Op::UserAdd(NewUser { name, password_hash, no_password });
        let header = self.change(&client, op).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let client = Client::of(&request);
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } =
            request.into_inner();
        let password_hash = match password.is_empty() {
            // The client may have hashed it. An empty text is no hash, and no password matches it.
            true => STANDARD.decode(hashed_password).map_err(|_| status::no_password_user())?,
            false => self.hash(&client, password).await?,
        };
        let op = Op::UserChangePassword(NewPassword { name, password_hash });
        let header = self.change(&client, op).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let client = Client::of(&request);
        let name = request.into_inner().name;
        let read = |auth: &State| {
            auth.user(&name).map(|user| user.roles.clone()).ok_or(Refusal::UserNotFound)
        };
        let roles = self.read(&client, |_, caller| caller == name, read).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(), roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let client = Client::of(&request);
        let read = |auth: &State| Ok(auth.user_names().map(str::to_owned).collect());
        let users = self.read(&client, root_only, read).await?;
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let client = Client::of(&request);
        let name = request.into_inner().role;
        let read = |auth: &State| match auth.role(&name) {
            None => Err(Refusal::RoleNotFound),
            Some(_) if name == ROOT => Ok(vec![root_permission()]),
            Some(role) => Ok(role.key_permission.clone()),
        };
        let has_role = |auth: &State, caller: &str| auth.has_role(caller, &name);
        let perm = self.read(&client, has_role, read).await?;
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(), perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let client = Client::of(&request);
        let read = |auth: &State| Ok(auth.role_names().map(str::to_owned).collect());
        let roles = self.read(&client, root_only, read).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles }))
    }
}
