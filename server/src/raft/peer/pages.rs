//! The pages of the peer port: `/version`, `/members`, and the report of the member.

use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::health::Damage;
use futures_util::future::BoxFuture;
use http::header::HeaderName;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use serde::{Deserialize, Serialize};
use store::datadir::Identity;
use tokio::sync::{mpsc, oneshot};

use crate::net::page::{Answer, NOT_FOUND, page};
use crate::storage::store_handle::StoreHandle;
use crate::versions::Versions;

/// Cluster ID of a member, in hexadecimal.
pub const CLUSTER_ID_HEADER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// Version of kvd. etcd does not send this header.
pub const KVD_HEADER: HeaderName = HeaderName::from_static("x-kvd-version");

/// Path of the member's report about its health.
pub const REPORT_PATH: &str = "/kvd/report";
/// Asks for a report with the result of a linearizable read, which may take a while. Older members ignore it.
pub const READ_HEADER: HeaderName = HeaderName::from_static("x-kvd-read");

/// Path at which members exchange the ends of etcd's logs, and later learn which one was converted.
pub const TAKEOVER_PATH: &str = "/kvd/takeover";

/// Path at which a member of another cluster announces itself, and the header that describes it.
pub const SIGHTING_PATH: &str = "/kvd/sighting";
pub const SIGHTING_HEADER: HeaderName = HeaderName::from_static("x-kvd-sighting");

/// Path at which a damaged member asks for its replacement, and the header with its request.
pub const REPLACEMENT_PATH: &str = "/kvd/replacement";
pub const REPLACEMENT_HEADER: HeaderName = HeaderName::from_static("x-kvd-replacement");
/// Status with which such a member answers at [`REPORT_PATH`]. The page describes the damage.
pub const DAMAGED_STATUS: StatusCode = StatusCode::GONE;
/// Header of that page with the revision up to which its data can be read.
pub const READABLE_REVISION_HEADER: HeaderName = HeaderName::from_static("x-kvd-readable-revision");

/// Header of that page with the [`Damage`], as JSON in Base64.
const DAMAGE_HEADER: HeaderName = HeaderName::from_static("x-kvd-damage");

pub fn describe_damage(headers: &mut HeaderMap, damage: &Damage) {
    let encoded =
        STANDARD.encode(serde_json::to_vec(damage).expect("it is plain text and numbers"));
    headers.insert(DAMAGE_HEADER, encoded.try_into().expect("Base64 is fit for a header"));
    headers.insert(READABLE_REVISION_HEADER, damage.readable.revision.into());
}

/// A member of kvd 1.2 sends only its revision.
pub fn damage_in(headers: &HeaderMap) -> Option<Damage> {
    serde_json::from_slice(&STANDARD.decode(headers.get(DAMAGE_HEADER)?).ok()?).ok()
}

/// The value of a [`REPLACEMENT_HEADER`], and the channel for the page that answers it.
pub type ReplacementCall = (HeaderValue, oneshot::Sender<String>);

/// What the peer port needs of the member's monitor.
pub trait Reporter: Send + Sync {
    /// Makes the linearizable read for a report, unless this member is a learner.
    fn read(&self) -> BoxFuture<'_, Option<Result<(), String>>>;
    /// Returns the page at [`REPORT_PATH`], and may block.
    fn report_json(&self, read: Option<Result<(), String>>) -> String;
    /// Takes the value of a [`SIGHTING_HEADER`].
    fn record_sighting(&self, encoded: &[u8]);
}

/// Set when the member's monitor has started.
pub type ReportSource = Arc<OnceLock<Arc<dyn Reporter>>>;

/// Process that sends the request or response: member ID and incarnation, in hexadecimal.
pub const PROCESS_HEADER: HeaderName = HeaderName::from_static("x-kvd-process");

/// A process that runs as a member. Two processes on copies of one data directory differ in
/// `incarnation` only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pub member_id: u64,
    /// Random number that the process made at its start.
    pub incarnation: u64,
}

impl Process {
    pub fn to_header(self) -> HeaderValue {
        let text = format!("{:x}-{:x}", self.member_id, self.incarnation);
        HeaderValue::from_str(&text).expect("digits are fit for a header")
    }

    pub fn from_headers(headers: &HeaderMap) -> Option<Process> {
        let (member_id, incarnation) =
            headers.get(PROCESS_HEADER)?.to_str().ok()?.split_once('-')?;
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        Some(Process { member_id: number(member_id)?, incarnation: number(incarnation)? })
    }
}

