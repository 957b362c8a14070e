//! Server side of TLS: performs the handshake and returns the verified certificate of the client.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor};
use x509::{ClientVerifier, Revocations, is_version_1, names};

use super::address::check_address;
use super::files::Reloadable;
use super::joining::JoinAcceptor;
use super::{ClientCertificate, Device, Stream, UNBUFFERED, device, reason};
use crate::config::tls::Settings;
use crate::limits;

/// Read buffer below TLS of a connection of another member. Without it, TLS reads 4 KiB at a time.
const PEER_READ_BYTES: usize = 64 << 10;

/// First byte of every TLS connection: the record type of a handshake.
const HANDSHAKE: u8 = 0x16;
/// First bytes of an HTTP/2 connection without TLS.
const HTTP2_PREFACE: &[u8] = b"PRI";
/// Response of Go's servers to a plain HTTP request at a TLS port.
const PLAIN_TEXT_RESPONSE: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
const PLAIN_TEXT_ERROR: &str = "it uses plain text, but TLS is required; check whether its URL \
     starts with http:// instead of https://";

/// Minimum time between log lines with the same reason, because a refused client usually tries
/// again at once.
const SAME_REASON_INTERVAL: Duration = Duration::from_secs(10);

/// Kind of the side that connects.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    Client,
    Member,
}

/// The revocation list. It is loaded apart from the other files, so that a certificate that is being
/// renewed does not delay a revocation.
type RevocationFile = Arc<Reloadable<Revocations>>;

/// Performs the TLS handshakes for one kind of listener.
pub struct Acceptor {
    /// Kind of the connecting side, for log messages: "client" or "member".
    peer_role: &'static str,
    config: Reloadable<ServerConfig>,
    revocations: Option<RevocationFile>,
    check_address: bool,
    /// Size of each connection's buffer below TLS. Clients have none, because there are thousands.
    read_buffer_bytes: usize,
    /// Takes the connections of `kvd join`.
    joins: Option<JoinAcceptor>,
    last_refusal: Mutex<Option<(String, Instant)>>,
}

impl Acceptor {
    /// # Errors
    /// If a file that the settings name cannot be used.
    pub fn new(role: Role, settings: &Settings) -> anyhow::Result<Acceptor> {
        let (peer_role, description, read_buffer_bytes) = match role {
            Role::Client => ("client", "TLS for clients", UNBUFFERED),
            Role::Member => ("member", "TLS for members", PEER_READ_BYTES),
        };
        let own = settings
            .server_key_pair
            .clone()
            .with_context(|| format!("{description}: no certificate"))?;
        let revocations = revocation_file(settings).context(description)?;
        let used = [Some(own.cert), Some(own.key), settings.trusted_ca.clone()];
        let (loaded, lists) = (settings.clone(), revocations.clone());
        let load = move || server_config(role, &loaded, lists.clone());
        let config = Reloadable::new(description, used.into_iter().flatten().collect(), load)
            .context(description)?;
        let check_address = settings.check_address;
        Ok(Acceptor {
            peer_role,
            config,
            revocations,
            check_address,
            read_buffer_bytes,
            joins: None,
            last_refusal: Mutex::default(),
        })
    }

    #[must_use]
    pub fn with_joins(self, joins: Option<JoinAcceptor>) -> Acceptor {
        Acceptor { joins, ..self }
    }

    /// Returns the reason why the file of the revocation list cannot be read. The list that was read
    /// last is in force meanwhile.
    pub fn revocation_failure(&self) -> Option<String> {
        let failure = self.revocations.as_ref()?.failure()?;
        // Without the remedy, which the finding has.
        Some(failure.rsplit_once("; ").map_or(&*failure, |(reason, _)| reason).to_owned())
    }

    /// Performs the TLS handshake. A connection without TLS is accepted only if `allows_plaintext`.
    /// Returns None if the connection was refused, which is logged, if it was closed before its
    /// first byte, or if it is one of `kvd join`.
    pub async fn accept(
        &self,
        stream: TcpStream,
        from: Option<SocketAddr>,
        allows_plaintext: bool,
    ) -> Option<(Stream, Option<ClientCertificate>)> {
        self.accept_with(|| self.config.current(), stream, from, allows_plaintext).await
    }

