//! Discovery of the members of a new cluster, instead of `--initial-cluster`.
//!
//! A member with data ignores it, as in etcd. One that stopped before its log had entries needs the
//! members again, because it still has to found the cluster.

mod records;
mod registry;
mod service;

use std::borrow::Cow;

use anyhow::{anyhow, ensure};
use client::dns;

use crate::config::discovery::DnsDiscovery;
use crate::config::{ClusterState, Config, Discovery, InitialMember, Url};
use crate::net::tls::Connector;

/// Checks what can be checked without a lookup.
pub fn check(config: &Config, discovery: &Discovery) -> anyhow::Result<()> {
    let joins = config.initial_cluster_state == ClusterState::Existing;
    ensure!(
        !joins || matches!(discovery, Discovery::Dns(_)),
        "{}: should not be set when joining an existing cluster; list its members in \
         --initial-cluster",
        discovery.option()
    );
    Ok(())
}

/// Returns the configuration with the members that the discovery finds, if this member needs them.
///
/// # Errors
/// The lookup that failed, with the reason and a remedy.
pub fn with_members<'a>(
    config: &'a Config,
    has_identity: bool,
    has_entries: bool,
    connector: &Connector,
) -> anyhow::Result<Cow<'a, Config>> {
    let Some(discovery) = &config.discovery else { return Ok(Cow::Borrowed(config)) };
    if has_entries || (has_identity && config.initial_cluster_state == ClusterState::Existing) {
        let option = discovery.option();
        tracing::info!("{option} is ignored: the member has been initialized already");
        return Ok(Cow::Borrowed(config));
    }
    let mut found = config.clone();
    match discovery {
        Discovery::Dns(dns) => {
            found.initial_cluster = records::members(config, dns, dns::lookup)
                .map_err(|error| anyhow!("--discovery-srv: {error}"))?;
            found.initial_advertise_peer_urls = listed_urls(&found);
            expect_domain(&found, dns, connector);
        }
        Discovery::Registry(options) => {
            found.initial_cluster = registry::join(config, options)?;
        }
    }
    Ok(Cow::Owned(found))
}

/// Returns the peer URLs of this member as the records have them, if these lead to all advertised
/// URLs. The records may have a name for an address that is advertised as a number.
fn listed_urls(config: &Config) -> Vec<Url> {
    let own = config.initial_cluster.iter().find(|member| member.name == config.name);
    match own {
        Some(own) if own.peer_urls.len() == config.initial_advertise_peer_urls.len() => {
            own.peer_urls.clone()
        }
        _ => config.initial_advertise_peer_urls.clone(),
    }
}

/// Requires certificates for the domain instead of the hosts, if any public authority may have signed
/// them. Forged records then cannot lead to hosts of another domain.
fn expect_domain(config: &Config, dns: &DnsDiscovery, connector: &Connector) {
    let uses_tls = |member: &InitialMember| member.peer_urls.iter().any(Url::is_tls);
    if config.peer_tls.trusted_ca.is_none() && config.initial_cluster.iter().any(uses_tls) {
        connector.expect_name(dns.domain.trim_end_matches('.'));
    }
}
