//! Asks another member for its offer.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use etcd_data::Span;
use http::{Request, StatusCode};

use super::offer::{Offer, Stage, spans_to_query};
use crate::config::Url;
use crate::net::peer_request;
use crate::net::tls::Connector;
use crate::process::bootstrap;
use crate::raft::peer::pages::{KVD_HEADER, ListedMember, TAKEOVER_PATH};

/// The parts that the requests to all members have in common.
pub struct Inquiry<'a> {
    pub connector: &'a Arc<Connector>,
    pub cluster: u64,
    /// The spans of all members so far. An offer comes with the hashes for a comparison with those.
    pub spans: &'a [Span],
}

pub struct Reply {
    pub offer: Offer,
    /// The members of kvd's cluster. Empty unless the sender runs with its data.
    pub running: Vec<ListedMember>,
}

/// The error for a member of this cluster that has not been switched yet.
#[derive(Debug, thiserror::Error)]
#[error("etcd still runs there")]
pub struct EtcdRuns;

impl Inquiry<'_> {
    /// Tries each of the member's URLs, with this time limit for each.
    pub async fn ask(&self, member: &ListedMember, limit: Duration) -> anyhow::Result<Reply> {
        let mut failure = anyhow!("it has never started");
        for url in &member.peer_urls {
            let reply = tokio::time::timeout(limit, self.ask_at(url, member.id)).await;
            match reply.unwrap_or_else(|_| Err(anyhow!("no answer"))).with_context(|| url.clone()) {
                Err(error) if !error.is::<EtcdRuns>() => failure = error,
                answer => return answer,
            }
        }
        Err(failure)
    }

    async fn ask_at(&self, url: &str, id: u64) -> anyhow::Result<Reply> {
        let url = Url::parse(url).map_err(|why| anyhow!("{why}"))?;
        let request = Request::get(format!("{TAKEOVER_PATH}?{}", spans_to_query(self.spans)));
        let response = peer_request::fetch(self.connector, &url, request).await?;
        if response.status() != StatusCode::OK {
            let is_kvd = response.headers().contains_key(KVD_HEADER);
            ensure!(!is_kvd, "kvd runs there, but was not started on etcd's data directory");
            // Any other status comes from a proxy or an unrelated server.
            ensure!(
                response.status() == StatusCode::NOT_FOUND,
                "it returned {}",
                response.status()
            );
            // A restored database may list the members of the cluster that its snapshot came from.
            if let Ok(answer) = bootstrap::members(url, self.connector.clone(), None).await {
                let cluster = answer.cluster_id;
                ensure!(cluster == self.cluster, "an etcd of cluster {cluster:x} runs there");
            }
            return Err(EtcdRuns.into());
        }

        let offer: Offer =
            serde_json::from_slice(response.body()).context("its offer cannot be decoded")?;
        ensure!(offer.cluster == self.cluster, "it has the data of cluster {:x}", offer.cluster);
        if offer.stage == Stage::Converted {
            let running = bootstrap::members(url, self.connector.clone(), None).await?.members;
            return Ok(Reply { offer, running });
        }
        ensure!(offer.member == id, "it has the data of {}", offer.title(offer.member));
        Ok(Reply { offer, running: Vec::new() })
    }
}
