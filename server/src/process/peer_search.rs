//! Finds the other members at addresses that the operator has given, because the member table has old ones.
//!
//! Only a quorum can change the table, and the members have none until they find each other. So this member
//! asks each given URL which member it leads to, and uses it for that member. When there is a leader, each
//! member updates its own URLs in the table. The file with the given URLs is removed then, so that it
//! cannot mislead a later start.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::text;
use futures_util::future::join_all;
use store::datadir::markers;
use tokio::sync::mpsc;

use super::bootstrap;
use crate::atomic_file::replace_file;
use crate::config::Url;
use crate::net::peer_request::JOIN_TIMEOUT;
use crate::net::tls::Connector;
use crate::raft::{FoundPeer, Identity};
use crate::replica::ReplicaContext;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Writes the URLs for the next start of the member.
pub fn write_urls(data_dir: &Path, urls: &[String]) -> anyhow::Result<()> {
    replace_file(&markers::PEER_URLS.path(data_dir), &(urls.join("\n") + "\n"), 0o644)
}

/// Returns the URLs from [`write_urls`], unless the member has found the others since.
pub fn pending_urls(data_dir: &Path) -> Vec<Url> {
    read_urls(&markers::PEER_URLS.path(data_dir)).unwrap_or_default()
}

pub struct PeerSearch {
    pub identity: Identity,
    pub shared: Arc<ReplicaContext>,
    pub connector: Arc<Connector>,
    pub found: mpsc::Sender<FoundPeer>,
}

impl PeerSearch {
    /// Asks the URLs in the file, if there is one, until this member has caught up with a leader.
    pub async fn run(self, data_dir: &Path) {
        let file = markers::PEER_URLS.path(data_dir);
        if !file.exists() {
            return;
        }
        let urls = match read_urls(&file) {
            Ok(urls) => urls,
            Err(why) => {
                return tracing::warn!("{}: {why}; correct it, and restart", file.display());
            }
        };
        join_all(urls.into_iter().map(|url| self.keep_asking(url))).await;
        if let Err(error) = std::fs::remove_file(&file) {
            tracing::warn!("cannot remove {}: {error}; remove it by hand", file.display());
        }
    }

    async fn keep_asking(&self, url: Url) {
        let mut reported = None;
        while !self.shared.has_caught_up.load(Ordering::Acquire) {
            let result = self.member_at(&url).await;
            if let Ok(id) = result
                && id != self.identity.member_id
            {
                // The receiver is dropped only when the member stops.
                let _ = self.found.send(FoundPeer { id, url: url.to_string() }).await;
            }
            if reported.as_ref() != Some(&result) {
                match &result {
                    Ok(id) => tracing::info!("found member {id:x} at {url}"),
                    Err(why) => tracing::warn!("found no member of this cluster at {url}: {why}"),
                }
                reported = Some(result);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn member_at(&self, url: &Url) -> Result<u64, String> {
        let query = bootstrap::members(url.clone(), self.connector.clone(), None);
        let answer = tokio::time::timeout(JOIN_TIMEOUT, query).await;
        let answer = answer.map_err(|_| "it does not respond".to_owned())?;
        let answer = answer.map_err(|error| text::without_errno(error.root_cause()))?;
        match answer.process {
            Some(process) if answer.cluster_id == self.identity.cluster_id => Ok(process.member_id),
            _ => Err(format!("it belongs to cluster {:x}", answer.cluster_id)),
        }
    }
}

fn read_urls(file: &Path) -> Result<Vec<Url>, String> {
    let text = text::read(file).map_err(|error| text::without_errno(&error))?;
    let words = text.split(|c: char| c == ',' || c.is_whitespace());
    words.filter(|word| !word.is_empty()).map(Url::parse).collect()
}
