//! Compares the URLs of a member as etcd does: a name equals the addresses that it resolves to.

use std::net::{SocketAddr, ToSocketAddrs as _};

/// The host and port of a URL, and whether it has TLS.
pub type Target<'a> = (&'a str, u16, bool);

/// True if each target of one list has a match in the other. A name that cannot be resolved matches nothing.
#[must_use]
pub fn resolve_alike(one: &[Target<'_>], other: &[Target<'_>]) -> bool {
    let resolve = |(host, port, is_tls): &Target<'_>| -> Vec<(SocketAddr, bool)> {
        (*host, *port)
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .map(|address| (address, *is_tls))
            .collect()
    };
    let mut other: Vec<_> = other.iter().map(resolve).collect();
    // Each match is removed, so that no URL matches twice.
    one.len() == other.len()
        && one.iter().map(resolve).all(|own| {
            let found =
                other.iter().position(|theirs| theirs.iter().any(|address| own.contains(address)));
            found.map(|at| other.swap_remove(at)).is_some()
        })
}
