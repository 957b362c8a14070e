//! Checks that a member connects from an address that its certificate is for, as etcd does.

use std::net::IpAddr;

use client::dns;
use x509::CertificateNames;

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

async fn has_address(hosts: &[String], address: IpAddr) -> bool {
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        // A host name that does not resolve matches no address.
        if let Ok(mut found) = tokio::net::lookup_host((host.as_str(), 0)).await
            && found.any(|found| found.ip().to_canonical() == address)
        {
            return true;
        }
    }
    false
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
