//! Requests to the members of a running etcd. They need no login, and use the TLS settings that kvd
//! would use.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use base::text;
use etcd_data::Span;
use http::{Request, Response, StatusCode};
use proto::etcdserverpb::AlarmMember;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Runtime;

use crate::config::{Config, Url};
use crate::http::client_runtime::runtime;
use crate::net::peer_request::{self, JOIN_TIMEOUT};
use crate::net::tls::Connector;
use crate::raft::peer::pages::{KVD_HEADER, ListedMember};

/// Time limit for a hash, for which etcd reads its whole database.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct RunningEtcd<'a> {
    config: &'a Config,
    to_peers: Connector,
    runtime: Runtime,
}

pub(super) enum Program {
    Etcd,
    WaitingKvd,
    ServingKvd,
}

struct Get<'a> {
    path: &'a str,
    body: String,
    limit: Duration,
}

impl<'a> Get<'a> {
    fn page(path: &'a str) -> Self {
        Self { path, body: String::new(), limit: JOIN_TIMEOUT }
    }
}

#[derive(Deserialize)]
struct Versions {
    etcdserver: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct HashResponse {
    header: Header,
    hash: u32,
    compact_revision: i64,
}

#[derive(Default, Deserialize)]
struct Header {
    revision: i64,
}

impl<'a> RunningEtcd<'a> {
    pub(super) fn new(config: &'a Config) -> anyhow::Result<Self> {
        let to_peers = Connector::new(&config.peer_tls)?.with_local_ip(config.peer_local_ip);
        Ok(Self { config, to_peers, runtime: runtime()? })
    }

    /// Finds out which program answers on a member's peer port.
    pub(super) fn knock(&self, peer_urls: &[String]) -> anyhow::Result<Program> {
        let response = self.send(&self.to_peers, peer_urls, &Get::page("/version"))?;
        match response.status() {
            _ if response.headers().contains_key(KVD_HEADER) => Ok(Program::ServingKvd),
            StatusCode::SERVICE_UNAVAILABLE => Ok(Program::WaitingKvd),
            StatusCode::OK => Ok(Program::Etcd),
            status => bail!("it returned {status}"),
        }
    }

    pub(super) fn members(&self, peer_urls: &[String]) -> anyhow::Result<Vec<ListedMember>> {
        self.json(peer_urls, &Get::page("/members"))
    }

    pub(super) fn version(&self, peer_urls: &[String]) -> anyhow::Result<[u32; 3]> {
        let versions: Versions = self.json(peer_urls, &Get::page("/version"))?;
        let mut numbers = versions.etcdserver.split(['.', '-']).flat_map(str::parse);
        Ok(std::array::from_fn(|_| numbers.next().unwrap_or(0)))
    }

    /// Requests the hash of a member's keys in `span`. Returns the span that it has hashed, too.
    pub(super) fn hash(&self, peer_urls: &[String], span: Span) -> anyhow::Result<(Span, u32)> {
        // Older releases refuse the revision of a compaction. Without one, they hash the newest.
        let revision = (span.last > span.first).then_some(span.last);
        let body = serde_json::json!({ "revision": revision.unwrap_or(0) }).to_string();
        let request = Get { path: "/members/hashkv", body, limit: HASH_TIMEOUT };
        let response: HashResponse = self.json(peer_urls, &request)?;

        let last = revision.unwrap_or(response.header.revision);
        Ok((Span { first: response.compact_revision, last }, response.hash))
    }

    /// Returns the answer of this member's health check if it fails for another reason than these
    /// alarms. That check is the only source of alarms that needs no login.
    pub(super) fn health_without(&self, alarms: &[AlarmMember]) -> anyhow::Result<Option<String>> {
        let mut path = "/health?serializable=true".to_owned();
        for alarm in alarms {
            path.push_str("&exclude=");
            path.push_str(alarm.alarm().as_str_name());
        }
        let config = self.config;
        let urls = config.http.listen_metrics_urls.iter();
        let urls = urls.chain(&config.http.listen_client_http_urls);
        let urls: Vec<String> =
            urls.chain(&config.advertise_client_urls).map(Url::to_string).collect();

        let response = self.send(&Connector::new(&config.client_tls)?, &urls, &Get::page(&path))?;
        match response.status() {
            StatusCode::OK => Ok(None),
            StatusCode::SERVICE_UNAVAILABLE => {
                Ok(Some(String::from_utf8_lossy(response.body()).into_owned()))
            }
            status => bail!("it returned {status}"),
        }
    }

    fn json<T: DeserializeOwned>(&self, urls: &[String], request: &Get<'_>) -> anyhow::Result<T> {
        let response = self.send(&self.to_peers, urls, request)?;
        let body = response.body().trim_ascii();
        ensure!(response.status() == StatusCode::OK, "it answered {:?}", text::printable(body));
        serde_json::from_slice(body).context("its answer cannot be decoded")
    }

    /// Tries each of a member's URLs in turn.
    fn send(
        &self,
        connector: &Connector,
        urls: &[String],
        request: &Get<'_>,
    ) -> anyhow::Result<Response<Vec<u8>>> {
        let send_to = async |url: &str| {
            let url = Url::parse(url).map_err(|why| anyhow!("{why}"))?;
            let head = Request::get(request.path);
            let response =
                peer_request::fetch_with_body(connector, &url, head, request.body.clone());
            tokio::time::timeout(request.limit, response).await.context("no answer")?
        };
        let mut result = Err(anyhow!("it has no URL"));
        for url in urls {
            result = self.runtime.block_on(send_to(url)).with_context(|| url.clone());
            if result.is_ok() {
                break;
            }
        }
        result
    }
}
