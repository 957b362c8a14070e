//! TLS for connections with clients and between members. The crate `x509` judges the certificates.
//!
//! - [`Settings`]: options for one kind of connection.
//! - [`Acceptor`] and [`Connector`]: the server side and the client side of a connection. Both read
//!   their files again when these change, so that certificates can be renewed without a restart. If
//!   the new files cannot be used, the previous version stays in use, with a warning.
//! - [`Stream`]: a connection with or without TLS.
//! - [`pki`] and [`joining`]: the certificates of `kvd init`, and the handshake of `kvd join`.
//! - [`Device`]: a client whose certificate has limits.
//! - [`reason`]: error messages that name the cause and the remedy.
//!
//! If there is an authority to verify certificates, clients must present one, as in etcd, even
//! without `--client-cert-auth`. Handshakes run on the thread that serves the connection.

mod accept;
mod address;
mod ca_key;
mod connect;
pub mod device;
pub mod files;
mod inspect;
pub mod joining;
pub mod pki;
mod reason;

pub use accept::{Acceptor, Role};
pub use connect::Connector;
pub use device::{Device, fingerprint};
pub use inspect::{CertificateInfo, check_issued};

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsStream;

use crate::config::tls::Settings;
use crate::config::{Config, Url};
use files::make_certificate;

/// Size of a read buffer that is never used, because every read asks for at least as much.
const UNBUFFERED: usize = 1;

/// Verified certificate of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// Empty if the certificate has none.
    pub common_name: Arc<str>,
    /// Set if `kvctl cert issue` has made it.
    pub device: Option<Arc<Device>>,
}

/// TLS configurations for all connections of a member.
pub struct TlsContexts {
    /// None: there is no certificate, so no TLS.
    pub clients: Option<Arc<Acceptor>>,
    pub members: Option<Arc<Acceptor>>,
    pub to_members: Arc<Connector>,
    /// Files of the certificates that clients and peers get.
    pub certificate_for_clients: Option<PathBuf>,
    pub certificate_for_peers: Option<PathBuf>,
    /// Connections of `kvd join`. None without `--pki-dir`.
    pub joining: Option<mpsc::Receiver<Stream>>,
}

impl TlsContexts {
    /// Reads the files that the options name, and generates the certificates that they request.
    ///
    /// # Errors
    /// If a file cannot be used. The error names it.
    pub fn open(config: &Config) -> anyhow::Result<TlsContexts> {
        if let Err(error) = pki::renew_certificates(config) {
            // The certificates may still be valid, and the member tries again.
            tracing::warn!("{error:#}");
        }
        let with_self_signed = |kind: &str, settings: &Settings, urls: &[Url]| {
            let mut settings = settings.clone();
            if let Some(years) = settings.self_signed_years {
                let hosts = urls.iter().map(|url| url.certified_host().to_owned());
                let hosts: Vec<String> = hosts.filter(|host| !host.is_empty()).collect();
                let dir = config.data_dir.join("fixtures").join(kind);
                settings.server_key_pair = Some(make_certificate(&dir, &hosts, years)?);
            }
            anyhow::Ok(settings)
        };
        let accept = |role, settings: &Settings| {
            settings.server_key_pair.as_ref().map(|_| Acceptor::new(role, settings)).transpose()
        };
        let joins = config.join.pki_dir.as_deref().map(joining::JoinAcceptor::new).transpose()?;
        let (joins, joining) = joins.unzip();
        let clients = with_self_signed("client", &config.client_tls, &config.listen_client_urls)?;
        let members = with_self_signed("peer", &config.peer_tls, &config.listen_peer_urls)?;
        // Those in --pki-dir are renewed.
        if config.join.pki_dir.is_none() {
            warn_of_validity([&clients, &members]);
        }
        Ok(TlsContexts {
            clients: accept(Role::Client, &clients)?.map(|it| Arc::new(it.with_joins(joins))),
            members: accept(Role::Member, &members)?.map(Arc::new),
            joining,
            certificate_for_clients: clients.server_key_pair.map(|pair| pair.cert),
            certificate_for_peers: members.server_key_pair.as_ref().map(|pair| pair.cert.clone()),
            to_members: Arc::new(Connector::new(&members)?.with_local_ip(config.peer_local_ip)),
        })
    }
}

fn warn_of_validity(all: [&Settings; 2]) {
    let pairs = all.into_iter().flat_map(|it| [&it.server_key_pair, &it.client_key_pair]).flatten();
    for file in pairs.map(|pair| &pair.cert).collect::<std::collections::BTreeSet<_>>() {
        let chain = x509::certificates(file).unwrap_or_default();
        for what in chain.iter().filter_map(|der| {
            CertificateInfo::read(der)?.validity_warning(std::time::SystemTime::now())
        }) {
            tracing::warn!("{}: {what}", file.display());
        }
    }
}

/// TCP connection with or without TLS. It is one type, so that generic code for connections is
/// compiled only once.
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

/// Evaluates the same expression for either kind of connection.
macro_rules! either {
    ($self:ident, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            Stream::Plain(plain) => {
                let $stream = Pin::new(plain);
                $call
            }
            Stream::Tls(tls) => {
                let $stream = Pin::new(tls.as_mut());
                $call
            }
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_read(cx, buffer)).map_err(reason::describe_read_error)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(self, stream => stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self, stream => stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, stream => stream.poll_shutdown(cx))
    }
}
