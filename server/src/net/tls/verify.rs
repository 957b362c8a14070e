//! Verification of the certificates of clients and members: the chain to an authority, and the
//! allowed names. The last part checks certificates before they are used.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use x509::{
    Authorities, CertificateNames, ChainCheck, ServerVerifier, UnreadableNames, Usage, names,
    verify_tls12_signature, verify_tls13_signature,
};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use crate::config::tls::Settings;

/// Common names and host names of which a valid certificate must have one. An empty list allows
/// any.
#[derive(Clone, Debug)]
pub struct AllowedNames {
    common_names: Vec<String>,
    hostnames: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum NameError {
    #[error("its certificate's common name \"{0}\" is not among the allowed ones")]
    CommonName(String),
    #[error("its certificate has none of the allowed host names")]
    Hostname,
    #[error(transparent)]
    Unreadable(#[from] UnreadableNames),
}

impl AllowedNames {
    pub fn of(settings: &Settings) -> Option<AllowedNames> {
        let Settings { allowed_cns, allowed_hostnames, .. } = settings;
        let any = !allowed_cns.is_empty() || !allowed_hostnames.is_empty();
        any.then(|| AllowedNames {
            common_names: allowed_cns.clone(),
            hostnames: allowed_hostnames.clone(),
        })
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if !self.common_names.is_empty() {
            let name = names(certificate).map_err(|why| certificate_error(why.into()))?.common_name;
            if !self.common_names.contains(&name) {
                return Err(certificate_error(NameError::CommonName(name)));
            }
        }
        if !self.hostnames.is_empty() {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let is_for = |name: &String| {
                ServerName::try_from(name.as_str())
                    .is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
            };
            if !self.hostnames.iter().any(is_for) {
                return Err(certificate_error(NameError::Hostname));
            }
        }
        Ok(())
    }
}

fn certificate_error(why: NameError) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why))))
}

/// Verifies certificates of clients. The library checks the chain, or [`ChainCheck`] does if the
/// library rejects a form that etcd accepts. Then the allowed names are checked.
#[derive(Debug)]
pub struct ClientVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    authorities: Authorities,
    revocations: Vec<CertificateRevocationListDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    allowed: Option<AllowedNames>,
}

impl ClientVerifier {
    /// # Errors
    /// If the lists of revoked certificates cannot be used.
    pub fn new(
        authorities: Authorities,
        revocations: Vec<CertificateRevocationListDer<'static>>,
        allowed: Option<AllowedNames>,
        provider: Arc<CryptoProvider>,
    ) -> Result<ClientVerifier, VerifierBuilderError> {
        let algorithms = provider.signature_verification_algorithms;
        let mut builder =
            WebPkiClientVerifier::builder_with_provider(authorities.roots.clone(), provider);
        if !revocations.is_empty() {
            // Most authorities of a chain have no revocation list here. The lists that exist are
            // enforced.
            builder = builder.with_crls(revocations.clone()).allow_unknown_revocation_status();
        }
        let inner = builder.build()?;
        Ok(ClientVerifier { inner, authorities, revocations, algorithms, allowed })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.inner.verify_client_cert(end_entity, intermediates, now) {
            Err(error) if self.authorities.is_undecided(end_entity, &error) => {
                let check = ChainCheck {
                    authorities: &self.authorities,
                    algorithms: self.algorithms,
                    revocations: &self.revocations,
                    usage: Usage::Client,
                    now,
                };
                check.verify(end_entity, intermediates)?;
            }
            verified => {
                verified?;
            }
        }
        if let Some(allowed) = &self.allowed {
            allowed.check(end_entity)?;
        }
        Ok(ClientCertVerified::assertion())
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
        self.inner.supported_verify_schemes()
    }
}

/// Verifies certificates of the members that this one connects to, and their allowed names.
#[derive(Debug)]
pub struct MemberVerifier {
    chain: ServerVerifier,
    allowed: Option<AllowedNames>,
}

impl MemberVerifier {
    /// Creates a verifier. Without authorities the certificates are self-signed (`--peer-auto-tls`)
    /// and cannot be verified.
    ///
    /// # Errors
    /// If there is no authority among these.
    pub fn new(
        authorities: Option<Authorities>,
        allowed: Option<AllowedNames>,
        provider: Arc<CryptoProvider>,
    ) -> Result<MemberVerifier, VerifierBuilderError> {
        Ok(MemberVerifier { chain: ServerVerifier::new(authorities, provider)?, allowed })
    }
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.chain.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )?;
        if let Some(allowed) = &self.allowed {
            allowed.check(end_entity)?;
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Subject, validity period and names of a certificate.
pub struct CertificateInfo {
    pub subject: String,
    pub not_before: SystemTime,
    pub not_before_text: String,
    pub not_after: SystemTime,
    pub not_after_text: String,
    names: CertificateNames,
}

impl CertificateInfo {
    /// Parses a certificate. Returns None if it cannot be read.
    pub fn read(der: &CertificateDer<'_>) -> Option<CertificateInfo> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let validity = parsed.validity();
        Some(CertificateInfo {
            subject: parsed.subject().to_string(),
            not_before: time(validity.not_before),
            not_before_text: validity.not_before.to_string(),
            not_after: time(validity.not_after),
            not_after_text: validity.not_after.to_string(),
            names: names(der).ok()?,
        })
    }

    /// True if the certificate is valid for this host name or address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let CertificateNames { addresses, hosts, .. } = &self.names;
        if let Ok(address) = host.parse::<IpAddr>() {
            return addresses.contains(&address);
        }
        hosts.iter().any(|name| {
            let wildcard = name.strip_prefix("*.").is_some_and(|domain| {
                host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
            });
            wildcard || name.eq_ignore_ascii_case(host)
        })
    }
}

fn time(time: ASN1Time) -> SystemTime {
    let seconds = Duration::from_secs(time.timestamp().unsigned_abs());
    if time.timestamp() < 0 { UNIX_EPOCH - seconds } else { UNIX_EPOCH + seconds }
}

/// Checks that a chain leads to one of the authorities, both for a server and for a client. The
/// error gives the reason.
pub fn check_issued(
    chain: &[CertificateDer<'static>],
    authorities: &Authorities,
) -> Result<(), String> {
    let Some((own, intermediates)) = chain.split_first() else { return Ok(()) };
    let provider = Arc::new(x509::provider());
    let now = UnixTime::now();
    let as_server = MemberVerifier::new(Some(authorities.clone()), None, provider.clone())
        .map_err(|error| error.to_string())?;
    let name = ServerName::try_from("localhost").map_err(|error| error.to_string())?;
    match as_server.verify_server_cert(own, intermediates, &name, &[], now) {
        Ok(_) => {}
        // The library checks the name last, so the chain is valid. Host names are not checked here.
        Err(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => {}
        Err(error) => return Err(describe_error(&error, "server")),
    }
    let as_client = ClientVerifier::new(authorities.clone(), Vec::new(), None, provider)
        .map_err(|error| error.to_string())?;
    match as_client.verify_client_cert(own, intermediates, now) {
        Ok(_) => Ok(()),
        Err(error) => Err(describe_error(&error, "client")),
    }
}

fn describe_error(error: &Error, role: &str) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "it is not signed by a CA in that file".into()
        }
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => format!(
            "its extended key usage does not allow a {role}, and members are both client and \
             server"
        ),
        other => other.to_string(),
    }
}
