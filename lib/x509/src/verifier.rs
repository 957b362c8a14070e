//! Verification of a server's certificate by the client, and of the signature with which the other
//! side of a handshake proves that it has the key of its certificate. Certificates of X.509 version
//! 1, which the library cannot read, are supported.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::{ParsedCertificate, VerifierBuilderError};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::parse_x509_certificate;

use crate::{Authorities, ChainCheck, Usage, is_version_1};

/// Verifies that a server's certificate leads to one of the authorities and is for its host. The
/// library checks the chain, or [`ChainCheck`] does if the library rejects a form that Go accepts.
/// The server must always prove that it has the key of its certificate.
#[derive(Debug)]
pub struct ServerVerifier {
    /// `None`: any certificate is accepted.
    trusted: Option<(Arc<WebPkiServerVerifier>, Authorities)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Creates a verifier. Without authorities, any certificate is accepted.
    ///
    /// # Errors
    /// If there is no authority among these.
    pub fn new(
        authorities: Option<Authorities>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let algorithms = provider.signature_verification_algorithms;
        let with_webpki = |authorities: Authorities| {
            let roots = authorities.roots.clone();
            let webpki = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
            Ok::<_, VerifierBuilderError>((webpki, authorities))
        };
        Ok(Self { trusted: authorities.map(with_webpki).transpose()?, algorithms })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some((webpki, authorities)) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let verified =
            webpki.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verified {
            // A certificate of X.509 version 1 contains no host name, so it is rejected here, as in
            // Go.
            Err(error)
                if authorities.is_undecided(end_entity, &error) && !is_version_1(end_entity) =>
            {
                let check = ChainCheck {
                    authorities,
                    algorithms: self.algorithms,
                    revocations: &[],
                    usage: Usage::Server,
                    now,
                };
                check.verify(end_entity, intermediates)?;
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// # Errors
/// If the signature is not by the key of the certificate.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if !is_version_1(certificate) {
        return rustls::crypto::verify_tls12_signature(message, certificate, signed, algorithms);
    }
    let (_, parsed) = parse_x509_certificate(certificate).map_err(|_| bad_encoding())?;
    let key = &parsed.public_key().subject_public_key.data;
    let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let mut candidates = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
    match candidates.any(|it| it.verify_signature(key, message, signed.signature()).is_ok()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(Error::InvalidCertificate(CertificateError::BadSignature)),
    }
}

/// # Errors
/// If the signature is not by the key of the certificate.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if !is_version_1(certificate) {
        return rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms);
    }
    let (_, parsed) = parse_x509_certificate(certificate).map_err(|_| bad_encoding())?;
    let key = SubjectPublicKeyInfoDer::from(parsed.public_key().raw);
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

fn bad_encoding() -> Error {
    Error::InvalidCertificate(CertificateError::BadEncoding)
}
