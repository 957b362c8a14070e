//! `--discovery-endpoints`: the members of a new cluster register in another cluster, and wait there
//! until all have done so. Keys and values are those of etcd:
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size    number of members; written by the operator beforehand
//! /_etcd/registry/TOKEN/members/ID      name=url,name=url of a member; the ID is hexadecimal
//! ```
//! If more members register than the cluster has, the first ones found it.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use base::text;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use store::cluster::ids;
use tokio::time::sleep;

use super::service::{self, Service};
use crate::config::discovery::RegistryOptions;
use crate::config::{Config, InitialMember};
use crate::http::client_runtime::runtime;

/// Largest exponent of the pause between two attempts: 2^8 seconds.
const BACKOFF_EXPONENT_MAX: u32 = 8;

/// Registers this member, and returns all members of the new cluster once they are known.
///
/// # Errors
/// If the list cannot be used, the reason and the remedy. Without a connection it tries again for ever,
/// as etcd does.
pub fn join(config: &Config, options: &RegistryOptions) -> anyhow::Result<Vec<InitialMember>> {
    let own_urls = &config.initial_advertise_peer_urls;
    let mut sorted = own_urls.clone();
    sorted.sort();
    let member_id = ids::member_id(&sorted, &options.token);
    let keys = Keys::new(&options.token, member_id);
    let pairs: Vec<String> = sorted.iter().map(|url| format!("{}={url}", config.name)).collect();
    tracing::info!("bootstrapping the cluster using v3 discovery");
    let mut registry = Registry { service: Service::new(options), keys, failures: 0 };
    runtime()?.block_on(registry.join(&pairs.join(","))).map_err(|error| {
        anyhow!("--discovery-endpoints: failed to join discovery cluster ({error})")
    })
}

/// Keys of a cluster in the discovery service.
struct Keys {
    size: String,
    members: String,
    own: String,
}

impl Keys {
    fn new(token: &str, member_id: u64) -> Self {
        let prefix = format!("/_etcd/registry/{}", clean_path(token));
        let prefix = prefix.trim_end_matches('/');
        Self {
            size: format!("{prefix}/_config/size"),
            members: format!("{prefix}/members"),
            own: format!("{prefix}/members/{member_id:x}"),
        }
    }
}

/// Removes surplus slashes, as etcd does when it builds the keys.
fn clean_path(token: &str) -> String {
    token.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// A registered member.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    /// Revision at which the member registered. The list is in this order.
    create_revision: i64,
    key: String,
    /// `name=url,name=url`.
    urls: String,
}

/// State of the list at a revision.
#[derive(Debug)]
struct MemberList {
    size: usize,
    entries: Vec<Entry>,
    revision: i64,
}

impl MemberList {
    /// True if others have registered for all places.
    fn is_full(&self, own_key: &str) -> bool {
        let founders = self.entries.iter().take(self.size);
        self.entries.len() >= self.size && !founders.clone().any(|entry| entry.key == own_key)
    }

    /// Returns the founders, once all have registered.
    fn founders(&self) -> Option<String> {
        let urls = self.entries.iter().take(self.size).map(|entry| entry.urls.as_str());
        (self.entries.len() >= self.size).then(|| urls.collect::<Vec<_>>().join(","))
    }
}

struct Registry<'a> {
    service: Service<'a>,
    keys: Keys,
    /// Failed requests since the last successful one.
    failures: u32,
}

