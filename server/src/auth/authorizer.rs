//! Authenticates clients by the credentials of their calls, and checks their permissions against the
//! state of this member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{Extensions, HeaderMap, HeaderValue};
use proto::internal::{Caller, Command, command::Op};
use store::mvcc::{Need, Response};
use store::{LogId, Refusal};
use tokio::sync::watch;
use tonic::Request;

use super::devices::{self, DeviceRecord};
use super::{Passwords, Tokens};
use crate::limits;
use crate::net::connection::Origin;
use crate::net::tls::Device;
use crate::rpc::{Access, DeviceAccess};
use crate::storage::store_handle::StoreHandle;

/// Authentication and authorization, shared by all runtimes.
pub struct Authorizer {
    store: Arc<StoreHandle>,
    /// Odd if authentication is enabled in the current store. Cached, because every call reads it.
    switches: AtomicU64,
    /// Notified when the record of a device may have changed.
    devices_changed: watch::Sender<()>,
    pub tokens: Tokens,
    pub passwords: Passwords,
}

/// Auth revision at which a read was permitted; 0: no check was needed.
#[derive(Clone, Copy, Debug, Default)]
#[must_use = "the result of the read is valid only if `recheck` succeeds"]
pub struct AuthorizedAt(u64);

/// Error of a refused call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denied(pub Refusal);

impl From<Refusal> for Denied {
    fn from(why: Refusal) -> Denied {
        Denied(why)
    }
}

impl From<Denied> for Refusal {
    fn from(Denied(why): Denied) -> Refusal {
        why
    }
}

impl Authorizer {
    pub fn new(store: Arc<StoreHandle>, tokens: Tokens, passwords: Passwords) -> Self {
        let switches = AtomicU64::new(store.load().auth_enabled().into());
        Self { store, switches, devices_changed: watch::Sender::default(), tokens, passwords }
    }

    pub fn is_enabled(&self) -> bool {
        self.switches() % 2 == 1
    }

    /// Counts how often authentication was enabled or disabled. The number is odd while it is enabled.
    pub fn switches(&self) -> u64 {
        self.switches.load(Ordering::Acquire)
    }

    /// True if the requests of this client need a check of their keys.
    pub fn is_limited(&self, client: &Client) -> bool {
        self.is_enabled() || client.device.is_some()
    }

    /// To be called when the store has changed, before any client learns of the change.
    pub fn refresh(&self) {
        let is_enabled = u64::from(self.store.load().auth_enabled());
        let next = |count: u64| (count % 2 != is_enabled).then_some(count + 1);
        // The error means that nothing has changed.
        let _ = self.switches.try_update(Ordering::AcqRel, Ordering::Acquire, next);
        self.devices_changed.send_replace(());
    }

    /// Returns None if this member has no record of the certificate.
    pub fn device_record(&self, device: &Device) -> Option<DeviceRecord> {
        DeviceRecord::find(&self.store.load(), device)
    }

    pub fn is_valid(&self, device: &Device) -> bool {
        self.device_record(device).is_some_and(|record| !record.is_revoked)
    }

    /// Returns when the certificate is not valid.
    pub async fn wait_revoked(&self, device: &Device) {
        let mut changes = self.devices_changed.subscribe();
        while self.is_valid(device) && changes.changed().await.is_ok() {}
    }

