//! Running member of etcd or kvd, from which a snapshot is requested.

use std::error::Error as _;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use client::transport::{self, Address, Channel, Keepalive, TlsOptions, root_cause, scheme};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{AuthenticateRequest, MemberListRequest, SnapshotRequest};
use store::mvcc::Member;
use store::snapshot::Checksum;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};

use super::{SourceData, open_database};
use crate::failure::{Exit, Failure, io_error_message};
use crate::print::{self, Progress};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of the HTTP/2 pings to the server, and time limit for each answer.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Limit for a message with a part of a snapshot. No server reaches it: those of etcd have 32 KiB.
const PIECE_BYTES_MAX: usize = 64 << 20;

/// Certificates and credentials for endpoints.
#[derive(Args, Debug)]
pub(crate) struct EndpointArgs {
    /// CA certificates to verify the endpoint's certificate with
    #[arg(long, value_name = "FILE", help_heading = "Endpoints")]
    cacert: Option<PathBuf>,
    /// Client certificate for the endpoint
    #[arg(long, value_name = "FILE", requires = "key", help_heading = "Endpoints")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "Endpoints")]
    key: Option<PathBuf>,
    /// Accept any certificate of the endpoint, as etcd makes with --auto-tls
    #[arg(long, help_heading = "Endpoints")]
    insecure_skip_tls_verify: bool,
    /// User with the role root, if authentication is enabled at the endpoint
    #[arg(long, value_name = "NAME:PASSWORD", help_heading = "Endpoints")]
    user: Option<String>,
}

impl EndpointArgs {
    fn tls(&self) -> TlsOptions {
        let Self { cacert, cert, key, insecure_skip_tls_verify: skip_verify, .. } = self;
        TlsOptions {
            cacert: cacert.clone(),
            cert: cert.clone(),
            key: key.clone(),
            skip_verify: *skip_verify,
            server_name: None,
            by_default: cacert.is_some() || cert.is_some() || *skip_verify,
        }
    }
}

pub(crate) struct RemoteMember {
    runtime: Runtime,
    endpoint: String,
    session: Session,
}

struct Session {
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
    members: Vec<Member>,
    term: u64,
}

/// True if the text looks like `host:port` or a URL, or like several.
pub(super) fn are_endpoints(text: &str) -> bool {
    let is_endpoint = |text: &str| Address::parse(scheme(text).1.trim_end_matches('/')).is_some();
    text.split(',').all(|text| is_endpoint(text.trim()))
}

impl RemoteMember {
    /// Connects to the first endpoint that answers.
    pub(super) fn open(endpoints: &str, access: &EndpointArgs) -> Result<Self, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| {
            Failure::new(Exit::Error, format!("cannot use the network: {error}; try again"))
        })?;
        let mut errors = Vec::new();
        for endpoint in endpoints.split(',') {
            let endpoint = &*transport::split_login(endpoint.trim()).0;
            match runtime.block_on(Session::open(endpoint, access)) {
                Ok(session) => {
                    runtime.block_on(warn_of_v2_keys(endpoint, &access.tls()));
                    return Ok(Self { runtime, endpoint: endpoint.into(), session });
                }
                Err(why) => errors.push(format!("{endpoint}: {why}")),
            }
        }
        let message = match errors.as_slice() {
            // The reason of one endpoint may end with its own remedy.
            [only] if only.contains("; ") => format!("cannot request a snapshot from {only}"),
            several => format!(
                "cannot request a snapshot ({}); check the endpoint, --cacert, --cert, --key and \
                 --user",
                several.join("; ")
            ),
        };
        Err(Failure::new(Exit::Error, message))
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.session.members
    }

    pub(super) fn read(self, scratch: &Path) -> Result<SourceData, Failure> {
        let path = scratch.join("snapshot.db");
        let Self { runtime, endpoint, session } = &self;
        runtime.block_on(session.save(endpoint, &path))?;
        let data = open_database(&path, Checksum::Verify)?.into_data()?;
        Ok(SourceData { term: data.term.max(session.term), ..data })
    }
}

