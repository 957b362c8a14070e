//! The verifiers that rustls calls during a handshake.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::chain::refusal;
use crate::provider::ALGORITHMS;
use crate::{
    Authorities, CertificateNames, ChainCheck, Revocations, Usage, is_version_1, names, signature,
};

/// Common names and host names of which a certificate must have one. An empty list allows any.
#[derive(Clone, Debug, Default)]
pub struct AllowedNames {
    pub common_names: Vec<String>,
    pub hosts: Vec<String>,
}

impl AllowedNames {
    /// Returns the names of a certificate if they are allowed.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Result<CertificateNames, CertificateError> {
        let names = names(certificate).map_err(|error| refusal(error.into()))?;
        let name = &names.common_name;
        if !self.common_names.is_empty() && !self.common_names.contains(name) {
            Err(refusal(format!(
                "its certificate's common name \"{name}\" is not among the allowed ones"
            )))
        } else if !self.hosts.is_empty() && !self.hosts.iter().any(|it| names.is_valid_for(it)) {
            Err(refusal("its certificate has none of the allowed host names".to_owned()))
        } else {
            Ok(names)
        }
    }
}

/// The methods that both traits of rustls have. The other side must always prove that it has the key
/// of its certificate.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            signature::check_tls12(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            signature::check_tls13(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

/// Verifies that a server's certificate leads to one of the authorities and is for its host.
#[derive(Debug)]
pub struct ServerVerifier {
    /// None: any chain and any host are accepted.
    pub authorities: Option<Authorities>,
    pub allowed: AllowedNames,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authorities) = &self.authorities else {
            self.allowed.check(end_entity)?;
            return Ok(ServerCertVerified::assertion());
        };
        if is_version_1(end_entity) {
            return Err(refusal(Self::OF_VERSION_1.to_owned()).into());
        }
        let check = ChainCheck { authorities, usage: Usage::Server, now, handled_extensions: &[] };
        check.verify(end_entity, intermediates)?;
        let names = self.allowed.check(end_entity)?;
        if !names.is_valid_for(&server_name.to_str()) {
            let addresses = names.addresses.iter().map(ToString::to_string);
            let presented = names.hosts.iter().cloned().chain(addresses).collect();
            let expected = server_name.to_owned();
            return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ServerVerifier {
    /// The reason for a certificate that plain `openssl x509 -req` has made.
    pub const OF_VERSION_1: &str = "its certificate is of X.509 version 1, which cannot name a \
         host; create it with an extension file (openssl x509 -req -extfile)";
}

/// Verifies that a client's certificate leads to one of the authorities, and that none of the
/// certificates that the client presents is revoked.
pub struct ClientVerifier {
    pub authorities: Authorities,
    pub allowed: AllowedNames,
    /// Returns the current lists. They change on their own, also while another file cannot be used.
    pub revocations: Box<dyn Fn() -> Arc<Revocations> + Send + Sync>,
    /// See [`ChainCheck::handled_extensions`].
    pub handled_extensions: Vec<String>,
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientVerifier").finish_non_exhaustive()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Self { authorities, handled_extensions, .. } = self;
        let check = ChainCheck { authorities, usage: Usage::Client, now, handled_extensions };
        check.verify(end_entity, intermediates)?;
        let revocations = (self.revocations)();
        if intermediates.iter().chain([end_entity]).any(|it| revocations.contains(it)) {
            return Err(CertificateError::Revoked.into());
        }
        self.allowed.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}
