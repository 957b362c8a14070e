//! The generated gRPC clients over one connection.

use std::time::Duration;

use anyhow::{Context, Result};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::{
    AuthenticateRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, StatusRequest,
};
use proto::healthpb::health_client::HealthClient;
use proto::kvdpb::history_client::HistoryClient;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb::lock_client::LockClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// Limit of a response, as in etcd's client: none in practice.
const RECEIVE_BYTES_MAX: usize = i32::MAX as usize;

/// Adds an auth token, if there is one, to every call.
#[derive(Clone, Debug, Default)]
pub struct Token(Option<MetadataValue<Ascii>>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

pub(crate) type AuthenticatedChannel = InterceptedService<Channel, Token>;

/// Error of a server with auth enabled for a call without a token.
pub(crate) const NO_USER_ERROR: &str = "etcdserver: user name is empty";

/// Error of a learner for the same call.
const LEARNER_ERROR: &str = "etcdserver: rpc not supported for learner";

/// One connection to one server. It checks, retries and translates nothing.
#[derive(Clone, Debug)]
pub struct Client {
    pub kv: KvClient<AuthenticatedChannel>,
    pub watch: WatchClient<AuthenticatedChannel>,
    pub lease: LeaseClient<AuthenticatedChannel>,
    pub cluster: ClusterClient<AuthenticatedChannel>,
    pub maintenance: MaintenanceClient<AuthenticatedChannel>,
    pub auth: AuthClient<AuthenticatedChannel>,
    pub lock: LockClient<AuthenticatedChannel>,
    pub election: ElectionClient<AuthenticatedChannel>,
    pub health: HealthClient<AuthenticatedChannel>,
    pub history: HistoryClient<AuthenticatedChannel>,
    pub channel: Channel,
}

impl Client {
    /// Connects, with one attempt.
    ///
    /// # Errors
    /// If no server listens at the endpoint.
    pub async fn connect(endpoint: &str) -> Result<Self> {
        let channel = Endpoint::from_shared(endpoint.to_owned())
            .context("an endpoint is a URL")?
            .connect_timeout(Duration::from_secs(5))
            .tcp_nodelay(true)
            .connect()
            .await
            .with_context(|| format!("connect to {endpoint}"))?;
        Ok(Self::with_channel(channel, Token::default()))
    }

    fn with_channel(channel: Channel, token: Token) -> Self {
        let service = InterceptedService::new(channel.clone(), token);
        Self {
            kv: KvClient::new(service.clone()).max_decoding_message_size(RECEIVE_BYTES_MAX),
            watch: WatchClient::new(service.clone()).max_decoding_message_size(RECEIVE_BYTES_MAX),
            lease: LeaseClient::new(service.clone()),
            cluster: ClusterClient::new(service.clone()),
            maintenance: MaintenanceClient::new(service.clone())
                .max_decoding_message_size(RECEIVE_BYTES_MAX),
            auth: AuthClient::new(service.clone()),
            lock: LockClient::new(service.clone()),
            election: ElectionClient::new(service.clone()),
            history: HistoryClient::new(service.clone())
                .max_decoding_message_size(RECEIVE_BYTES_MAX),
            health: HealthClient::new(service),
            channel,
        }
    }

    /// The same connection with an auth token.
    pub fn with_token(&self, token: &str) -> Result<Self> {
        let token = Token(Some(token.parse().context("a token is text")?));
        Ok(Self::with_channel(self.channel.clone(), token))
    }

    /// The same connection, authenticated as a user.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Self, Status> {
        let (name, password) = (name.to_owned(), password.to_owned());
        let request = AuthenticateRequest { name, password };
        let answer = self.auth.clone().authenticate(request).await?.into_inner();
        self.with_token(&answer.token).map_err(|error| Status::unknown(error.to_string()))
    }

    /// Sends one keep-alive for each lease and closes the request stream. Returns the responses up
    /// to the end of the stream or the first error.
    pub async fn keep_alive(
        &mut self,
        ids: Vec<i64>,
    ) -> Vec<Result<LeaseKeepAliveResponse, Status>> {
        let requests = ids.into_iter().map(|id| LeaseKeepAliveRequest { id });
        let requests = tokio_stream::iter(requests.collect::<Vec<_>>());
        let mut answers = Vec::new();
        match self.lease.lease_keep_alive(requests).await {
            Err(status) => answers.push(Err(status)),
            Ok(stream) => {
                let mut stream = stream.into_inner();
                while let Some(answer) = stream.message().await.transpose() {
                    let failed = answer.is_err();
                    answers.push(answer);
                    if failed {
                        break;
                    }
                }
            }
        }
        answers
    }

    /// Returns true if the server at `endpoint` answers and has a leader, so that it accepts
    /// writes.
    pub async fn is_ready(endpoint: &str) -> bool {
        let Ok(mut client) = Self::connect(endpoint).await else { return false };
        let mut request = Request::new(StatusRequest {});
        request.set_timeout(Duration::from_secs(2));
        match client.maintenance.status(request).await {
            Ok(answer) => answer.get_ref().leader != 0,
            // With auth enabled, Status needs a token. A read waits for a leader before it is
            // refused.
            Err(status) if status.message() == NO_USER_ERROR => {
                let mut read =
                    Request::new(RangeRequest { key: b"key".into(), ..Default::default() });
                read.set_timeout(Duration::from_secs(2));
                let refusals = [NO_USER_ERROR, LEARNER_ERROR];
                let answer = client.kv.range(read).await;
                answer.is_err_and(|status| refusals.contains(&status.message()))
            }
            Err(_) => false,
        }
    }
}
