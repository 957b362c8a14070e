//! TLS between `kvd join` and a member. The joining machine has no certificate yet, and knows the CA
//! only by the fingerprint in its token.
//!
//! It connects to the client port and asks for the protocol [`PROTOCOL`]. The member then requires no
//! certificate, and passes the connection to the task that admits machines. It never reaches the API.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ClientHello;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme, version,
};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use x509::{Authorities, ChainCheck, Usage};

use super::device::Fingerprint;
use super::files::Reloadable;
use super::pki::{self, CA_CERTIFICATE, MEMBER_CERTIFICATE, MEMBER_KEY};
use super::{Stream, UNBUFFERED, fingerprint};
use crate::limits;

/// Name of the protocol in ALPN.
const PROTOCOL: &[u8] = b"kvd-join/1";

/// The member's side.
pub struct JoinAcceptor {
    config: Reloadable<ServerConfig>,
    connections: mpsc::Sender<Stream>,
}

impl JoinAcceptor {
    /// Also returns the channel of the accepted connections.
    pub fn new(pki_dir: &Path) -> anyhow::Result<(Self, mpsc::Receiver<Stream>)> {
        let (dir, files) = (pki_dir.to_owned(), vec![pki_dir.join(MEMBER_CERTIFICATE)]);
        let config = Reloadable::new("TLS for kvd join", files, move || server_config(&dir))?;
        let (connections, accepted) = mpsc::channel(limits::JOIN_CONNECTIONS_MAX);
        Ok((Self { config, connections }, accepted))
    }

    /// Returns the configuration for a handshake of `kvd join`, and None for any other.
    pub(super) fn config_for(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        hello.alpn()?.any(|protocol| protocol == PROTOCOL).then(|| self.config.current())
    }

    pub(super) fn hand_over(&self, stream: Stream) {
        // If too many wait, the connection is closed, and `kvd join` tries again.
        let _ = self.connections.try_send(stream);
    }
}

fn server_config(dir: &Path) -> anyhow::Result<ServerConfig> {
    let mut chain = x509::certificates(&dir.join(MEMBER_CERTIFICATE))?;
    chain.extend(x509::certificates(&dir.join(CA_CERTIFICATE))?);
    let key = PrivateKeyDer::from_pem_slice(&x509::read_pem(&dir.join(MEMBER_KEY))?);
    let mut config = ServerConfig::builder_with_provider(Arc::new(x509::provider()))
        .with_protocol_versions(&[&version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, key.with_context(|| format!("{MEMBER_KEY} has no key"))?)?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Reason why the handshake with a member failed.
#[derive(Debug)]
pub enum HandshakeError {
    /// The server has no certificate of the CA with this fingerprint.
    OtherAuthority,
    /// The server does not have TLS, or not this protocol.
    NotForJoining,
    Io(io::Error),
}

/// Performs the handshake of `kvd join`. Nothing is sent to a server that is no member of this CA.
pub async fn connect(stream: TcpStream, authority: Fingerprint) -> Result<Stream, HandshakeError> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(x509::provider()))
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(FingerprintVerifier(authority)))
        .with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    let name = ServerName::try_from(pki::MEMBER_NAME).expect("it is a valid name");
    let stream = BufReader::with_capacity(UNBUFFERED, stream);
    match TlsConnector::from(Arc::new(config)).connect(name, stream).await {
        Ok(stream) => Ok(Stream::Tls(Box::new(stream.into()))),
        Err(error) => Err(match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => HandshakeError::OtherAuthority,
            Some(_) => HandshakeError::NotForJoining,
            None => HandshakeError::Io(error),
        }),
    }
}

/// Accepts the certificate of a member that the CA with this fingerprint has signed, whatever its host
/// name. The clock of a new machine may be wrong, so the time is that at which the CA begins.
#[derive(Debug)]
struct FingerprintVerifier(Fingerprint);

impl ServerCertVerifier for FingerprintVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let authority = intermediates.iter().find(|it| fingerprint(it) == self.0);
        let is_member = x509::names(end_entity).is_ok_and(|it| it.common_name == pki::MEMBER_NAME);
        let authority = authority.filter(|_| is_member).ok_or(CertificateError::UnknownIssuer)?;
        let mut authorities = Authorities::default();
        if !authorities.add(authority.clone().into_owned()) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let (_, parsed) = x509_parser::parse_x509_certificate(authority)
            .map_err(|_| CertificateError::BadEncoding)?;
        let begins = parsed.validity().not_before.timestamp().try_into().unwrap_or(0);
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(begins));
        ChainCheck {
            authorities: &authorities,
            usage: Usage::Server,
            now,
            handled_extensions: &[],
        }
        .verify(end_entity, &[])?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = x509::provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::net::tls::pki::{Authority, CLIENT_CERTIFICATE};

    /// Returns the certificates of a new CA, of its member and of its client.
    fn certificates() -> [CertificateDer<'static>; 3] {
        let (dir, mut config) = (tempfile::tempdir().unwrap(), Config::default());
        config.join.pki_dir = Some(dir.path().to_owned());
        Authority::generate().unwrap().write(dir.path()).unwrap();
        pki::renew_certificates(&config).unwrap();
        [CA_CERTIFICATE, MEMBER_CERTIFICATE, CLIENT_CERTIFICATE]
            .map(|name| x509::certificates(&dir.path().join(name)).unwrap().remove(0))
    }

    #[test]
    fn only_a_member_of_the_authority_in_the_token_is_accepted() {
        let ([ca, member, client], [other_ca, other_member, _]) = (certificates(), certificates());
        let verifier = FingerprintVerifier(fingerprint(&ca));
        let accepts = |own: &CertificateDer<'_>, chain: &[CertificateDer<'_>]| {
            let name = ServerName::try_from("any").unwrap();
            verifier.verify_server_cert(own, chain, &name, &[], UnixTime::now()).is_ok()
        };
        assert!(accepts(&member, std::slice::from_ref(&ca)));
        assert!(!accepts(&member, &[]));
        assert!(!accepts(&client, std::slice::from_ref(&ca)));
        assert!(!accepts(&other_member, &[other_ca, ca]));
    }
}