impl Session {
    async fn open(endpoint: &str, access: &EndpointArgs) -> Result<Self, String> {
        let channel = connect(endpoint, &access.tls()).await?;
        let mut token = None;
        if let Some(user) = &access.user {
            let (name, password) =
                user.split_once(':').ok_or("--user must have the form name:password")?;
            let request = AuthenticateRequest { name: name.into(), password: password.into() };
            let answer = AuthClient::new(channel.clone()).authenticate(request).await;
            let answer = answer.map_err(|status| call_error(&status))?.into_inner();
            token = Some(
                answer
                    .token
                    .parse::<MetadataValue<Ascii>>()
                    .map_err(|_| "its token is not text")?,
            );
        }
        let mut session = Self { channel, token, members: Vec::new(), term: 0 };
        let request = session.request(MemberListRequest { linearizable: false });
        let answer = ClusterClient::new(session.channel.clone()).member_list(request).await;
        let answer = answer.map_err(|status| call_error(&status))?.into_inner();
        let member = |it: proto::etcdserverpb::Member| Member {
            id: it.id,
            name: it.name,
            peer_urls: it.peer_ur_ls,
            is_learner: it.is_learner,
            ..Member::default()
        };
        session.term = answer.header.map_or(0, |header| header.raft_term);
        session.members = answer.members.into_iter().map(member).collect();
        Ok(session)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Writes the snapshot to a file while it arrives. Its checksum shows later whether it is
    /// complete.
    async fn save(&self, endpoint: &str, path: &Path) -> Result<(), Failure> {
        let stream_failure = |status: Status| {
            let message = format!(
                "the snapshot from {endpoint} stopped: {}; try again, or use another member",
                call_error(&status)
            );
            Failure::new(Exit::Error, message)
        };
        let io = |error| Failure::new(Exit::Error, io_error_message("write", path, &error));
        let mut client =
            MaintenanceClient::new(self.channel.clone()).max_decoding_message_size(PIECE_BYTES_MAX);
        let request = self.request(SnapshotRequest {});
        let mut pieces = client.snapshot(request).await.map_err(stream_failure)?.into_inner();
        let mut file = File::create(path).map_err(io)?;
        let mut progress = Progress::new(format!("taking a snapshot from {endpoint}"));
        let mut bytes = 0;
        while let Some(piece) = pieces.message().await.map_err(stream_failure)? {
            file.write_all(&piece.blob).map_err(io)?;
            bytes += piece.blob.len() as u64;
            progress.show(bytes, bytes + piece.remaining_bytes);
        }
        Ok(())
    }
}

/// A snapshot does not include these keys. If the request fails, the server has no v2 API.
async fn warn_of_v2_keys(endpoint: &str, tls: &TlsOptions) {
    let request = transport::page(tls, endpoint, "/v2/keys/");
    let Ok(Ok(page)) = timeout(CONNECT_TIMEOUT, request).await else { return };
    let root: serde_json::Value = serde_json::from_str(&page).unwrap_or_default();
    if let Some(example) = root["node"]["nodes"][0]["key"].as_str() {
        print::note(&format!(
            "warning: leaving out the keys of the v2 API, such as {}, because kvd does not serve that \
             API; move its clients to the v3 API first",
            base::text::printable(example)
        ));
    }
}

/// Connects to an endpoint. The error has the reason and, after a semicolon, the remedy.
async fn connect(endpoint: &str, tls: &TlsOptions) -> Result<Channel, String> {
    let keepalive = Keepalive { interval: KEEPALIVE, timeout: KEEPALIVE };
    let route = transport::route(tls, keepalive, endpoint)
        .map_err(|error| format!("{}; {}", error.reason, error.remedy))?;
    let reason = match timeout(CONNECT_TIMEOUT, route.connect()).await {
        Ok(Ok(channel)) => return Ok(channel),
        Ok(Err(error)) => root_cause(&error),
        Err(_) => format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()),
    };
    Err(with_remedy(reason))
}

/// Returns the reason why a call failed. The first call may show that the server refused the
/// client's certificate.
fn call_error(status: &Status) -> String {
    match status.source() {
        Some(error) => with_remedy(root_cause(error)),
        None => status.message().to_owned(),
    }
}

fn with_remedy(reason: String) -> String {
    match transport::remedy(&reason) {
        Some(remedy) => format!("{reason}; {remedy}"),
        None => reason,
    }
}
