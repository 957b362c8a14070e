//! Queries running members for the members of their cluster, over HTTP, before consensus starts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use http::{Request, StatusCode};

use crate::config::Url;
use crate::http::client_runtime::runtime;
use crate::net::listen::{BoundSocket, Listener};
use crate::net::peer_request;
use crate::net::tls::Connector;
use crate::raft::peer::pages::{
    CLUSTER_ID_HEADER, KVD_HEADER, ListedMember, PROCESS_HEADER, Process,
};

/// The peer listeners of this member, and the connector to other members.
#[derive(Clone, Copy)]
pub struct PeerTransport<'a> {
    pub listeners: &'a [BoundSocket],
    pub connector: &'a Arc<Connector>,
}

/// Response of a member.
#[derive(Clone, Debug)]
pub struct MemberAnswer {
    pub from: Url,
    pub cluster_id: u64,
    /// Empty until that member has applied the first membership.
    pub members: Vec<ListedMember>,
    pub is_kvd: bool,
    /// `None` for etcd, and for versions of kvd that do not send the header.
    pub process: Option<Process>,
}

/// Results of a query to several URLs.
#[derive(Debug, Default)]
pub struct PeerAnswers {
    /// In the order of the URLs.
    pub answers: Vec<MemberAnswer>,
    /// Each URL without a response, with the reason.
    pub failed: Vec<String>,
}

/// Queries all URLs at the same time, and waits for all responses, but not longer than `timeout`.
///
/// Founders that start together query each other, and none can respond before its own query has
/// ended. So connections to this member's listeners are closed at once meanwhile.
///
/// `own` is sent to the members, if this process is a member already.
pub fn query_members(
    urls: Vec<Url>,
    timeout: Duration,
    transport: PeerTransport<'_>,
    own: Option<Process>,
) -> anyhow::Result<PeerAnswers> {
    let mut results = PeerAnswers::default();
    if urls.is_empty() {
        return Ok(results);
    }
    runtime()?.block_on(async {
        for listener in transport.listeners {
            tokio::spawn(close_connections(listener.duplicate()?.listen()?));
        }
        let queries: Vec<_> = urls
            .into_iter()
            .map(|url| {
                let query = members(url.clone(), transport.connector.clone(), own);
                (url, tokio::spawn(tokio::time::timeout(timeout, query)))
            })
            .collect();
        for (url, query) in queries {
            match query.await {
                Ok(Ok(Ok(answer))) => results.answers.push(answer),
                Ok(Ok(Err(error))) => results.failed.push(format!("{url}: {error:#}")),
                Ok(Err(_)) => results.failed.push(format!("{url}: no answer within {timeout:?}")),
                Err(error) => results.failed.push(format!("{url}: {error}")),
            }
        }
        Ok(results)
    })
}

async fn close_connections(listener: Listener) {
    // If the error persists, the listener reports it when the member serves.
    while let Ok(stream) = listener.accept().await {
        drop(stream);
    }
}

pub async fn members(
    from: Url,
    connector: Arc<Connector>,
    own: Option<Process>,
) -> anyhow::Result<MemberAnswer> {
    let mut request = Request::get("/members");
    if let Some(own) = own {
        request = request.header(PROCESS_HEADER, own.to_header());
    }
    let response = peer_request::fetch(&connector, &from, request).await?;
    ensure!(response.status() == StatusCode::OK, "it returned {}", response.status());
    let cluster_id = response
        .headers()
        .get(CLUSTER_ID_HEADER)
        .and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok())
        .context("its response has no cluster ID, so this is not the peer URL of a member")?;
    let is_kvd = response.headers().contains_key(KVD_HEADER);
    let process = Process::from_headers(response.headers());
    let members =
        serde_json::from_slice(response.body()).context("its member list cannot be decoded")?;
    Ok(MemberAnswer { from, cluster_id, members, is_kvd, process })
}