impl Registry<'_> {
    async fn join(&mut self, own: &str) -> anyhow::Result<Vec<InitialMember>> {
        self.list().await?;
        self.register(own).await?;
        loop {
            let list = self.list().await?;
            if let Some(founders) = list.founders() {
                tracing::info!(cluster = founders, "found all needed peers from discovery service");
                return InitialMember::parse_list(&founders).map_err(|why| {
                    anyhow!("discovery: invalid peer URL: {why}; use another --discovery-token")
                });
            }
            tracing::info!(
                cluster_size = list.size,
                found_peers = list.entries.len(),
                "waiting for peers from discovery service"
            );
            if let Err(error) = self.service.changed(&self.keys.members, list.revision + 1).await {
                self.pause("wait for peers", &error).await?;
            }
        }
    }

    /// Reads the list. Retries until the service responds.
    ///
    /// # Errors
    /// If the operator has not prepared the list, or if it has no place for this member.
    async fn list(&mut self) -> anyhow::Result<MemberList> {
        let list = loop {
            match self.try_list().await? {
                Ok(list) => break list,
                Err(error) => self.pause("cluster status check", &error).await?,
            }
        };
        self.failures = 0;
        ensure!(
            !list.is_full(&self.keys.own),
            "discovery: cluster is full; do not reuse a discovery token: generate a new one to \
             bootstrap a cluster"
        );
        Ok(list)
    }

    /// The inner error is one of the connection.
    async fn try_list(&mut self) -> anyhow::Result<Result<MemberList, service::Error>> {
        let Keys { size, members, .. } = &self.keys;
        let request = RangeRequest { key: size.clone().into(), ..RangeRequest::default() };
        let found = match self.service.range(request).await {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let Some(row) = found.kvs.first() else {
            bail!(
                "discovery: size key not found; write the number of members: etcdctl put {} 3",
                text::shell_word(size)
            );
        };
        let value = String::from_utf8_lossy(&row.parse()?.value).into_owned();
        let Some(size) = value.parse::<usize>().ok().filter(|size| *size > 0) else {
            bail!("discovery: size key is bad; write a number of members to {size}, not {value:?}");
        };
        let range_end = service::end_of_prefix(members);
        let request =
            RangeRequest { key: members.clone().into(), range_end, ..RangeRequest::default() };
        let found = match self.service.range(request).await {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let mut entries = Vec::new();
        for row in &found.kvs {
            let row = row.parse()?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            let (key, urls) = (text(&row.key), text(&row.value));
            match urls.contains('=') {
                true => entries.push(Entry { create_revision: row.create_revision, key, urls }),
                false => {
                    tracing::warn!(key, urls, "invalid peer info returned from discovery service")
                }
            }
        }
        entries.sort_by_key(|entry| entry.create_revision);
        let revision = found.header.unwrap_or_default().revision;
        Ok(Ok(MemberList { size, entries, revision }))
    }

    async fn register(&mut self, urls: &str) -> anyhow::Result<()> {
        let key = self.keys.own.clone();
        let request = PutRequest {
            key: key.clone().into(),
            value: urls.to_owned().into(),
            ..PutRequest::default()
        };
        while let Err(error) = self.service.put(request.clone()).await {
            self.pause("register member itself", &error).await?;
        }
        self.failures = 0;
        tracing::info!(key, urls, "registered this member at the discovery service");
        Ok(())
    }

    /// Waits before the next attempt, longer after each failure. Fails at once if another attempt does
    /// not help.
    async fn pause(&mut self, step: &str, error: &service::Error) -> anyhow::Result<()> {
        ensure!(!error.is_permanent, "{error}");
        self.failures = self.failures.saturating_add(1);
        let backoff = Duration::from_secs(1 << self.failures.min(BACKOFF_EXPONENT_MAX));
        tracing::warn!(reason = step, ?backoff, %error, "retry connecting to discovery service");
        sleep(backoff).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(size: usize, keys: &[&str]) -> MemberList {
        let entry = |key: &&str| Entry {
            create_revision: 1,
            key: (*key).into(),
            urls: format!("{key}=http://{key}:1"),
        };
        MemberList { size, entries: keys.iter().map(entry).collect(), revision: 1 }
    }

    #[test]
    fn the_first_registered_members_form_the_cluster() {
        for (size, keys, full, founders) in [
            (2, &["a"][..], false, None),
            (2, &["a", "b"], true, Some("a=http://a:1,b=http://b:1")),
            (2, &["a", "own", "c"], false, Some("a=http://a:1,own=http://own:1")),
            (2, &["a", "b", "own"], true, Some("a=http://a:1,b=http://b:1")),
        ] {
            let list = list(size, keys);
            assert_eq!(list.is_full("own"), full, "{keys:?}");
            assert_eq!(list.founders().as_deref(), founders, "{keys:?}");
        }
    }

    #[test]
    fn registry_keys_equal_those_of_etcd() {
        let keys = Keys::new("/one//two/", 0xab);
        assert_eq!(keys.size, "/_etcd/registry/one/two/_config/size");
        assert_eq!(keys.own, "/_etcd/registry/one/two/members/ab");
    }
}