    /// As [`Self::accept`], but only clients that offer nothing else get HTTP/2, such as those of gRPC.
    pub async fn accept_preferring_http1(
        &self,
        stream: TcpStream,
        from: Option<SocketAddr>,
        allows_plaintext: bool,
    ) -> Option<(Stream, Option<ClientCertificate>)> {
        let config = || {
            let mut config = ServerConfig::clone(&self.config.current());
            config.alpn_protocols.reverse();
            Arc::new(config)
        };
        self.accept_with(config, stream, from, allows_plaintext).await
    }

    async fn accept_with(
        &self,
        config: impl FnOnce() -> Arc<ServerConfig>,
        stream: TcpStream,
        from: Option<SocketAddr>,
        allows_plaintext: bool,
    ) -> Option<(Stream, Option<ClientCertificate>)> {
        let secured = self.handshake(config, stream, from, allows_plaintext);
        let handshake = tokio::time::timeout(limits::TLS_HANDSHAKE_TIMEOUT, secured);
        let refused = match handshake.await {
            Ok(Ok(secured)) => return secured,
            Ok(Err(why)) => why,
            Err(_) => format!("no handshake within {:?}", limits::TLS_HANDSHAKE_TIMEOUT),
        };
        self.log_refusal(from, refused);
        None
    }

    async fn handshake(
        &self,
        config: impl FnOnce() -> Arc<ServerConfig>,
        mut stream: TcpStream,
        from: Option<SocketAddr>,
        allows_plaintext: bool,
    ) -> Result<Option<(Stream, Option<ClientCertificate>)>, String> {
        let failed = |error: io::Error| reason::describe(&error);
        let mut first = [0; HTTP2_PREFACE.len()];
        // A probe of the port closes or resets the connection without sending anything.
        let seen = stream.peek(&mut first).await.unwrap_or(0);
        if seen == 0 {
            tracing::debug!(
                ?from,
                "a {} closed its connection before the TLS handshake",
                self.peer_role
            );
            return Ok(None);
        }
        if first[0] != HANDSHAKE && allows_plaintext {
            return Ok(Some((Stream::Plain(stream), None)));
        }
        if first[0] != HANDSHAKE {
            // HTTP/2 clients get no text: a gRPC client would report a malformed response instead
            // of an unavailable server. For the others it does not matter whether the text arrives.
            if !HTTP2_PREFACE.starts_with(&first[..seen]) {
                let _ = stream.write_all(PLAIN_TEXT_RESPONSE).await;
            }
            linger_close(stream).await;
            return Err(PLAIN_TEXT_ERROR.to_owned());
        }
        let stream = BufReader::with_capacity(self.read_buffer_bytes, stream);
        let (accept, joins) = match &self.joins {
            None => (TlsAcceptor::from(config()).accept(stream), None),
            Some(joins) => {
                let begun =
                    LazyConfigAcceptor::new(Default::default(), stream).await.map_err(failed)?;
                match joins.config_for(&begun.client_hello()) {
                    Some(config) => (begun.into_stream(config), Some(joins)),
                    None => (begun.into_stream(config()), None),
                }
            }
        };
        let stream = match accept.into_fallible().await {
            Ok(stream) => stream,
            Err((error, stream)) => {
                linger_close(stream.into_inner()).await;
                return Err(failed(error));
            }
        };
        if let Some(joins) = joins {
            joins.hand_over(Stream::Tls(Box::new(stream.into())));
            return Ok(None);
        }
        let presented = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let names = presented.map(names).transpose()?;
        if let (true, Some(names), Some(from)) = (self.check_address, &names, from) {
            check_address(names, from.ip()).await?;
        }
        let device = presented.map(|it| Device::of(it, self.joins.is_some()));
        let device = device.transpose()?.flatten().map(Arc::new);
        let certificate =
            names.map(|names| ClientCertificate { common_name: names.common_name.into(), device });
        Ok(Some((Stream::Tls(Box::new(stream.into())), certificate)))
    }

