//! The gRPC services, and the checks that each call passes before its service.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use futures_util::TryFutureExt as _;
use http::{HeaderMap, HeaderValue, Request, Response};
use proto::MethodKind;
use proto::etcdserverpb::auth_server::AuthServer;
use proto::etcdserverpb::cluster_server::ClusterServer;
use proto::etcdserverpb::kv_server::KvServer;
use proto::etcdserverpb::lease_server::LeaseServer;
use proto::etcdserverpb::maintenance_server::MaintenanceServer;
use proto::healthpb::health_server::HealthServer;
use proto::kvdpb::backups_server::BackupsServer;
use proto::kvdpb::certificates_server::CertificatesServer;
use proto::kvdpb::history_server::HistoryServer;
use proto::kvdpb::join_tokens_server::JoinTokensServer;
use proto::kvdpb::usage_server::UsageServer;
use proto::v3electionpb::election_server::ElectionServer;
use proto::v3lockpb::lock_server::LockServer;
use store::Refusal;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

use crate::api::watch::WatchService;
use crate::api::{
    self, Auth, Backups, Certificates, Cluster, Election, Health, History, JoinTokens, Lease, Lock,
    Maintenance, Usage, status,
};
use crate::auth::devices::DeviceRecord;
use crate::auth::{Client, CommonName};
use crate::consensus::Unavailable;
use crate::http::deadline::{self, deadline_of};
use crate::memory;
use crate::net::connection::ConnectionInfo;
use crate::net::gzip;
use crate::net::incoming::Incoming;
use crate::net::page::Answer;
use crate::net::request_body::{Framing, ReceivedBody, RequestBody, RequestMemory};
use crate::net::tls::Device;
use crate::replica::Replica;
use crate::rpc::{Access, Content, Lifetime, Ready, Role, Rpc};
use crate::telemetry::metrics::{MessageScanner, Method};
use crate::telemetry::pending_call::PendingCall;
use crate::telemetry::spans::CallSpan;

/// The services of one runtime. Cloning shares them.
#[derive(Clone)]
pub struct Services {
    pub kv: KvServer<api::KvService>,
    pub watch: WatchService,
    pub lease: LeaseServer<Lease>,
    pub cluster: ClusterServer<Cluster>,
    pub maintenance: MaintenanceServer<Maintenance>,
    pub auth: AuthServer<Auth>,
    pub lock: LockServer<Lock>,
    pub election: ElectionServer<Election>,
    pub health: HealthServer<Health>,
    pub usage: UsageServer<Usage>,
    pub history: HistoryServer<History>,
    pub backups: BackupsServer<Backups>,
    pub certificates: CertificatesServer<Certificates>,
    pub join_tokens: JoinTokensServer<JoinTokens>,
    pub replica: Replica,
    /// Largest message of a request in bytes.
    pub message_bytes_max: usize,
    /// A client without a token is the user that its certificate names.
    pub client_cert_auth: bool,
    /// True if the duration of every call is measured.
    pub extensive_metrics: bool,
}

impl Services {
    /// True if authentication is on, and a certificate is enough.
    pub fn authenticates_by_certificate(&self) -> bool {
        self.client_cert_auth && self.replica.authorizer().is_enabled()
    }

    /// The name in the certificate of a connection, if certificates authenticate users.
    pub(super) fn common_name(&self, info: &ConnectionInfo) -> Option<CommonName> {
        let certificate = info.certificate.as_ref().filter(|_| self.client_cert_auth)?;
        Some(CommonName(certificate.common_name.clone()))
    }

    /// Refuses an RPC or a page that the certificate of a device does not permit.
    pub(super) fn check_device<B>(
        &self,
        request: &Request<B>,
        permits: impl FnOnce(&DeviceRecord) -> bool,
    ) -> Result<(), Status> {
        let Some(device) = request.extensions().get::<Arc<Device>>() else { return Ok(()) };
        match self.replica.authorizer().device_record(device) {
            None => Err(status::unknown_certificate()),
            Some(record) if record.is_revoked => Err(status::revoked_certificate()),
            Some(record) if permits(&record) => Ok(()),
            Some(_) => Err(status::refused(Refusal::PermissionDenied)),
        }
    }

