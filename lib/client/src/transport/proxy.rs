//! Connections through the proxy of `HTTPS_PROXY`, which gRPC uses with and without TLS.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use base::text;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::{Either, select};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::address::{Address, scheme, split_login};

/// Size of the head of the proxy's response.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Time after which a direct connection is tried, too: half the default of `--dial-timeout`.
const PROXY_HEAD_START: Duration = Duration::from_secs(1);

/// The values of `HTTPS_PROXY` and `NO_PROXY`.
static VARIABLES: OnceLock<Option<(String, String)>> = OnceLock::new();

/// Makes the connections of this process follow the variables. A member does not call this: it has them for
/// S3 and notifications, and reaches other members directly.
pub fn use_proxy_of_environment() {
    let variable = |name: &str| {
        [name.to_owned(), name.to_lowercase()]
            .iter()
            .find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()))
    };
    VARIABLES
        .get_or_init(|| Some((variable("HTTPS_PROXY")?, variable("NO_PROXY").unwrap_or_default())));
}

/// Connects directly if the proxy does not apply, or does not reach the address.
pub async fn connect(to: &Address) -> io::Result<TcpStream> {
    let direct = || TcpStream::connect((to.host.as_str(), to.port));
    let proxy = VARIABLES
        .get()
        .and_then(Option::as_ref)
        .filter(|(_, exceptions)| !is_excepted(to, exceptions));
    let Some((proxy, _)) = proxy else { return direct().await };
    let later = async {
        tokio::time::sleep(PROXY_HEAD_START).await;
        direct().await
    };
    let (of_proxy, error) = match select(pin!(tunnel(proxy, to)), pin!(later)).await {
        Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => return Ok(stream),
        Either::Left((of_proxy, _)) => (of_proxy, direct().await),
        Either::Right((error, through_proxy)) => (through_proxy.await, error),
    };
    of_proxy.or_else(|of_proxy| {
        error.map_err(|error| {
            let [error, of_proxy] = [error, of_proxy].map(|it| text::without_errno(&it));
            io::Error::other(format!("{error}, and through HTTPS_PROXY: {of_proxy}"))
        })
    })
}

async fn tunnel(proxy: &str, to: &Address) -> io::Result<TcpStream> {
    let (proxy, login) = split_login(proxy.trim());
    let address = scheme(&proxy).1.trim_end_matches('/');
    let address = Address::parse(address).or_else(|| Address::parse(&format!("{address}:80")));
    let address =
        address.ok_or_else(|| io::Error::other("it is not of the form http://host:port"))?;
    let mut stream = TcpStream::connect((address.host, address.port)).await?;
    let login = login.map(|(user, password)| BASE64_STANDARD.encode(format!("{user}:{password}")));
    let login =
        login.map(|login| format!("Proxy-Authorization: Basic {login}\r\n")).unwrap_or_default();
    let to = to.authority();
    stream
        .write_all(format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{login}\r\n").as_bytes())
        .await?;
    // Byte by byte, because the server's first bytes may follow at once.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    let status =
        head.lines().next().and_then(|line| line.split_once(' ')).map_or("", |(_, status)| status);
    if status.starts_with('2') {
        Ok(stream)
    } else {
        Err(io::Error::other(format!("the proxy returned {status}")))
    }
}

/// As in Go: this machine, `*`, an address, a network, or a domain with its subdomains, each with any port or one.
fn is_excepted(to: &Address, exceptions: &str) -> bool {
    let (host, ip) = (to.name().to_lowercase(), to.name().parse::<IpAddr>().ok());
    let matches = |entry: &str| {
        let with_port = Address::parse(entry);
        let name = with_port.as_ref().map_or(entry, |it| &it.host).trim_start_matches('*');
        let is_host = match name.split_once('/') {
            Some((network, bits)) => is_in_network(ip, network, bits).unwrap_or(false),
            None if ip.is_some() => name.parse().ok() == ip,
            None => host == name || host.ends_with(&format!(".{}", name.trim_start_matches('.'))),
        };
        entry == "*" || is_host && with_port.is_none_or(|it| it.port == to.port)
    };
    host == "localhost"
        || ip.is_some_and(|ip| ip.is_loopback())
        || exceptions.to_lowercase().split(',').map(str::trim).any(matches)
}

fn is_in_network(ip: Option<IpAddr>, network: &str, bits: &str) -> Option<bool> {
    let same_bits = match (ip?, network.parse().ok()?) {
        (IpAddr::V4(ip), IpAddr::V4(network)) => (ip.to_bits() ^ network.to_bits()).leading_zeros(),
        (IpAddr::V6(ip), IpAddr::V6(network)) => (ip.to_bits() ^ network.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(same_bits >= bits.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_has_the_rules_of_go() {
        for (address, excepted, others) in [
            (
                "pi1.Home:2379",
                "*|home|.home|*.home|a, PI1.home|pi1.home:2379",
                "|ome|pi1|.pi1.home|home:2380",
            ),
            (
                "10.0.0.7:2379",
                "10.0.0.7|10.0.0.0/8|10.0.0.7:2379",
                "10.0.0.70|0.7|10.0.0.8/29|::/0",
            ),
            ("[fd00::7]:2379", "fd00::7|fd00::/8|[fd00::7]:2379", "fd00::8"),
        ] {
            let address = Address::parse(address).unwrap();
            excepted.split('|').for_each(|entry| assert!(is_excepted(&address, entry), "{entry}"));
            others.split('|').for_each(|entry| assert!(!is_excepted(&address, entry), "{entry}"));
        }
        assert!(
            ["localhost:1", "127.0.0.2:1", "[::1]:1"]
                .iter()
                .all(|it| is_excepted(&Address::parse(it).unwrap(), ""))
        );
    }
}
