//! Checks that a member connects from an address that its certificate is for, as etcd does.

use std::net::IpAddr;

use client::dns;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use x509::CertificateNames;

use crate::net::resolver;

/// Accepts an address of the certificate, one that a host name of it resolves to, and one whose reverse
/// lookup gives such a name. A certificate without names and addresses is for any address.
pub(super) async fn check_address(names: &CertificateNames, from: IpAddr) -> Result<(), String> {
    let (CertificateNames { addresses, hosts, .. }, from) = (names, from.to_canonical());
    if addresses.is_empty() && hosts.is_empty()
        || addresses.iter().any(|address| address.to_canonical() == from)
        || has_address(hosts, from).await
        || !hosts.is_empty() && has_name_of(hosts, from).await
    {
        return Ok(());
    }
    let all: Vec<String> = addresses.iter().map(ToString::to_string).chain(hosts.clone()).collect();
    let for_wildcards = match hosts.iter().any(|host| host.starts_with("*.")) {
        true => "give that address a name below the wildcard in /etc/hosts or a PTR record, or ",
        false => "",
    };
    Err(format!(
        "its certificate is for {}, and it calls from {from}; {for_wildcards}start it with \
         --feature-gates=SetMemberLocalAddr=true if it has several addresses, or this member with \
         --peer-skip-client-san-verification",
        all.join(", ")
    ))
}

/// Resolves all names at once, so that a slow one does not delay the one that matches.
async fn has_address(hosts: &[String], address: IpAddr) -> bool {
    let mut lookups = FuturesUnordered::new();
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        lookups.push(resolves_to(host, address));
    }
    while let Some(is_match) = lookups.next().await {
        if is_match {
            return true;
        }
    }
    false
}

/// A deleted name keeps its last address, because the C library may report a dead name server in the same way.
async fn resolves_to(host: &str, address: IpAddr) -> bool {
    let found = resolver::resolve(host, 0).await.unwrap_or_default();
    found.iter().any(|it| it.ip().to_canonical() == address)
}

/// Here a wildcard stands for any number of labels.
async fn has_name_of(hosts: &[String], address: IpAddr) -> bool {
    let found = tokio::task::spawn_blocking(move || dns::names_of(address)).await;
    found.unwrap_or_default().iter().any(|name| {
        hosts.iter().any(|host| match host.starts_with("*.") {
            true => name.ends_with(&host[1..]),
            false => name == host,
        })
    })
}