    pub(super) fn call_from_connection(&self, request: Request<Incoming>) -> Answer {
        let Some(method) = Method::of(request.uri().path()) else {
            return error_response(status::unknown_method(request.uri().path()));
        };
        let memory = RequestMemory::new(method.kind() == MethodKind::BidiStream);
        let (messages, bytes_max) = (MessageScanner::default(), self.message_bytes_max);
        let framing = Framing::Grpc { messages, bytes_max };
        let request = request.map(|body| ReceivedBody::new(body, framing, memory.clone()));
        let deadline = (method.kind() != MethodKind::Unary).then(|| deadline_of(request.headers()));
        let call = self.call(method, request.map(RequestBody::Incoming), memory);
        let call = Box::pin(call.map_ok(move |it| memory::in_pieces(it, method.kind())));
        match deadline {
            Some(Ok(Some(deadline))) => deadline::stream_until(deadline, call),
            _ => call,
        }
    }

    /// Answers a gRPC call, from a connection or from the gateway. `memory` is that of its request.
    pub fn call(
        &self,
        method: Method,
        request: Request<RequestBody>,
        memory: RequestMemory,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<> {
        method.started(api::client_version(request.headers()));
        let span = CallSpan::start(&request);
        let pending = PendingCall::new(method, self.extensive_metrics);
        let request = match method.kind() {
            MethodKind::BidiStream => request.map(|body| body.counted(method)),
            _ => request,
        };
        let request = gzip::decompressed(request, self.message_bytes_max, &memory);
        let response_future = self.dispatch(method.rpc(), request);
        let memory = (method.rpc().lifetime != Lifetime::Queued).then_some(memory);
        async move {
            let response = response_future.await?;
            drop(memory);
            let began = pending.into_response();
            let response = method.answered(response, began);
            Ok(match span {
                Some(span) => span.answered(response, method.kind()),
                None => response,
            })
        }
    }

    fn dispatch(&self, rpc: &'static Rpc, request: Request<RequestBody>) -> Answer {
        // kvctl needs the member list of a standby when no voter is left to ask.
        let allows_learner = || {
            request.uri().path() == "/etcdserverpb.Cluster/MemberList"
                && request.headers().contains_key(client::health::ALLOW_LEARNER_HEADER)
        };
        if !self.replica.status().is_learner || rpc.role == Role::AnyRole || allows_learner() {
            return self.check_and_call(rpc, request);
        }
        let this = self.clone();
        Box::pin(async move {
            match this.replica.is_learner().await {
                true => Ok(status::not_for_learner().into_http()),
                false => this.check_and_call(rpc, request).await,
            }
        })
    }

    fn check_and_call(&self, rpc: &'static Rpc, request: Request<RequestBody>) -> Answer {
        let permitted = self.check_device(&request, |device| device.permits_rpc(rpc));
        if let Err(status) = permitted.and_then(|()| self.check(rpc, request.headers())) {
            return error_response(status);
        }
        if self.is_ready_for(rpc) {
            return self.call_if_permitted(rpc, request);
        }
        let this = self.clone();
        Box::pin(async move {
            let ready = tokio::select! {
                caught_up = this.replica.catch_up() => caught_up,
                true = this.replica.wait_replayed(), if rpc.ready == Ready::Replayed => Ok(()),
            };
            match ready {
                Ok(()) => this.call_if_permitted(rpc, request).await,
                Err(why) => Ok(status::unavailable(why).into_http()),
            }
        })
    }

    /// False if a call has to wait until this member has caught up after its start.
    fn is_ready_for(&self, rpc: &Rpc) -> bool {
        let replica = &self.replica;
        replica.has_caught_up()
            || rpc.ready == Ready::Started
            || rpc.ready == Ready::Replayed && replica.has_replayed()
    }

    fn call_if_permitted(&self, rpc: &'static Rpc, request: Request<RequestBody>) -> Answer {
        let authorizer = self.replica.authorizer();
        // A member that lags behind a token may also lack the entry that enabled authentication.
        let is_token_ahead = rpc.access != Access::Open
            && authorizer.unapplied_token_index(request.headers()).is_some();
        if !authorizer.is_enabled() && !is_token_ahead {
            return self.call_service(request);
        }
        let client = Client::new(request.headers(), request.extensions());
        let this = self.clone();
        Box::pin(async move {
            let authorizer = this.replica.authorizer();
            if is_token_ahead {
                // Boxed, because few calls need its timer.
                let read_barrier = this.replica.read_barrier();
                Box::pin(authorizer.wait_for_token(request.headers(), read_barrier)).await;
            }

            match authorizer.check_access(rpc.access, &client).await {
                Ok(()) => this.call_service(request).await,
                Err(denied) => Ok(Status::from(denied).into_http()),
            }
        })
    }

    fn call_service(&self, request: Request<RequestBody>) -> Answer {
        let Some(service) = request.uri().path().split('/').nth(1) else {
            return error_response(status::unknown_method(request.uri().path()));
        };
        let deadline = || deadline_of(request.headers()).unwrap_or(None);
        let response_future: Answer = match service {
            "etcdserverpb.KV" => self.kv.clone().call(request),
            "etcdserverpb.Watch" => Box::pin(ready(Ok(self.watch.serve(request.map(Body::new))))),
            "etcdserverpb.Lease" => self.lease.clone().call(request),
            "etcdserverpb.Maintenance" => self.maintenance.clone().call(request),
            "etcdserverpb.Cluster" => self.cluster.clone().call(request),
            "etcdserverpb.Auth" => self.auth.clone().call(request),
            // Only these services have unary calls that wait without a time limit of their own.
            "v3lockpb.Lock" => deadline::until(deadline(), self.lock.clone().call(request)),
            "v3electionpb.Election" => {
                deadline::until(deadline(), self.election.clone().call(request))
            }
            "grpc.health.v1.Health" => self.health.clone().call(request),
            "kvdpb.Backups" => self.backups.clone().call(request),
            "kvdpb.Certificates" => self.certificates.clone().call(request),
            "kvdpb.History" => self.history.clone().call(request),
            "kvdpb.JoinTokens" => self.join_tokens.clone().call(request),
            "kvdpb.Usage" => self.usage.clone().call(request),
            _ => return error_response(status::unknown_method(request.uri().path())),
        };
        Box::pin(async {
            let mut response = response_future.await?;
            use_grpc_go_error(response.headers_mut());
            Ok(response)
        })
    }

    /// Refuses calls that this member may not answer.
    fn check(&self, rpc: &Rpc, headers: &HeaderMap) -> Result<(), Status> {
        api::check_client_version(headers)?;
        let raft_status = self.replica.status();
        if self.replica.is_diverging() && rpc.content == Content::Data {
            return Err(status::refused(Refusal::Corrupt));
        }
        if raft_status.leader == 0 && api::needs_leader(headers) {
            return Err(status::unavailable(Unavailable::NoLeader));
        }
        Ok(())
    }
}

pub(super) fn error_response(status: Status) -> Answer {
    Box::pin(ready(Ok(status.into_http())))
}

/// Replaces tonic's error for a message above the limit by the code and text of grpc-go, which
/// clients expect.
fn use_grpc_go_error(headers: &mut HeaderMap) {
    if headers.get("grpc-status").is_none_or(|code| code != "11") {
        return;
    }
    let Some(numbers) = headers
        .get("grpc-message")
        .and_then(|message| message.to_str().ok())
        .and_then(|message| message.split_once("message%20length%20too%20large"))
        .map(|(_, rest)| rest)
    else {
        return;
    };
    let mut numbers = numbers.split("%20").filter_map(|word| {
        word.trim_end_matches(|c: char| !c.is_ascii_digit()).parse::<u64>().ok()
    });
    if let (Some(found), Some(limit)) = (numbers.next(), numbers.next()) {
        let text =
            format!("grpc:%20received%20message%20larger%20than%20max%20({found}%20vs.%20{limit})");
        headers.insert("grpc-status", HeaderValue::from(Code::ResourceExhausted as i32));
        if let Ok(text) = HeaderValue::from_str(&text) {
            headers.insert("grpc-message", text);
        }
    }
}
