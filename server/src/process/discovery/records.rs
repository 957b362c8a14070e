//! `--discovery-srv`: the members by the SRV records of a domain.
//!
//! `_etcd-server-ssl._tcp` lists the members with TLS, `_etcd-server._tcp` those without. Records have
//! no names of members. This member is the one at an address of `--initial-advertise-peer-urls`; the
//! others get numbers, until they report their names.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};

use base::text;
use client::dns::{self, Target};

use crate::config::discovery::DnsDiscovery;
use crate::config::{Config, InitialMember, Url};

/// Returns the members that the records list. `lookup` returns the targets of the records with a name.
///
/// # Errors
/// What was looked up, why it failed, and what to do.
pub fn members(
    config: &Config,
    dns: &DnsDiscovery,
    lookup: impl Fn(&str) -> Result<Vec<Target>, String>,
) -> Result<Vec<InitialMember>, String> {
    let mut nodes = Vec::new();
    let mut failures = Vec::new();
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let name = dns::record_name(service, &dns.suffix, &dns.domain);
        let found = lookup(&name).and_then(|targets| list(config, scheme, &name, &targets));
        match found {
            Ok(found) => nodes.extend(found),
            Err(why) => {
                let service = name.split('.').next().unwrap_or_default();
                failures.push(format!("error querying DNS SRV records for {service} {why}"));
            }
        }
    }
    if nodes.is_empty() {
        let why = failures.join(", ");
        return Err(format!(
            "{why}; correct the records of {}, or use --initial-cluster",
            dns.domain
        ));
    }
    for node in &nodes {
        tracing::info!(node, "got bootstrap from DNS for etcd-server");
    }
    let members = InitialMember::parse_list(&nodes.join(","))?;
    if !members.iter().any(|member| member.name == config.name) {
        return Err(format!(
            "cannot find local etcd member {:?} in SRV records, which list {}; add a record that \
             leads to --initial-advertise-peer-urls",
            config.name,
            nodes.join(",")
        ));
    }
    Ok(members)
}

/// Returns `name=url` for each target.
fn list(
    config: &Config,
    scheme: &str,
    name: &str,
    targets: &[Target],
) -> Result<Vec<String>, String> {
    let mut own: BTreeMap<SocketAddr, &Url> = BTreeMap::new();
    for url in &config.initial_advertise_peer_urls {
        own.insert(resolve(url.host(), url.port())?, url);
    }
    let (mut nodes, mut failure) = (Vec::new(), None);
    let mut numbers = 0..;
    for target in targets {
        let at = match resolve(&target.host, target.port) {
            Ok(at) => own.get(&at),
            Err(why) => {
                failure = Some(why);
                continue;
            }
        };
        let url = format!("{scheme}://{target}");
        match at {
            Some(own) if own.is_tls() != (scheme == "https") => {
                failure = Some(format!(
                    "bootstrap at {url} from DNS for {name} has scheme mismatch with expected peer \
                     {own}"
                ));
            }
            Some(_) => nodes.push(format!("{}={url}", config.name)),
            None => nodes.extend(numbers.next().map(|number: usize| format!("{number}={url}"))),
        }
    }
    match failure {
        Some(why) if nodes.is_empty() => Err(why),
        Some(why) => {
            tracing::warn!("a record of {name} is ignored: {why}");
            Ok(nodes)
        }
        None => Ok(nodes),
    }
}

/// Returns the first address of a host, IPv4 before IPv6 as in Go.
fn resolve(host: &str, port: u16) -> Result<SocketAddr, String> {
    let failed = |why: &str| format!("lookup {host}: {why}");
    let found: Vec<SocketAddr> = (host, port)
        .to_socket_addrs()
        .map_err(|error| failed(&text::without_errno(&error)))?
        .collect();
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| failed("no such host"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(own: &str) -> Config {
        let url = Url::parse(own).unwrap();
        Config { name: "n1".into(), initial_advertise_peer_urls: vec![url], ..Config::default() }
    }

    /// Returns the members of a domain whose records have these ports of 127.0.0.1.
    fn found(own: &str, secure: &[u16], plain: &[u16]) -> Result<String, String> {
        let dns = DnsDiscovery { domain: "example.com".into(), suffix: "blue".into() };
        let target = |port: &u16| Target { host: "127.0.0.1".into(), port: *port };
        let lookup = |name: &str| match name {
            "_etcd-server-ssl-blue._tcp.example.com" if !secure.is_empty() => {
                Ok(secure.iter().map(target).collect())
            }
            "_etcd-server-blue._tcp.example.com" if !plain.is_empty() => {
                Ok(plain.iter().map(target).collect())
            }
            name => Err(format!("lookup {name}: no such host")),
        };
        let members = members(&config(own), &dns, lookup)?;
        let urls = |member: &InitialMember| store::cluster::join_urls(&member.peer_urls);
        let lines: Vec<String> =
            members.iter().map(|member| format!("{}={}", member.name, urls(member))).collect();
        Ok(lines.join(" "))
    }

    #[test]
    fn the_local_member_is_found_by_its_address() {
        let own = "http://localhost:1";
        let want = "0=http://127.0.0.1:2 1=http://127.0.0.1:3 n1=http://127.0.0.1:1";
        assert_eq!(found(own, &[], &[2, 1, 3]).unwrap(), want);
        // As in etcd, both services count from 0.
        let want = "0=http://127.0.0.1:4,https://127.0.0.1:2 n1=https://127.0.0.1:1";
        assert_eq!(found("https://127.0.0.1:1", &[1, 2], &[4]).unwrap(), want);
    }

    #[test]
    fn errors_contain_the_queried_srv_records() {
        let own = "http://127.0.0.1:1";
        let why = "error querying DNS SRV records for _etcd-server-ssl-blue lookup \
                   _etcd-server-ssl-blue._tcp.example.com: no such host, error querying DNS SRV \
                   records for _etcd-server-blue lookup _etcd-server-blue._tcp.example.com: no such \
                   host; correct the records of example.com, or use --initial-cluster";
        assert_eq!(found(own, &[], &[]).unwrap_err(), why);
        let missing = found(own, &[], &[2]).unwrap_err();
        assert!(missing.starts_with("cannot find local etcd member \"n1\" in SRV records"));
        let mismatch = found(own, &[1], &[]).unwrap_err();
        assert!(mismatch.contains("has scheme mismatch with expected peer http://127.0.0.1:1"));
    }
}