/// Member on the page `/members`, in etcd's JSON format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    pub id: u64,
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_is_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub client_urls: Vec<String>,
}

impl ListedMember {
    /// True if the member has ever published its attributes. Founders are listed before they run.
    pub fn has_started(&self) -> bool {
        !self.client_urls.is_empty()
    }
}

fn null_is_empty<'de, D>(deserializer: D) -> Result<Vec<String>, D::Error>
where
    D: serde::Deserializer<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// The pages of the peer port, beside the gRPC service of replication.
#[derive(Clone)]
pub struct PeerPages {
    pub versions: Arc<Versions>,
    pub identity: Identity,
    pub incarnation: u64,
    pub store_handle: Arc<StoreHandle>,
    pub report: ReportSource,
    pub replacements: mpsc::Sender<ReplacementCall>,
    /// The page at [`TAKEOVER_PATH`], if this member has taken over an etcd.
    pub takeover: Option<String>,
}

impl PeerPages {
    pub fn answer<B>(&self, request: &Request<B>) -> Answer {
        if request.uri().path() == REPORT_PATH {
            return self.report(request.headers().contains_key(READ_HEADER));
        }
        if request.uri().path() == REPLACEMENT_PATH
            && let Some(asked) = request.headers().get(REPLACEMENT_HEADER)
        {
            return self.replacement(asked.clone());
        }
        let own = Process { member_id: self.identity.member_id, incarnation: self.incarnation };
        if let Some(other) = Process::from_headers(request.headers())
            && other.member_id == own.member_id
            && other != own
        {
            tracing::warn!(
                "another process was started on a copy of this member's data directory, and is \
                 rejected; find the machine with the cloned SD card, and move its data directory aside"
            );
        }
        let mut page = match (request.uri().path(), &self.takeover) {
            (TAKEOVER_PATH, Some(record)) => {
                page(StatusCode::OK, "application/json", record.clone())
            }
            (SIGHTING_PATH, _) => {
                if let Some(reporter) = self.report.get()
                    && let Some(sighting) = request.headers().get(SIGHTING_HEADER)
                {
                    reporter.record_sighting(sighting.as_bytes());
                }
                page(StatusCode::OK, "text/plain", String::new())
            }
            ("/version", _) => page(StatusCode::OK, "application/json", self.versions.to_json()),
            ("/members", _) => page(StatusCode::OK, "application/json", self.members_json()),
            _ => page(StatusCode::NOT_FOUND, "text/plain; charset=utf-8", NOT_FOUND.into()),
        };
        let cluster_id = format!("{:x}", self.identity.cluster_id);
        let cluster_id = HeaderValue::from_str(&cluster_id).expect("digits are fit for a header");
        page.headers_mut().insert(CLUSTER_ID_HEADER, cluster_id);
        let version = HeaderValue::from_static(env!("CARGO_PKG_VERSION"));
        page.headers_mut().insert(KVD_HEADER, version);
        page.headers_mut().insert(PROCESS_HEADER, own.to_header());
        Box::pin(std::future::ready(Ok(page)))
    }

    fn report(&self, wants_read: bool) -> Answer {
        let source = self.report.get().cloned();
        Box::pin(async move {
            let read = match &source {
                Some(reporter) if wants_read => reporter.read().await,
                _ => None,
            };
            let report = move || source.map(|it| it.report_json(read));
            let json = tokio::task::spawn_blocking(report).await;
            Ok(match json {
                Ok(Some(json)) => page(StatusCode::OK, "application/json", json),
                _ => page(StatusCode::SERVICE_UNAVAILABLE, "text/plain", String::new()),
            })
        })
    }

    fn replacement(&self, asked: HeaderValue) -> Answer {
        let (sender, response) = oneshot::channel();
        // If too many wait, the sender is dropped, and the damaged member asks again.
        let _ = self.replacements.try_send((asked, sender));
        Box::pin(async move {
            Ok(match response.await {
                Ok(json) => page(StatusCode::OK, "application/json", json),
                Err(_) => page(StatusCode::SERVICE_UNAVAILABLE, "text/plain", String::new()),
            })
        })
    }

    fn members_json(&self) -> String {
        let mut members: Vec<_> = self
            .store_handle
            .load()
            .members()
            .into_iter()
            .map(|member| ListedMember {
                id: member.id,
                peer_urls: member.peer_urls,
                is_learner: member.is_learner,
                name: member.name,
                client_urls: member.client_urls,
            })
            .collect();
        members.sort_by_key(|member| member.id);
        serde_json::to_string(&members).expect("members are plain text and numbers")
    }
}
