//! Authorization workload: root grants and revokes a permission, while a user sends requests that
//! need it.
//!
//! Under all faults, from the revocation of the permission until root sends the next grant, no
//! request succeeds that needs it, whatever its form. While the permission is granted, none is
//! denied.
//!
//! Times alone do not cover requests that were in flight when the permission was revoked. So root
//! writes a key right after each revocation and right before the next grant: no write of the user
//! may have a revision between these two. Root reads the keys, too, for writes without an answer.
//!
//! A change of permissions without an answer may be applied at any time. So root continues with a
//! new role and new keys.

mod history;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::history::data::Moment;
use harness::workload::{
    CALL_TIMEOUT, ClientContext, ClientPool, Connection, Reconnect, WorkloadClient, client_rng,
    with_timeout,
};
use harness::{Client, Members};
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, Compare,
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::Workload;
pub use history::PermissionHistory;
use history::{Attempt, Interval};

/// Required average, both of allowed and of denied requests; a run with fewer proves too little,
/// and fails.
const ATTEMPTS_PER_ROUND_MIN: u64 = 20;
const CLIENTS: u64 = 6;
const ROOT: &str = "root";
const USER: &str = "guest";
/// Name of a key that the user may always write, and of the role that allows it.
const OWN_KEY: &str = "home";

/// Creates the users and enables authentication. Later calls through `cluster` are root's.
pub(crate) async fn enable_auth(cluster: &mut impl Members) -> Result<()> {
    let mut client = cluster.any_client().await?;
    for name in [ROOT, USER] {
        let password = name.to_owned();
        let user = AuthUserAddRequest { name: name.into(), password, ..Default::default() };
        client.auth.user_add(user).await?;
    }
    client.auth.role_add(AuthRoleAddRequest { name: ROOT.into() }).await?;
    let root = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    client.auth.user_grant_role(root).await?;
    client.auth.role_add(AuthRoleAddRequest { name: OWN_KEY.into() }).await?;
    let perm =
        Some(Permission { perm_type: Type::Write.into(), key: OWN_KEY.into(), range_end: vec![] });
    let grant_permission = AuthRoleGrantPermissionRequest { name: OWN_KEY.into(), perm };
    client.auth.role_grant_permission(grant_permission).await?;
    let grant_role = AuthUserGrantRoleRequest { user: USER.into(), role: OWN_KEY.into() };
    client.auth.user_grant_role(grant_role).await?;
    client.auth.auth_enable(AuthEnableRequest {}).await?;
    cluster.log_in(ROOT, ROOT);
    Ok(())
}

/// The workload in a round.
pub struct AuthWorkload;

type AuthContext = ClientContext<PermissionHistory>;

impl Workload for AuthWorkload {
    const COMMAND: &'static str = "auth";
    type History = PermissionHistory;

    async fn set_up(cluster: &mut impl Members) -> Result<()> {
        enable_auth(cluster).await
    }

    fn serialize(history: &Self::History) -> Result<String> {
        Ok(serde_json::to_string(history)?)
    }

    fn start(clients: &mut ClientPool<PermissionHistory>, seed: u64) -> Self {
        let first = {
            let mut history = clients.context().history();
            history.roles.clear();
            history.next_role
        };
        let (current_role, role) = watch::channel(first);
        let (context, rng) = (clients.context().clone(), client_rng(seed, 0));
        let root = RootClient { context, rng, next_role: first, current_role };
        clients.start(1, Reconnect::ToNextMember, root);
        for number in 1..=CLIENTS {
            let (context, rng) = (clients.context().clone(), client_rng(seed, number));
            let user = UserClient { context, rng, role: role.clone() };
            clients.start(number as usize + 1, Reconnect::ToNextMember, user);
        }
        Self
    }

    async fn check(self, _: &impl Members, context: &AuthContext) -> Result<Vec<String>> {
        let mut history = context.history();
        let last = history.roles.keys().next_back();
        history.next_role = last.map_or(history.next_role, |last| last + 1);
        Ok(history.problems())
    }

    fn summarize(history: &PermissionHistory, rounds: u64) -> Result<String> {
        let PermissionHistory { changes, allowed, denied, .. } = history;
        ensure!(
            *allowed.min(denied) >= rounds * ATTEMPTS_PER_ROUND_MIN,
            "only {allowed} calls were allowed and {denied} denied: too few for a result"
        );
        Ok(format!("permissions changed {changes} times, {allowed} calls allowed, {denied} denied"))
    }
}

