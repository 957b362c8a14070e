//! Client side of the connections between members, with or without TLS, depending on the URL.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, ensure};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::BufReader;
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use x509::ServerVerifier;

use super::files::Reloadable;
use super::{Stream, UNBUFFERED, reason};
use crate::config::Url;
use crate::config::tls::Settings;
use crate::net::{PEER_FRAME_BYTES_MAX, resolver};

/// Connects to members.
pub struct Connector {
    settings: Settings,
    /// Created at the start if an authority is configured or certificates are self-signed, or else
    /// at the first connection over TLS.
    config: OnceLock<Reloadable<ClientConfig>>,
    /// Address to connect from; None: the system chooses.
    local_ip: Option<IpAddr>,
    /// Name that the certificates of all members must be for. Not set: the host in each URL.
    certified_name: OnceLock<String>,
}

impl Connector {
    /// # Errors
    /// If a file that the settings name cannot be used.
    pub fn new(settings: &Settings) -> anyhow::Result<Connector> {
        let config = OnceLock::new();
        if settings.trusted_ca.is_some() || settings.self_signed_years.is_some() {
            let loaded_config = load(settings)?;
            config.get_or_init(|| loaded_config);
        } else if let Some(own) = &settings.client_key_pair {
            x509::key_pair(&own.cert, &own.key).context(ERROR_CONTEXT)?;
        }
        let certified_name = OnceLock::new();
        Ok(Connector { settings: settings.clone(), config, local_ip: None, certified_name })
    }

    /// Sets the address to connect from.
    #[must_use]
    pub fn with_local_ip(self, local_ip: Option<IpAddr>) -> Connector {
        Connector { local_ip, ..self }
    }

    /// Sets the name that the certificates of all members must be for, instead of their hosts.
    pub fn expect_name(&self, name: &str) {
        // The discovery is the only caller, and runs once.
        let _ = self.certified_name.set(name.to_owned());
    }

    /// # Errors
    /// If the connection fails. The error has a readable reason.
    pub async fn connect(&self, url: &Url) -> io::Result<Stream> {
        let (stream, host) = match url.socket_path() {
            Some(path) => (unix(path).await?, "localhost"),
            None => {
                let addresses = resolver::resolve(url.host(), url.port()).await?;
                let stream = match self.local_ip {
                    Some(local_ip) => tcp_from(local_ip, addresses).await?,
                    None => TcpStream::connect(addresses.as_slice()).await?,
                };
                stream.set_nodelay(true)?;
                (stream, url.certified_host())
            }
        };
        if !url.is_tls() {
            return Ok(Stream::Plain(stream));
        }
        let unusable = |why: String| io::Error::new(io::ErrorKind::InvalidInput, why);
        let config = self.config().map_err(|error| unusable(format!("{error:#}")))?;
        let host = self.certified_name.get().map_or(host, String::as_str);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| unusable("the host name is not valid in certificates".to_owned()))?;
        let connector = TlsConnector::from(config);
        // Only short responses are read, so there is no buffer for them.
        let stream = connector
            .connect_with(name, BufReader::with_capacity(UNBUFFERED, stream), |connection| {
                connection.set_buffer_limit(Some(PEER_FRAME_BYTES_MAX));
            })
            .await
            .map_err(|error| io::Error::new(error.kind(), reason::describe(&error)))?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    fn config(&self) -> anyhow::Result<Arc<ClientConfig>> {
        if let Some(config) = self.config.get() {
            return Ok(config.current());
        }
        let config = load(&self.settings)?;
        // If two tasks created a configuration at the same time, either one can be used.
        Ok(self.config.get_or_init(|| config).current())
    }
}

const ERROR_CONTEXT: &str = "TLS to members";

fn load(settings: &Settings) -> anyhow::Result<Reloadable<ClientConfig>> {
    let own = settings.client_key_pair.as_ref().or(settings.server_key_pair.as_ref());
    let files = [own.map(|own| &own.cert), own.map(|own| &own.key), settings.trusted_ca.as_ref()];
    let files = files.into_iter().flatten().cloned().collect();
    let loaded = settings.clone();
    Reloadable::new(ERROR_CONTEXT, files, move || client_config(&loaded)).context(ERROR_CONTEXT)
}

/// Connects from a given address, to the addresses of the host that are of the same family.
async fn tcp_from(local_ip: IpAddr, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let unreachable = format!("cannot connect from {local_ip}: the host has no such address");
    let mut failure = io::Error::new(io::ErrorKind::AddrNotAvailable, unreachable);
    for address in addresses {
        let socket = match (local_ip, address) {
            (IpAddr::V4(_), SocketAddr::V4(_)) => TcpSocket::new_v4()?,
            (IpAddr::V6(_), SocketAddr::V6(_)) => TcpSocket::new_v6()?,
            _ => continue,
        };
        let connected = match socket.bind(SocketAddr::new(local_ip, 0)) {
            Ok(()) => socket.connect(address).await,
            Err(error) => Err(error),
        };
        match connected {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                let why = format!("cannot connect from {local_ip}: {error}");
                failure = io::Error::new(error.kind(), why);
            }
        }
    }
    Err(failure)
}

/// Connects to a Unix socket, and returns the connection as a `TcpStream`. It is only read, written
/// and closed, for which both kinds of sockets use the same system calls.
async fn unix(path: &Path) -> io::Result<TcpStream> {
    let stream = UnixStream::connect(path).await?.into_std()?;
    TcpStream::from_std(OwnedFd::from(stream).into())
}

fn client_config(settings: &Settings) -> anyhow::Result<ClientConfig> {
    let authorities = match (&settings.trusted_ca, settings.self_signed_years) {
        // Self-signed certificates cannot be verified, as in etcd.
        (_, Some(_)) => None,
        (Some(trusted), None) => Some(x509::authorities(trusted)?),
        (None, None) => Some(x509::authorities_of_system()),
    };
    ensure!(
        authorities.as_ref().is_none_or(|known| !known.certificates.is_empty()),
        "this system has no CA certificate to verify members; add --peer-trusted-ca-file"
    );
    let verifier = ServerVerifier { authorities, allowed: settings.allowed_names() };
    let builder = ClientConfig::builder_with_provider(settings.provider())
        .with_protocol_versions(settings.versions())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match settings.client_key_pair.as_ref().or(settings.server_key_pair.as_ref()) {
        None => builder.with_no_client_auth(),
        Some(own) => builder.with_client_cert_resolver(x509::key_pair(&own.cert, &own.key)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_use_the_configured_local_ip() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let connector = |ip: &str| {
            let connector = Connector::new(&Settings::default()).unwrap();
            connector.with_local_ip(Some(ip.parse().unwrap()))
        };
        let url = Url::parse(&format!("http://127.0.0.1:{port}")).unwrap();
        connector("127.0.0.2").connect(&url).await.unwrap();
        let (_, client) = listener.accept().await.unwrap();
        assert_eq!(client.ip().to_string(), "127.0.0.2");

        // An address of another machine, and one of the other family.
        for ip in ["192.0.2.1", "::1"] {
            let Err(error) = connector(ip).connect(&url).await else {
                panic!("connected from {ip}")
            };
            let text = error.to_string();
            assert!(text.starts_with(&format!("cannot connect from {ip}: ")), "{text}");
        }
    }
}
