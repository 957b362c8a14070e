//! Requests of an administrator to one member, with or without authentication.
//!
//! A busy machine causes elections at any time, so a request is repeated until it has a definite
//! answer. It may take effect twice, which is just another past.

use anyhow::{Context, Result, ensure};
use harness::Client;
use proto::etcdserverpb as pb;
use tonic::{Code, Response, Status};

use super::cluster::Cluster;
use super::plan::Name;

/// Name, role and password of the administrator.
pub(super) const ROOT: &str = "root";
pub(super) const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";

pub(super) struct Session<'a> {
    pub(super) cluster: &'a Cluster,
    member: Name,
    client: Option<Client>,
}

impl<'a> Session<'a> {
    pub(super) fn new(cluster: &'a Cluster, member: Name) -> Self {
        Self { cluster, member, client: None }
    }

    /// Returns the response to a request, or its refusal.
    pub(super) async fn send<T>(
        &mut self,
        request: impl AsyncFn(&mut Client) -> Result<Response<T>, Status>,
    ) -> Result<Result<T, Status>> {
        let cluster = self.cluster;
        let goal = format!("{} sends a {}", self.member, std::any::type_name::<T>());
        let attempt = async || {
            let mut client = match self.client.take() {
                Some(client) => client,
                None => connect(cluster, self.member).await?,
            };
            match request(&mut client).await {
                Err(status) if is_transient(&status) => Err(status.into()),
                answer => {
                    self.client = Some(client);
                    Ok(answer.map(Response::into_inner))
                }
            }
        };
        cluster.wait(&goal, attempt).await
    }

    /// Sends a request that must succeed.
    pub(super) async fn require<T>(
        &mut self,
        request: impl AsyncFn(&mut Client) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let answer = self.send(request).await?;
        answer.with_context(|| format!("{} sent no {}", self.member, std::any::type_name::<T>()))
    }

    /// Sends a request that the member may accept or refuse.
    pub(super) async fn offer<T>(
        &mut self,
        request: impl AsyncFn(&mut Client) -> Result<Response<T>, Status>,
    ) -> Result<()> {
        self.send(request).await.map(drop)
    }

    /// Reads all keys at a revision; 0 is the current one.
    pub(super) async fn read_all(&mut self, revision: i64) -> Result<pb::RangeResponse> {
        let request = pb::RangeRequest {
            key: vec![0],
            range_end: vec![0],
            revision,
            serializable: self.cluster.is_learner(self.member),
            ..Default::default()
        };
        self.require(async |client| client.kv.range(request.clone()).await).await
    }

    /// Returns the header of a read, which is linearizable unless the member is a learner.
    pub(super) async fn header(&mut self) -> Result<pb::ResponseHeader> {
        self.read_all(0).await?.header.context("the response has no header")
    }
}

fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => true,
        // A member that catches up from a snapshot misses the tokens that were issued meanwhile.
        Code::Unauthenticated => true,
        Code::Unknown => ["transport error", "raft proposal dropped", "context deadline exceeded"]
            .contains(&status.message()),
        _ => false,
    }
}

/// Connects to a member as the administrator. A learner issues no tokens, so a voter does.
pub(super) async fn connect(cluster: &Cluster, member: Name) -> Result<Client> {
    let endpoint = cluster.node(member).endpoint();
    if !cluster.is_learner(member) {
        return connect_to_voter(&endpoint).await;
    }

    let voter = Client::connect(&cluster.node(cluster.running_voters()[0]).endpoint()).await?;
    authenticate(Client::connect(&endpoint).await?, voter).await
}

pub(super) async fn connect_to_voter(endpoint: &str) -> Result<Client> {
    let client = Client::connect(endpoint).await?;
    authenticate(client.clone(), client).await
}

async fn authenticate(client: Client, mut issuer: Client) -> Result<Client> {
    match issuer.auth.authenticate(login(ROOT, ROOT)).await {
        Ok(response) => client.with_token(&response.get_ref().token),
        Err(status) if status.message() == AUTH_IS_OFF => Ok(client),
        Err(status) => Err(status).context("log in as root"),
    }
}

pub(super) fn login(name: &str, password: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() }
}

pub(super) fn put(key: &str, value: impl Into<Vec<u8>>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}

/// Waits until all running members serve, and have every write that was acknowledged before.
pub(super) async fn wait_caught_up(cluster: &Cluster) -> Result<()> {
    let mut revision = 0;
    for voter in cluster.running_voters() {
        revision = Session::new(cluster, voter).header().await?.revision;
    }

    for learner in cluster.running().filter(|name| cluster.is_learner(*name)) {
        let has_caught_up = async || {
            let reached = Session::new(cluster, learner).header().await?.revision;
            ensure!(reached >= revision, "it is at revision {reached} of {revision}");
            Ok(())
        };
        cluster.wait(&format!("the learner {learner} catches up"), has_caught_up).await?;
    }
    Ok(())
}