/// Client of root, which grants and revokes permissions. Uses one role for as long as every change
/// is answered.
struct RootClient {
    context: AuthContext,
    rng: StdRng,
    next_role: u64,
    /// The role that the user's requests are about.
    current_role: watch::Sender<u64>,
}

impl WorkloadClient for RootClient {
    async fn open(&mut self, client: Client) -> Result<Client> {
        Ok(client.log_in(ROOT, ROOT).await?)
    }

    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let number = self.next_role;
        self.next_role += 1;
        self.context.history().roles.entry(number).or_default();
        self.current_role.send_replace(number);
        self.change_role(client, number).await
    }
}

impl RootClient {
    /// Grants and revokes the permission of one role, until the clients are stopped or a change has
    /// no answer.
    async fn change_role(&mut self, client: &mut Client, number: u64) -> Result<()> {
        let (role, key) = (format!("role-{number}"), prefix(number));
        let range_end = range_end_of(number);
        with_timeout(client.auth.role_add(AuthRoleAddRequest { name: role.clone() })).await?;
        let grant_role = AuthUserGrantRoleRequest { user: USER.into(), role: role.clone() };
        with_timeout(client.auth.user_grant_role(grant_role)).await?;
        let (mut since, mut is_granted) = (Moment::now(), false);
        let mut first_marker = write_marker(client).await?;
        while self.context.is_running() {
            sleep(Duration::from_millis(self.rng.random_range(20..300))).await;
            let until = Moment::now();
            let interval = (Interval { from: since, until }, is_granted);
            self.context
                .history()
                .roles
                .entry(number)
                .or_default()
                .permission_intervals
                .push(interval);
            if is_granted {
                let (role, key, range_end) = (role.clone(), key.clone(), range_end.clone());
                let revoke = AuthRoleRevokePermissionRequest { role, key, range_end };
                with_timeout(client.auth.role_revoke_permission(revoke)).await?;
                first_marker = write_marker(client).await?;
            } else {
                self.end_revoked_span(client, number, first_marker).await?;
                let (key, range_end) = (key.clone(), range_end.clone());
                let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
                let grant = AuthRoleGrantPermissionRequest { name: role.clone(), perm };
                with_timeout(client.auth.role_grant_permission(grant)).await?;
            }
            (since, is_granted) = (Moment::now(), !is_granted);
            self.context.history().changes += 1;
        }
        Ok(())
    }

    /// Writes the second marker, and records the keys of the role that were written since the first.
    async fn end_revoked_span(&self, client: &mut Client, number: u64, first: i64) -> Result<()> {
        let last = write_marker(client).await?;
        self.context
            .history()
            .roles
            .entry(number)
            .or_default()
            .revoked_revisions
            .push((first, last));
        let (key, range_end) = (prefix(number), range_end_of(number));
        let read = RangeRequest { key, range_end, min_mod_revision: first, ..Default::default() };
        for kv in with_timeout(client.kv.range(read)).await?.into_inner().kvs {
            let at = Interval { from: Moment(0), until: Moment::now() };
            let revision = Some(kv.parse()?.mod_revision);
            let attempt = Attempt { what: "a stored key".into(), at, is_allowed: true, revision };
            self.context.history().roles.entry(number).or_default().attempts.push(attempt);
        }
        Ok(())
    }
}

/// Client of the user, whose requests need the permission.
struct UserClient {
    context: AuthContext,
    rng: StdRng,
    role: watch::Receiver<u64>,
}

impl WorkloadClient for UserClient {
    async fn open(&mut self, client: Client) -> Result<Client> {
        Ok(client.log_in(USER, USER).await?)
    }