    fn log_refusal(&self, from: Option<SocketAddr>, why: String) {
        let now = Instant::now();
        // A poisoned lock means a panic, and a panic aborts the process.
        let mut last = self.last_refusal.lock().unwrap_or_else(PoisonError::into_inner);
        let was_logged = last.as_ref().is_some_and(|(reason, when)| {
            *reason == why && now.duration_since(*when) < SAME_REASON_INTERVAL
        });
        if was_logged {
            return;
        }
        match from {
            Some(from) => tracing::warn!("refused a {} at {from}: {why}", self.peer_role),
            None => tracing::warn!("refused a {}: {why}", self.peer_role),
        }
        *last = Some((why, now));
    }
}

/// Waits until a refused client closes the connection. Closing it while received bytes are unread
/// would reset the connection, and the client might never see the reason.
async fn linger_close(mut stream: TcpStream) {
    let end = async {
        stream.shutdown().await?;
        let mut discarded = [0; 1024];
        while stream.read(&mut discarded).await? > 0 {}
        io::Result::Ok(())
    };
    // An error or a timeout does not matter here, because the connection is dropped in any case.
    let _ = tokio::time::timeout(limits::LINGER_TIMEOUT, end).await;
}

fn server_config(
    role: Role,
    settings: &Settings,
    revocations: Option<RevocationFile>,
) -> anyhow::Result<ServerConfig> {
    let own = settings.server_key_pair.as_ref().expect("it was checked that there is one");
    let builder = ServerConfig::builder_with_provider(settings.provider())
        .with_protocol_versions(settings.versions())?;
    let builder = match settings.asks_for_certificates() {
        false => builder.with_no_client_auth(),
        true => builder.with_client_cert_verifier(client_verifier(role, settings, revocations)?),
    };
    if x509::certificates(&own.cert)?.first().is_some_and(is_version_1) {
        tracing::warn!(
            "{} is an X.509 version 1 certificate without host names, which clients may reject; \
             create it with an extension file that has the names (openssl x509 -req -extfile)",
            own.cert.display()
        );
    }
    let mut config = builder.with_cert_resolver(x509::key_pair(&own.cert, &own.key)?);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.ignore_client_order = !x509::has_aes_instructions();
    if settings.asks_for_certificates() {
        // A resumed session has no check of the certificate, which may have expired since.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(config)
}

fn client_verifier(
    role: Role,
    settings: &Settings,
    revocations: Option<RevocationFile>,
) -> anyhow::Result<Arc<ClientVerifier>> {
    let trusted =
        settings.trusted_ca.as_ref().context("no CA certificate to verify certificates")?;
    let authorities = x509::authorities(trusted)?;
    Ok(Arc::new(ClientVerifier {
        authorities: match role {
            Role::Client => device::with_device_issuers(authorities),
            Role::Member => authorities,
        },
        allowed: settings.allowed_names(),
        revocations: Box::new(move || {
            revocations.as_ref().map(|it| it.current()).unwrap_or_default()
        }),
        handled_extensions: match role {
            Role::Client => vec![device::OLD_EXTENSION.to_owned()],
            Role::Member => Vec::new(),
        },
    }))
}

fn revocation_file(settings: &Settings) -> anyhow::Result<Option<RevocationFile>> {
    let (Some(path), Some(trusted)) = (settings.crl.clone(), settings.trusted_ca.clone()) else {
        return Ok(None);
    };
    let files = vec![path.clone()];
    let load = move || {
        let lists = Revocations::read(&path)?;
        // The load of the authorities reports their errors.
        if let Ok(authorities) = x509::authorities(&trusted) {
            for issuer in lists.other_issuers(&authorities) {
                tracing::warn!(
                    "{} is the revocation list of {issuer}, which is not in {}; check that it is \
                     the right file",
                    path.display(),
                    trusted.display()
                );
            }
        }
        Ok(lists)
    };
    Ok(Some(Arc::new(Reloadable::new("the revocation list", files, load)?)))
}