    /// Checks the permissions that a request needs against the limits of the client's certificate.
    pub fn check_device(&self, client: &Client, needs: &[Need<'_>]) -> Result<(), Denied> {
        let Some(device) = &client.device else { return Ok(()) };
        let store = self.store.load();
        let record = DeviceRecord::find(&store, device).filter(|record| !record.is_revoked);
        match record.is_some_and(|record| needs.iter().all(|need| record.permits(&store, need))) {
            true => Ok(()),
            false => Err(Denied(Refusal::PermissionDenied)),
        }
    }

    /// Like [`Self::check_device`], for a command. Even one that changes no key is written to the log.
    pub fn check_device_command(&self, client: &Client, op: &Op) -> Result<(), Denied> {
        let record = client.device.as_ref().and_then(|device| self.device_record(device));
        match record.is_some_and(|record| record.access < DeviceAccess::ReadWrite) {
            true => Err(Denied(Refusal::PermissionDenied)),
            false => self.check_device(client, &Need::of_command(op)),
        }
    }

    /// Returns the user to be proposed with the client's commands. `None` if the client has no
    /// credentials, or while authentication is disabled.
    pub async fn caller(&self, client: &Client) -> Result<Option<Caller>, Denied> {
        if !self.is_enabled() {
            return Ok(None);
        }
        match (&client.token, &client.common_name) {
            // Boxed, so that the futures of calls without a token are small.
            (Some(token), _) => Ok(Some(Box::pin(self.tokens.caller(token, &self.store)).await?)),
            (None, Some(name)) => {
                let auth_revision = self.store.load().auth().revision();
                Ok(Some(Caller { user: name.as_ref().to_owned(), auth_revision }))
            }
            (None, None) => Ok(None),
        }
    }

    /// Checks the access rule of an RPC.
    pub async fn check_access(&self, access: Access, client: &Client) -> Result<(), Denied> {
        match access {
            Access::Open | Access::Fields => Ok(()),
            Access::User => self.check_user(client).await,
            Access::RootRole => self.check_root_role(client).await,
            Access::Root => self.check_root(client).await,
        }
    }

    /// Returns the log index of a request's token, unless this member has applied that entry.
    pub fn unapplied_token_index(&self, headers: &HeaderMap) -> Option<u64> {
        let index = self.tokens.log_index(token_header(headers)?.to_str().ok()?)?;
        (!self.store.has_applied(index)).then_some(index)
    }

    /// Waits until this member can tell whether a request's token is valid, for at most
    /// [`limits::TOKEN_WAIT_MAX`].
    ///
    /// A token is committed before its client gets it. So if it is still ahead of this member after a
    /// read barrier, it comes from another log: the one before a takeover or restore.
    pub async fn wait_for_token<E>(
        &self,
        headers: &HeaderMap,
        read_barrier: impl Future<Output = Result<(), E>>,
    ) {
        let Some(index) = self.unapplied_token_index(headers) else { return };
        tokio::select! {
            biased;
            _ = self.store.wait_applied(index) => {}
            Ok(()) = read_barrier => {}
            () = tokio::time::sleep(limits::TOKEN_WAIT_MAX) => {}
        }
    }

    /// Checks that the client is an authenticated user.
    pub async fn check_user(&self, client: &Client) -> Result<(), Denied> {
        match self.caller(client).await? {
            None if self.is_enabled() => Err(Denied(Refusal::UserEmpty)),
            _ => Ok(()),
        }
    }

    pub async fn check_root(&self, client: &Client) -> Result<(), Denied> {
        self.check_device(client, &[Need::Root])?;
        self.check_root_role(client).await
    }

    async fn check_root_role(&self, client: &Client) -> Result<(), Denied> {
        let caller = self.caller(client).await?.unwrap_or_default();
        Ok(self.store.load().auth().check_root(&caller)?)
    }

    /// Checks the permissions that a request needs. After the read, the result must be [checked
    /// again](Self::recheck).
    pub async fn authorize(
        &self,
        client: &Client,
        needs: &[Need<'_>],
    ) -> Result<AuthorizedAt, Denied> {
        let (of_token, of_store) = self.check_needs(client, needs).await?;
        Ok(AuthorizedAt(if of_token == 0 { 0 } else { of_store }))
    }

    /// Like [`Self::authorize`], for a read of keys. As in etcd, it also fails if the token
    /// shows that this member lacks a change of users or roles.
    pub async fn authorize_read(
        &self,
        client: &Client,
        needs: &[Need<'_>],
    ) -> Result<AuthorizedAt, Denied> {
        let (of_token, of_store) = self.check_needs(client, needs).await?;
        match of_token > of_store {
            true => Err(Denied(Refusal::OldAuthRevision)),
            false => Ok(AuthorizedAt(of_token)),
        }
    }

    /// Returns the auth revisions of the client's token and of the permissions that were checked.
    async fn check_needs(&self, client: &Client, needs: &[Need<'_>]) -> Result<(u64, u64), Denied> {
        self.check_device(client, needs)?;
        if !self.is_enabled() {
            return Ok((0, 0));
        }
        let caller = self.caller(client).await?.unwrap_or_default();
        let store = self.store.load();
        let auth = store.auth();
        store.check_needs(&auth, &caller, needs)?;
        Ok((caller.auth_revision, auth.revision()))
    }

    /// Checks that users and roles have not changed since the permissions were checked.
    pub fn recheck(&self, authorized_at: AuthorizedAt) -> Result<(), Denied> {
        match authorized_at.0 {
            0 => Ok(()),
            revision if revision == self.store.load().auth().revision() => Ok(()),
            _ => Err(Denied(Refusal::OldAuthRevision)),
        }
    }

    /// Called after a command was applied on this member.
    pub fn applied(&self, id: LogId, command: &Command, outcome: &Result<Response, Refusal>) {
        if outcome.is_ok() {
            self.tokens.applied(id, command);
            match &command.op {
                Some(Op::AuthEnable(_) | Op::AuthDisable(_)) => self.refresh(),
                Some(Op::SwapRecord(swap)) if swap.key.starts_with(devices::RECORD_PREFIX) => {
                    self.refresh();
                }
                _ => {}
            }
        }
    }
}

/// Name in a verified client certificate. It is added to the extensions of a connection's requests
/// only if certificates authenticate users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonName(pub Arc<str>);

/// Credentials as the client sent them, unchecked. They are kept while authentication is disabled: a
/// member that lags may enable it before the call is authorized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    pub token: Option<String>,
    pub common_name: Option<Arc<str>>,
    /// Set if the connection has the certificate of a device, also with a token or through the gateway.
    pub device: Option<Arc<Device>>,
    pub origin: Origin,
}

impl Client {
    pub fn of<T>(request: &Request<T>) -> Self {
        Self::new(request.metadata().as_ref(), request.extensions())
    }

    /// A token has priority over a certificate. The certificate of a gateway does not authenticate its users.
    pub fn new(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let device = extensions.get::<Arc<Device>>().cloned();
        let origin = extensions.get::<Origin>().cloned().unwrap_or_default();
        Self { device, origin, ..Self::with_name(headers, extensions.get::<CommonName>()) }
    }

    /// Like [`Self::new`], for a call without extensions that is not from a device.
    pub fn with_name(headers: &HeaderMap, name: Option<&CommonName>) -> Self {
        let header = token_header(headers);
        let token = header.map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned());
        let token = token.map(|token| match token.strip_prefix("Bearer ") {
            Some(token) => token.to_owned(),
            None => token,
        });
        let through_gateway = headers.contains_key("grpcgateway-accept");
        let name = name.filter(|_| !through_gateway && token.is_none());
        Self { token, common_name: name.map(|name| name.0.clone()), ..Self::default() }
    }
}

fn token_header(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get("token").or_else(|| headers.get("authorization"))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::internal::NewUser;
    use store::engine::MemoryEngine;
    use store::mvcc::{ApplyInput, ROOT, Store, StoreOptions};

    use super::*;

    /// Authentication is enabled. The user `root` has the role root, and `user` has no permissions.
    fn authorizer() -> Authorizer {
        let store =
            Store::open(Arc::new(MemoryEngine::default()), StoreOptions::default()).unwrap();
        let authorizer =
            Authorizer::new(Arc::new(StoreHandle::new(store)), Tokens::None, Passwords::new(4));
        let add = |name: &str| Op::UserAdd(NewUser { name: name.into(), ..Default::default() });
        let root = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
        for op in [add(ROOT), add("user"), Op::UserGrantRole(root), enable()] {
            apply(&authorizer, op);
        }
        authorizer
    }

    fn enable() -> Op {
        Op::AuthEnable(pb::AuthEnableRequest {})
    }

    /// Applies a command as root.
    fn apply(authorizer: &Authorizer, op: Op) {
        let store = authorizer.store.load();
        let caller = Caller { user: ROOT.into(), auth_revision: store.auth().revision() };
        let command = Command { caller: Some(caller), ..Command::from(op) };
        let id = LogId { term: 1, index: store.applied().index + 1 };
        let applied = store.apply(id, ApplyInput::Command(&command)).unwrap();
        assert!(applied.outcome.is_ok(), "{applied:?}");
        authorizer.applied(id, &command, &applied.outcome);
    }

    fn named(name: &str) -> Client {
        let mut request = Request::new(());
        request.extensions_mut().insert(CommonName(name.into()));
        Client::of(&request)
    }

    const KEY: &[Need<'static>] = &[Need::Read { key: b"key", end: b"" }];

    #[tokio::test]
    async fn the_common_name_of_a_certificate_is_the_user() {
        let authorizer = authorizer();
        assert_eq!(authorizer.check_root(&named(ROOT)).await, Ok(()));
        assert_eq!(
            authorizer.check_root(&named("user")).await,
            Err(Denied(Refusal::PermissionDenied))
        );
        assert_eq!(
            authorizer.check_root(&named("stranger")).await,
            Err(Denied(Refusal::UserNotFound))
        );
        assert_eq!(
            authorizer.check_root(&Client::default()).await,
            Err(Denied(Refusal::UserEmpty))
        );
        assert!(authorizer.authorize(&named(ROOT), KEY).await.is_ok());
        let denied = authorizer.authorize(&named("user"), KEY).await.map(|_| ());
        assert_eq!(denied, Err(Denied(Refusal::PermissionDenied)));
        let token = Client { token: Some("abc.1".into()), ..named(ROOT) };
        assert_eq!(authorizer.check_root(&token).await, Err(Denied(Refusal::InvalidAuthToken)));
    }

    #[tokio::test]
    async fn methods_for_root_are_denied_to_other_users() {
        let authorizer = authorizer();
        assert_eq!(authorizer.check_access(Access::Root, &named(ROOT)).await, Ok(()));
        assert_eq!(
            authorizer.check_access(Access::Root, &named("user")).await,
            Err(Denied(Refusal::PermissionDenied))
        );
    }

    #[tokio::test]
    async fn an_authorization_is_invalid_after_auth_changes() {
        let authorizer = authorizer();
        let authorized_at = authorizer.authorize(&named(ROOT), KEY).await.unwrap();
        assert_eq!(authorizer.recheck(authorized_at), Ok(()));
        apply(&authorizer, Op::RoleAdd(pb::AuthRoleAddRequest { name: "role".into() }));
        assert_eq!(authorizer.recheck(authorized_at), Err(Denied(Refusal::OldAuthRevision)));
    }

    #[tokio::test]
    async fn disabled_auth_permits_every_request() {
        let authorizer = authorizer();
        apply(&authorizer, Op::AuthDisable(pb::AuthDisableRequest {}));
        assert!(!authorizer.is_enabled());
        assert_eq!(authorizer.check_root(&Client::default()).await, Ok(()));
        let authorized_at = authorizer.authorize(&Client::default(), KEY).await.unwrap();
        apply(&authorizer, enable());
        assert_eq!(
            authorizer.recheck(authorized_at),
            Ok(()),
            "no check was needed when the read was authorized"
        );
        assert!(authorizer.is_enabled());
    }

    fn client(headers: &[(&'static str, &'static str)], name: Option<&str>) -> Client {
        let mut request = Request::new(());
        for (header, value) in headers {
            request.metadata_mut().insert(*header, value.parse().unwrap());
        }
        if let Some(name) = name {
            request.extensions_mut().insert(CommonName(name.into()));
        }
        Client::of(&request)
    }

    #[test]
    fn tokens_are_accepted_in_two_headers() {
        assert_eq!(client(&[("token", "a.1")], None).token.as_deref(), Some("a.1"));
        let bearer = client(&[("authorization", "Bearer a.1")], None);
        assert_eq!(bearer.token.as_deref(), Some("a.1"));
        let both = client(&[("authorization", "b"), ("token", "a")], None);
        assert_eq!(both.token.as_deref(), Some("a"));
    }

    /// CVE-2018-16886: the gateway's own certificate made its users root.
    #[test]
    fn certificate_names_are_ignored_with_a_token_or_the_gateway() {
        assert_eq!(client(&[], Some("root")).common_name.as_deref(), Some("root"));
        assert_eq!(client(&[("token", "a")], Some("root")).common_name, None);
        assert_eq!(client(&[("grpcgateway-accept", "*/*")], Some("root")), Client::default());
    }
}