    async fn invoke(&mut self, client: &mut Connection) -> Result<()> {
        let number = *self.role.borrow();
        let (what, request) = draw(number, &mut self.rng);
        let from = Moment::now();
        let answer = timeout(CALL_TIMEOUT, request.send(client)).await?;
        let at = Interval { from, until: Moment::now() };
        let (is_allowed, revision) = match answer {
            Ok(revision) => (true, revision),
            Err(status) if status.code() == Code::PermissionDenied => (false, None),
            // The permissions were changed while the request was in flight. etcd returns this
            // error, too.
            Err(status) if status.code() == Code::InvalidArgument => return Ok(()),
            Err(status) => return Err(status.into()),
        };
        let mut history = self.context.history();
        history.allowed += u64::from(is_allowed);
        history.denied += u64::from(!is_allowed);
        let role = history.roles.entry(number).or_default();
        role.attempts.push(Attempt { what: what.into(), at, is_allowed, revision });
        Ok(())
    }
}

/// Writes a key as root, and returns the revision.
async fn write_marker(client: &mut Client) -> Result<i64> {
    let put = PutRequest { key: b"mark".into(), ..PutRequest::default() };
    let header = with_timeout(client.kv.put(put)).await?.into_inner().header;
    Ok(header.context("an answer has a header")?.revision)
}

fn prefix(number: u64) -> Vec<u8> {
    format!("{number:08}/").into()
}

/// Returns the end of the range of all keys with that prefix.
fn range_end_of(number: u64) -> Vec<u8> {
    format!("{number:08}0").into()
}

/// Request of the user.
enum UserRequest {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    /// Read-only transaction, which any member may answer.
    ReadTxn(TxnRequest),
}

impl UserRequest {
    /// Sends the request. Returns the store's revision after it, if it may have written.
    async fn send(self, client: &mut Client) -> Result<Option<i64>, Status> {
        let header = match self {
            Self::Range(request) => client.kv.range(request).await.map(|_| None),
            Self::ReadTxn(request) => client.kv.txn(request).await.map(|_| None),
            Self::Put(request) => client.kv.put(request).await.map(|it| it.into_inner().header),
            Self::Delete(request) => {
                client.kv.delete_range(request).await.map(|it| it.into_inner().header)
            }
            Self::Txn(request) => client.kv.txn(request).await.map(|it| it.into_inner().header),
        };
        Ok(header?.map(|header| header.revision))
    }
}

/// Draws a request that needs the permission of the role, with its name.
fn draw(number: u64, rng: &mut StdRng) -> (&'static str, UserRequest) {
    let mut key = prefix(number);
    key.push(b'a' + rng.random_range(0..20));
    let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let put = PutRequest { key: key.clone(), value: b"v".into(), ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    let then = |request| TxnRequest {
        success: vec![RequestOp { request: Some(request) }],
        ..TxnRequest::default()
    };
    let otherwise = |request| TxnRequest {
        failure: vec![RequestOp { request: Some(request) }],
        ..TxnRequest::default()
    };
    match rng.random_range(0..11) {
        0 => ("a range", UserRequest::Range(range)),
        1 => {
            let (key, range_end) = (prefix(number), range_end_of(number));
            ("a range of all", UserRequest::Range(RangeRequest { key, range_end, ..range }))
        }
        2 => ("a put", UserRequest::Put(put)),
        3 => ("a deletion", UserRequest::Delete(delete)),
        4 => ("a range in a transaction", UserRequest::ReadTxn(then(Request::RequestRange(range)))),
        5 => ("a put in a transaction", UserRequest::Txn(then(Request::RequestPut(put)))),
        6 => ("a put that is not reached", UserRequest::Txn(otherwise(Request::RequestPut(put)))),
        7 => {
            let nested = Request::RequestTxn(then(Request::RequestPut(put)));
            ("a put in a nested transaction", UserRequest::Txn(then(nested)))
        }
        8 => {
            let nested = Request::RequestTxn(then(Request::RequestRange(range)));
            ("a range in a nested transaction", UserRequest::ReadTxn(then(nested)))
        }
        9 => {
            let nested = Request::RequestTxn(then(Request::RequestDeleteRange(delete)));
            ("a nested deletion that is not reached", UserRequest::Txn(otherwise(nested)))
        }
        _ => {
            // The put makes it a write: any member could answer a transaction without operations,
            // however old its state.
            let own = PutRequest { key: OWN_KEY.into(), ..PutRequest::default() };
            let compare = vec![Compare { key, ..Compare::default() }];
            let txn = TxnRequest { compare, ..then(Request::RequestPut(own)) };
            ("a condition", UserRequest::Txn(txn))
        }
    }
}
