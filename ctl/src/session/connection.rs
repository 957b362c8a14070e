//! gRPC clients for the services of one endpoint, with the user's token.

use std::sync::{Arc, Mutex, PoisonError};

use client::transport::Channel;
use prost::Message;
use proto::etcdserverpb::AuthenticateRequest;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::kvdpb::backups_client::BackupsClient;
use proto::kvdpb::certificates_client::CertificatesClient;
use proto::kvdpb::history_client::HistoryClient;
use proto::kvdpb::join_tokens_client::JoinTokensClient;
use proto::kvdpb::usage_client::UsageClient;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb::lock_client::LockClient;
use tonic::metadata::errors::InvalidMetadataValue;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, GrpcMethod, Request, Status};

use crate::options::{Login, Options};

type Service = InterceptedService<Channel, AuthInterceptor>;

/// Sends the user's token with every call, and stores the name of the method.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuthInterceptor(Arc<Mutex<CallState>>);

#[derive(Debug, Default)]
struct CallState {
    token: Option<MetadataValue<Ascii>>,
    /// Method of the last call.
    method: String,
}

impl AuthInterceptor {
    fn with<T>(&self, access: impl FnOnce(&mut CallState) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Interceptor for AuthInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let method = request.extensions().get::<GrpcMethod<'_>>();
        let method = method.map(|of| format!("/{}/{}", of.service(), of.method()));
        let token = self.with(|state| {
            state.method = method.unwrap_or_default();
            state.token.clone()
        });
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}

/// gRPC clients for the services of one endpoint. Clones share the connection and the token.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    service: Service,
    interceptor: AuthInterceptor,
    request_bytes_max: usize,
    answer_bytes_max: usize,
}

macro_rules! service {
    ($name:ident, $client:ident) => {
        pub(crate) fn $name(&self) -> $client<Service> {
            $client::new(self.service.clone())
                .max_encoding_message_size(self.request_bytes_max)
                .max_decoding_message_size(self.answer_bytes_max)
        }
    };
}

impl Connection {
    pub(super) fn new(options: &Options, channel: Channel) -> Self {
        let interceptor = AuthInterceptor::default();
        Self {
            service: InterceptedService::new(channel, interceptor.clone()),
            interceptor,
            request_bytes_max: options.request_bytes_max,
            answer_bytes_max: options.answer_bytes_max,
        }
    }

    service!(kv, KvClient);
    service!(watch, WatchClient);
    service!(lease, LeaseClient);
    service!(cluster, ClusterClient);
    service!(auth, AuthClient);
    service!(maintenance, MaintenanceClient);
    service!(lock, LockClient);
    service!(election, ElectionClient);
    service!(usage, UsageClient);
    service!(history, HistoryClient);
    service!(backups, BackupsClient);
    service!(certificates, CertificatesClient);
    service!(join_tokens, JoinTokensClient);

    /// Rejects a request that is too large, with the error of Go's client. The library would abort
    /// the connection in the middle of the request.
    pub(crate) fn check_size(&self, request: &impl Message) -> Result<(), Status> {
        let (bytes, max) = (request.encoded_len(), self.request_bytes_max);
        if bytes <= max {
            return Ok(());
        }
        let text = format!("trying to send message larger than max ({bytes} vs. {max})");
        Err(Status::resource_exhausted(text))
    }

    /// Returns the method of the last call.
    pub(super) fn last_method(&self) -> String {
        self.interceptor.with(|state| state.method.clone())
    }

    /// Returns the token that is sent with every call.
    pub(super) fn token(&self) -> Option<String> {
        let token = self.interceptor.with(|state| state.token.clone());
        token.and_then(|token| token.to_str().map(str::to_owned).ok())
    }

    /// Sets the token for all further calls. Fails if it has characters that cannot be sent.
    pub(super) fn set_token(&self, token: &str) -> Result<(), InvalidMetadataValue> {
        let token = MetadataValue::try_from(token)?;
        self.interceptor.with(|state| state.token = Some(token));
        Ok(())
    }

    /// Logs in, and sets the new token for all further calls.
    pub(super) async fn log_in(&self, login: &Login) -> Result<(), Status> {
        let Login { name, password } = login.clone();
        let answer = self.auth().authenticate(AuthenticateRequest { name, password }).await?;
        let token = answer.into_inner().token;
        self.set_token(&token).map_err(|_| Status::internal("the server's token cannot be sent"))
    }
}

/// True if a login was rejected only because none is needed: authentication is disabled, or the
/// server does not implement it.
pub(super) fn needs_no_login(status: &Status) -> bool {
    status.message() == "etcdserver: authentication is not enabled"
        || status.code() == Code::Unimplemented
}

/// True if a call was rejected only because of its token: it has expired, or none was needed when
/// the connection was opened. The call had no effect.
pub(crate) fn is_token_error(message: &str) -> bool {
    ["invalid auth token", OLD_REVISION, "user name is empty"].contains(&reason(message))
}

/// Error of a request if users or roles change after its arrival and before its execution. The
/// request had no effect.
const OLD_REVISION: &str = "revision of auth store is old";

/// True if a call was rejected only because users or roles changed meanwhile.
pub(crate) fn is_auth_revision_error(message: &str) -> bool {
    reason(message) == OLD_REVISION
}

/// Returns the message without the code, which the text of a rejected watch contains.
fn reason(message: &str) -> &str {
    message.rsplit_once("etcdserver: ").map_or(message, |(_, message)| message)
}
