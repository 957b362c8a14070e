//! gRPC services of etcd and of kvd, one per file; locks and elections share [`concurrency`]. Each
//! checks the request and calls the replica or the store.
//!
//! Only [`status`] converts errors to etcd's codes and texts.

mod auth;
mod backups;
mod cluster;
mod concurrency;
mod disk;
mod health;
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
pub use cluster::Cluster;
pub use concurrency::{Election, LocalClient, Lock};
pub use health::Health;
pub use join_tokens::JoinTokens;
pub use kv::{Kv, KvResult, Writer, run};
pub use kv_service::KvService;
pub use lease::Lease;
pub use maintenance::Maintenance;
pub use usage::Usage;

use http::{HeaderMap, HeaderName};
use proto::etcdserverpb::ResponseHeader;
use tonic::Status;

use crate::raft::Identity;
use crate::replica::Replica;

static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");

impl Identity {
    pub fn header(&self, replica: &Replica, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: replica.status().term,
        }
    }

    /// Completes a header from the store, which has the revision only.
    fn complete(&self, replica: &Replica, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(replica, revision));
    }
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
