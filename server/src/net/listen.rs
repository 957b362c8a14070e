//! Listening sockets for clients and members: TCP addresses and Unix sockets.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::net::{TcpListener, UnixListener};

use crate::config::Url;
use crate::limits;

/// Time that a start waits for a port in use. The port of a killed process is free only shortly
/// after the process ends.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of connections that wait to be accepted. The system may allow fewer.
const LISTEN_BACKLOG: i32 = 4096;

/// Time between two attempts to bind a port in use.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A bound socket. It does not need a runtime yet.
pub enum BoundSocket {
    Tcp(std::net::TcpListener),
    Unix { listener: std::os::unix::net::UnixListener, path: Option<SocketPathGuard> },
}

/// Options for binding TCP sockets.
pub struct TcpOptions {
    /// Other processes may listen on the same ports (`SO_REUSEPORT`).
    pub reuse_port: bool,
    /// Ports where this process listens on a single IPv6 address. There, 0.0.0.0 accepts IPv4 only.
    pub ipv6_ports: Vec<u16>,
    /// An address need not belong to this machine yet (`IP_FREEBIND`).
    pub free_bind: bool,
}

impl TcpOptions {
    /// Options for all URLs that this process listens on.
    pub fn new<'a>(reuse_port: bool, urls: impl Iterator<Item = &'a Url>) -> TcpOptions {
        let single = |address: &SocketAddr| address.is_ipv6() && !address.ip().is_unspecified();
        let addresses = urls.filter_map(Url::listen_address).filter(single);
        let ipv6_ports = addresses.map(|address| address.port()).collect();
        TcpOptions { reuse_port, ipv6_ports, free_bind: false }
    }
}

/// Binds sockets for all URLs. The configuration has checked that they are listen URLs.
pub fn bind(urls: &[Url], option: &str, tcp: &TcpOptions) -> anyhow::Result<Vec<BoundSocket>> {
    let bind = |url: &Url| match url.socket_path() {
        Some(path) => bind_unix(path, option),
        None => bind_tcp(url, option, tcp),
    };
    urls.iter().map(bind).collect()
}

fn bind_tcp(url: &Url, option: &str, tcp: &TcpOptions) -> anyhow::Result<BoundSocket> {
    let listener = try_bind_tcp(url, tcp).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => {
                "another process listens there; stop it or choose another address"
            }
            io::ErrorKind::AddrNotAvailable => {
                "no interface of this machine has that address; choose another one"
            }
            _ => "choose another address",
        };
        let address = url.as_str().split_once("://").map_or("", |(_, address)| address);
        anyhow!("cannot listen on {address}: {error}; {remedy} with {option}")
    })?;
    Ok(BoundSocket::Tcp(listener))
}

/// Listens as Go does: 0.0.0.0 accepts IPv6 connections as well, if the machine has IPv6.
///
/// # Errors
/// If the address cannot be bound. A port in use is retried for [`PORT_TIMEOUT`].
pub fn try_bind_tcp(url: &Url, tcp: &TcpOptions) -> io::Result<std::net::TcpListener> {
    let address = tcp_address(url)?;
    let port = address.port();
    if !address.ip().is_unspecified() || address.is_ipv4() && tcp.ipv6_ports.contains(&port) {
        return retry_while_in_use(|| open_tcp(address, tcp));
    }
    let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    let error = match retry_while_in_use(|| open_tcp(both, tcp)) {
        Err(error) if address.is_ipv4() => error,
        bound => return bound,
    };
    let listener = open_tcp(address, tcp)?;
    if error.kind() == io::ErrorKind::AddrInUse {
        tracing::warn!("{url} takes connections over IPv4 only: port {port} of IPv6 is in use");
    }
    Ok(listener)
}

/// Returns the address, with the index of the interface that the zone names.
fn tcp_address(url: &Url) -> io::Result<SocketAddr> {
    let not_available = |why| io::Error::new(io::ErrorKind::AddrNotAvailable, why);
    match url.zone() {
        None => url.listen_address().ok_or_else(|| not_available("it is not an IP address".into())),
        Some(zone) => (url.host(), url.port())
            .to_socket_addrs()
            .ok()
            .and_then(|mut found| found.next())
            .ok_or_else(|| not_available(format!("there is no interface \"{zone}\""))),
    }
}

/// Retries for [`PORT_TIMEOUT`] while the port is in use.
fn retry_while_in_use<T>(bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let until = Instant::now() + PORT_TIMEOUT;
    loop {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                std::thread::sleep(BIND_RETRY_INTERVAL);
            }
            bound => return bound,
        }
    }
}

