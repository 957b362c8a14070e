//! gRPC services of etcd and of kvd, one per file; locks and elections share [`concurrency`]. Each
//! checks the request and calls the replica or the store.
//!
//! Only [`status`] converts errors to etcd's codes and texts.

mod auth;
mod backups;
mod certificates;
mod cluster;
mod concurrency;
mod disk;
mod health;
mod history;
mod join_tokens;
mod kv;
mod kv_service;
mod lease;
pub mod maintenance;
mod snapshot;
pub mod status;
mod usage;
pub mod watch;

pub use auth::{Auth, check_password};
pub use backups::Backups;
pub use certificates::Certificates;
pub use cluster::Cluster;
pub use concurrency::{Election, LocalClient, Lock};
pub use health::Health;
pub use history::History;
pub use join_tokens::JoinTokens;
pub use kv::{Kv, KvResult, run};
pub use kv_service::KvService;
pub use lease::Lease;
pub use maintenance::Maintenance;
pub use usage::Usage;

use http::{HeaderMap, HeaderName};
use proto::etcdserverpb::ResponseHeader;
use proto::internal::{Caller, command::Op};
use tonic::Status;

use crate::auth::Client;
use crate::raft::Identity;
use crate::replica::Replica;

static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");

impl Replica {
    pub fn header(&self, identity: Identity, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.status().term,
        }
    }

    /// Completes a header from the store, which has the revision only.
    fn complete_header(&self, identity: Identity, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(identity, revision));
    }
}

/// Checks a command against the limits of the client's certificate, and returns the user to be proposed
/// with it.
async fn authorize_proposal(
    replica: &Replica,
    client: &Client,
    op: &Op,
) -> Result<Option<Caller>, Status> {
    if client.device.is_some() {
        // A member that lags may lack a revocation, or keys of a lease. Boxed, so that the futures of
        // other clients are small.
        Box::pin(replica.read_barrier()).await.map_err(status::unavailable)?;
        replica.authorizer().check_device_command(client, op)?;
    }
    Ok(replica.authorizer().caller(client).await?)
}

/// Ends the process: the result belongs to another command, which is a bug, and must not reach a client.
fn wrong_response() -> ! {
    crate::stop::abort_process("the state machine returned the response of another command")
}

/// True if the client requires a leader: without one, it expects an error instead of a response.
pub fn needs_leader(headers: &HeaderMap) -> bool {
    headers.get(&HAS_LEADER).is_some_and(|value| value == "true")
}

pub fn client_version(headers: &HeaderMap) -> Option<&str> {
    headers.get(&CLIENT_VERSION)?.to_str().ok()
}

/// Checks that the client's API version is text. It has no other effect on the response.
pub fn check_client_version(headers: &HeaderMap) -> Result<(), Status> {
    match headers.get(&CLIENT_VERSION) {
        Some(version) if std::str::from_utf8(version.as_bytes()).is_err() => {
            Err(Status::invalid_argument("etcdserver: invalid client api version"))
        }
        _ => Ok(()),
    }
}
