//! The address of a member: a host and the port for clients. Members use the next port.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use anyhow::{bail, ensure};

use crate::config::Url;

const DEFAULT_PORT: u16 = 2379;

/// How the names of interfaces to a real network begin. `host0` is that of a container of systemd.
const PHYSICAL_INTERFACES: [&str; 7] = ["eth", "en", "wl", "usb", "lan", "bond", "host"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Without brackets.
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Parses `HOST` or `HOST:PORT`, also as a part of a URL.
    pub fn parse(text: &str) -> Result<Address, String> {
        let bare = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
        let unbracketed = bare.trim_start_matches('[').trim_end_matches(']');
        let with_port = match unbracketed.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]:{DEFAULT_PORT}"),
            Err(_) if bare.contains(':') => bare.to_owned(),
            Err(_) => format!("{bare}:{DEFAULT_PORT}"),
        };
        let address = Url::parse(&format!("https://{with_port}")).map(|url| Address::of(&url));
        match address {
            Ok(address) if address.ip().is_some_and(|ip| ip.is_unspecified()) => {
                Err(format!("other machines cannot connect to {}", address.host))
            }
            Ok(address) if !address.host.is_empty() && (1..u16::MAX).contains(&address.port) => {
                Ok(address)
            }
            _ => Err(format!(
                "must be HOST or HOST:PORT with a port from 1 to 65534, not \"{text}\""
            )),
        }
    }

    pub fn of(url: &Url) -> Address {
        Address { host: url.host().to_owned(), port: url.port() }
    }

    pub fn of_ip(ip: IpAddr, port: Option<u16>) -> Address {
        Address { host: ip.to_canonical().to_string(), port: port.unwrap_or(DEFAULT_PORT) }
    }

    pub fn ip(&self) -> Option<IpAddr> {
        match self.host.as_str() {
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok(),
        }
    }

    /// True for an IP address that this machine has.
    pub fn is_own_ip(&self) -> bool {
        self.ip().is_some_and(|ip| UdpSocket::bind((ip, 0)).is_ok())
    }

    pub fn client_url(&self) -> String {
        url(&self.host, self.port)
    }

    pub fn peer_url(&self) -> String {
        url(&self.host, self.port + 1)
    }

    /// Returns the address to listen on: all addresses of this machine if `everywhere`, or if the host
    /// is not one of them.
    pub fn to_listen(&self, everywhere: bool) -> Address {
        let ip = match self.ip() {
            Some(ip) if ip.is_loopback() || self.is_own_ip() && !everywhere => ip,
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        Address::of_ip(ip, Some(self.port))
    }
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn url(host: &str, port: u16) -> String {
    format!("https://{}:{port}", bracketed(host))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            DEFAULT_PORT => write!(f, "{}", self.host),
            port => write!(f, "{}:{port}", bracketed(&self.host)),
        }
    }
}

/// Returns the address from which this machine would reach another one. No packet is sent.
pub fn source_ip(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the address of this machine on its default route. Without one, returns its address on a
/// physical interface, if it has exactly one.
///
/// # Errors
/// Rather than guess. Before the router is up, the only address may be that of Docker's bridge or of a VPN.
pub fn own_ip() -> anyhow::Result<IpAddr> {
    // Addresses that are reserved for documentation, so that only a default route leads to them.
    let outside = ["192.0.2.1:9", "[2001:db8::1]:9"];
    if let Some(ip) = outside.iter().find_map(|to| source_ip(to.parse().ok()?)) {
        return Ok(ip);
    }

    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let interfaces: BTreeMap<IpAddr, &str> = routes.lines().filter_map(source_of_route).collect();
    let is_physical = |name: &str| PHYSICAL_INTERFACES.iter().any(|it| name.starts_with(it));
    let physical: Vec<_> = interfaces.iter().filter(|(_, name)| is_physical(name)).collect();
    if let [(only, _)] = physical.as_slice() {
        return Ok(**only);
    }

    ensure!(
        !interfaces.is_empty(),
        "this machine has no address in a network; connect it, or give --address"
    );
    let listed: Vec<String> =
        interfaces.iter().map(|(ip, name)| format!("{ip} on {name}")).collect();
    bail!(
        "this machine has no default route, so its address is not clear (it has {}); wait until the \
         network is up, or give --address",
        listed.join(", ")
    )
}

/// Returns the address that this machine uses for a line of `/proc/net/route`, and the interface.
fn source_of_route(line: &str) -> Option<(IpAddr, &str)> {
    let mut fields = line.split_whitespace();
    let interface = fields.next()?;
    let network = Ipv4Addr::from(u32::from_str_radix(fields.next()?, 16).ok()?.to_ne_bytes());
    // A DHCP client assigns itself such an address while it gets no answer.
    if network.is_link_local() {
        return None;
    }
    let first_host = Ipv4Addr::from_bits(network.to_bits() | 1);
    Some((source_ip((first_host, 9).into())?, interface))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, shown, peer_url) in [
            ("pi1.local", "pi1.local", "https://pi1.local:2380"),
            ("10.0.0.1:2479", "10.0.0.1:2479", "https://10.0.0.1:2480"),
            ("https://pi1:2379/", "pi1", "https://pi1:2380"),
            ("fd00::1", "fd00::1", "https://[fd00::1]:2380"),
            ("[fd00::1]", "fd00::1", "https://[fd00::1]:2380"),
            ("[fd00::1]:7", "[fd00::1]:7", "https://[fd00::1]:8"),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!((&*address.to_string(), &*address.peer_url()), (shown, peer_url));
        }
        for text in ["", ":2379", "pi1:", "pi1:0", "pi1:65535", "pi1:x", "0.0.0.0", "::"] {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