/// Opens a listening socket. `[::]` accepts IPv4 connections as well, whatever the system's default is.
fn open_tcp(address: SocketAddr, tcp: &TcpOptions) -> io::Result<std::net::TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if tcp.reuse_port {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if tcp.free_bind {
        // Some sandboxes lack the option. Binding then works for the addresses that are there.
        let _ = sockopt::set_ip_freebind(&socket, true);
    }
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, !address.ip().is_unspecified())?;
    }
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, LISTEN_BACKLOG)?;
    Ok(socket.into())
}

fn bind_unix(path: &Path, option: &str) -> anyhow::Result<BoundSocket> {
    let bind = || std::os::unix::net::UnixListener::bind(path);
    let listener = match bind() {
        // A killed process leaves its socket file behind.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_stale_socket(path) => {
            std::fs::remove_file(path).and_then(|()| bind())
        }
        bound => bound,
    };
    let listener = listener.map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => "it exists already; choose another path",
            _ => "choose another path",
        };
        anyhow!("cannot listen on {}: {error}; {remedy} with {option}", path.display())
    })?;
    listener.set_nonblocking(true)?;
    Ok(BoundSocket::Unix { listener, path: Some(SocketPathGuard(path.to_owned())) })
}

/// True if the file is a socket without a listener. Any other kind of file is not kvd's.
fn is_stale_socket(path: &Path) -> bool {
    use std::os::unix::fs::FileTypeExt as _;
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    is_socket && UnixStream::connect(path).is_err_and(refused)
}

/// Removes the path of a Unix socket when dropped.
pub struct SocketPathGuard(PathBuf);

impl Drop for SocketPathGuard {
    fn drop(&mut self) {
        // If this fails, the next start replaces the file.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// A socket that accepts connections on a runtime.
pub enum Listener {
    Tcp(TcpListener),
    /// `_path` removes the socket file when the listener is dropped. It is set for the socket that was
    /// bound, not for its duplicates.
    Unix {
        listener: UnixListener,
        _path: Option<SocketPathGuard>,
    },
}

impl BoundSocket {
    /// Returns another handle of the socket, which does not own the file of a Unix socket.
    pub fn duplicate(&self) -> io::Result<Self> {
        Ok(match self {
            BoundSocket::Tcp(listener) => BoundSocket::Tcp(listener.try_clone()?),
            BoundSocket::Unix { listener, .. } => {
                BoundSocket::Unix { listener: listener.try_clone()?, path: None }
            }
        })
    }

    /// Registers the socket with the current runtime.
    pub fn listen(self) -> io::Result<Listener> {
        Ok(match self {
            BoundSocket::Tcp(listener) => Listener::Tcp(TcpListener::from_std(listener)?),
            BoundSocket::Unix { listener, path } => {
                Listener::Unix { listener: UnixListener::from_std(listener)?, _path: path }
            }
        })
    }
}

impl Listener {
    /// Accepts the next connection. One over a Unix socket gets the same type, because connections
    /// are only read, written and closed, which takes the same calls.
    pub async fn accept(&self) -> io::Result<std::net::TcpStream> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // This fails only if the connection is already closed.
                let _ = set_tcp_options(&stream);
                stream.into_std()
            }
            Listener::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                Ok(OwnedFd::from(stream.into_std()?).into())
            }
        }
    }
}

/// With keepalive, the kernel ends the connection of a client that has lost power. HTTP/1 has no pings.
fn set_tcp_options(stream: &tokio::net::TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, limits::TCP_KEEPALIVE_INTERVAL)?;
    Ok(sockopt::set_tcp_keepintvl(stream, limits::TCP_KEEPALIVE_INTERVAL)?)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn accepted_connections_have_tcp_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = Listener::Tcp(listener).accept().await.unwrap();
        assert!(sockopt::socket_keepalive(&accepted).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&accepted).unwrap(), limits::TCP_KEEPALIVE_INTERVAL);
    }

    #[test]
    fn binding_is_retried_while_the_port_is_in_use() {
        let tries = Cell::new(0);
        let bind = |kind: io::ErrorKind| {
            tries.set(tries.get() + 1);
            if tries.get() < 4 { Err(io::Error::from(kind)) } else { Ok(()) }
        };
        assert!(retry_while_in_use(|| bind(io::ErrorKind::AddrInUse)).is_ok());
        tries.set(0);
        assert!(retry_while_in_use(|| bind(io::ErrorKind::AddrNotAvailable)).is_err());
        assert_eq!(tries.get(), 1);
    }
}
