//! Verification of certificates that webpki rejects for their form, while Go's TLS, and therefore
//! etcd, accepts them. These are certificates of X.509 version 1, as plain `openssl x509 -req`
//! creates them, and CA certificates that a server or a client presents as its own, as
//! `openssl req -x509` creates them.
//!
//! Only such a certificate and the chain above it are verified here. Authorities with name
//! constraints are rejected, because names are not checked against the constraints here.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::asn1_rs::BitString;
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::prelude::ASN1Time;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo, X509Version};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// Maximum number of certificates between the presented one and a trusted authority, as in webpki.
const DEPTH_MAX: usize = 6;
/// Maximum number of signatures to verify for one chain. A chain can be constructed to make the
/// search for a trusted authority slow.
const SIGNATURES_MAX: u32 = 100;

/// Trusted certificates, both in full and in the form that the library uses.
#[derive(Clone, Debug)]
pub struct Authorities {
    pub roots: Arc<RootCertStore>,
    pub certificates: Arc<Vec<CertificateDer<'static>>>,
}

impl Authorities {
    /// Trusts one more certificate.
    ///
    /// # Errors
    /// If it cannot be parsed.
    pub(crate) fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let roots = Arc::make_mut(&mut self.roots);
        roots.add(certificate.clone())?;
        if parse(&certificate).is_none_or(|parsed| !is_authority(&parsed)) {
            // The library would accept whatever this key signs. The name stays, because a server
            // announces it to its clients.
            let root = roots.roots.last_mut().expect("it was just added");
            root.subject_public_key_info = Vec::new().into();
        }
        Arc::make_mut(&mut self.certificates).push(certificate);
        Ok(())
    }

    /// True if [`ChainCheck`] decides about a certificate that the library has rejected: its form
    /// is unknown to the library, it is trusted itself, or its issuer is no authority.
    #[must_use]
    pub fn is_undecided(&self, certificate: &CertificateDer<'_>, error: &Error) -> bool {
        // The library cannot decode a key that `add` has removed.
        let has_no_key = matches!(error, Error::InvalidCertificate(CertificateError::BadEncoding))
            && ParsedCertificate::try_from(certificate).is_ok()
            && self.roots.roots.iter().any(|root| root.subject_public_key_info.is_empty());
        is_refused_for_form(error)
            || has_no_key
            || self.certificates.iter().any(|trusted| trusted == certificate)
    }
}

impl Default for Authorities {
    fn default() -> Self {
        Self { roots: Arc::new(RootCertStore::empty()), certificates: Arc::default() }
    }
}

/// True if a certificate may sign others. One of X.509 version 1 cannot say so, and may, as in Go.
fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    let is_ca = match certificate.basic_constraints() {
        Ok(Some(constraints)) => constraints.value.ca,
        Ok(None) => certificate.version() != X509Version::V3,
        Err(_) => false,
    };
    is_ca && certificate.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()))
}

/// Role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
}

/// True if the library rejected a certificate only for its form, before it looked for the
/// authority: it is of X.509 version 1, or a CA certificate.
fn is_refused_for_form(error: &Error) -> bool {
    // rustls has no variants for these errors of webpki.
    matches!(error, Error::InvalidCertificate(CertificateError::Other(cause))
        if ["UnsupportedCertVersion", "CaUsedAsEndEntity"].contains(&cause.to_string().as_str()))
}

/// Settings for the verification of one certificate.
pub struct ChainCheck<'a> {
    pub authorities: &'a Authorities,
    pub algorithms: WebPkiSupportedAlgorithms,
    pub revocations: &'a [CertificateRevocationListDer<'static>],
    pub usage: Usage,
    pub now: UnixTime,
}

impl ChainCheck<'_> {
    /// # Errors
    /// If the certificate is not valid. The error gives the reason.
    pub fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let trusted = parse_all(&self.authorities.certificates);
        let intermediates = parse_all(intermediates);
        let certificate = parse(end_entity).ok_or(CertificateError::BadEncoding)?;
        self.check_usable(&certificate)?;
        // A trusted certificate needs no other authority.
        if self.authorities.certificates.iter().any(|trusted| trusted == end_entity) {
            return self.check_revocation(&certificate, certificate.public_key());
        }
        let search = ChainSearch { check: self, trusted, intermediates, signatures: Cell::new(0) };
        search.find_chain(&certificate, 0)
    }

    /// Checks the validity period and the extended key usage, and refuses unknown critical
    /// extensions.
    fn check_usable(&self, certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
        let validity = certificate.validity();
        let now = ASN1Time::from_timestamp(self.now.as_secs().cast_signed())
            .map_err(|_| CertificateError::BadEncoding)?;
        let time = self.now;
        let unix_time = |time: ASN1Time| {
            UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().max(0).cast_unsigned()))
        };
        if now < validity.not_before {
            let not_before = unix_time(validity.not_before);
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if now > validity.not_after {
            let not_after = unix_time(validity.not_after);
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
        let is_allowed = |usage: &ExtendedKeyUsage<'_>| match self.usage {
            Usage::Client => usage.any || usage.client_auth,
            Usage::Server => usage.any || usage.server_auth,
        };
        if usage.is_some_and(|usage| !is_allowed(usage.value)) {
            return Err(CertificateError::InvalidPurpose);
        }
        let is_unknown = |oid: &x509_parser::der_parser::Oid<'_>| {
            use x509_parser::oid_registry as known;
            ![
                known::OID_X509_EXT_BASIC_CONSTRAINTS,
                known::OID_X509_EXT_KEY_USAGE,
                known::OID_X509_EXT_EXTENDED_KEY_USAGE,
                known::OID_X509_EXT_SUBJECT_ALT_NAME,
            ]
            .contains(oid)
        };
        let extensions = certificate.extensions();
        match extensions.iter().any(|extension| extension.critical && is_unknown(&extension.oid)) {
            true => Err(CertificateError::UnhandledCriticalExtension),
            false => Ok(()),
        }
    }

    /// Returns an error if the authority has revoked the certificate. `authority` is the key of the
    /// authority. A revocation list that this key did not sign is an error, as in webpki.
    fn check_revocation(
        &self,
        certificate: &X509Certificate<'_>,
        authority: &SubjectPublicKeyInfo<'_>,
    ) -> Result<(), CertificateError> {
        for list in self.revocations {
            let (_, list) = parse_x509_crl(list).map_err(|_| CertificateError::BadEncoding)?;
            if list.issuer().as_raw() != certificate.issuer().as_raw() {
                continue;
            }
            let signed = SignedData {
                data: list.tbs_cert_list.as_ref(),
                algorithm: &list.signature_algorithm,
                signature: &list.signature_value,
            };
            if !signed.is_signed_with(authority, &self.algorithms) {
                return Err(CertificateError::BadSignature);
            }
            let serial = certificate.raw_serial();
            if list.iter_revoked_certificates().any(|revoked| revoked.raw_serial() == serial) {
                return Err(CertificateError::Revoked);
            }
        }
        Ok(())
    }
}

/// Search for a chain from a certificate to a trusted one.
struct ChainSearch<'a> {
    check: &'a ChainCheck<'a>,
    trusted: Vec<X509Certificate<'a>>,
    intermediates: Vec<X509Certificate<'a>>,
    signatures: Cell<u32>,
}

impl ChainSearch<'_> {
    /// Checks that a chain leads from this certificate to a trusted one. `depth` is the number of
    /// intermediate certificates in the chain so far.
    fn find_chain(
        &self,
        certificate: &X509Certificate<'_>,
        depth: usize,
    ) -> Result<(), CertificateError> {
        let mut failure = CertificateError::UnknownIssuer;
        for authority in self.trusted.iter().filter(|it| may_sign(it, certificate, depth)) {
            match self.check_issuer(certificate, authority) {
                Ok(()) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        if depth == DEPTH_MAX {
            return Err(failure);
        }
        for authority in self.intermediates.iter().filter(|it| may_sign(it, certificate, depth)) {
            // Only a trusted certificate may be an authority without basic constraints.
            let is_ca = matches!(authority.basic_constraints(), Ok(Some(it)) if it.value.ca);
            if !is_ca {
                continue;
            }
            let result = self
                .check_issuer(certificate, authority)
                .and_then(|()| self.check.check_usable(authority))
                .and_then(|()| self.find_chain(authority, depth + 1));
            match result {
                Ok(()) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn check_issuer(
        &self,
        certificate: &X509Certificate<'_>,
        authority: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        self.signatures.set(self.signatures.get() + 1);
        if self.signatures.get() > SIGNATURES_MAX {
            return Err(CertificateError::UnknownIssuer);
        }
        let signed = SignedData {
            data: certificate.tbs_certificate.as_ref(),
            algorithm: &certificate.signature_algorithm,
            signature: &certificate.signature_value,
        };
        match signed.is_signed_with(authority.public_key(), &self.check.algorithms) {
            true => self.check.check_revocation(certificate, authority.public_key()),
            false => Err(CertificateError::BadSignature),
        }
    }
}

/// True if the authority has the name of the certificate's issuer, and its extensions allow it to
/// sign the certificate. `depth` is the number of intermediate certificates below the authority.
fn may_sign(
    authority: &X509Certificate<'_>,
    certificate: &X509Certificate<'_>,
    depth: usize,
) -> bool {
    let constraints = authority.basic_constraints().ok().flatten();
    let path_len_max = constraints.and_then(|it| it.value.path_len_constraint);
    authority.subject().as_raw() == certificate.issuer().as_raw()
        && is_authority(authority)
        && path_len_max.is_none_or(|path_len_max| depth <= path_len_max as usize)
        && matches!(authority.name_constraints(), Ok(None))
}

/// Data with its signature.
struct SignedData<'a> {
    data: &'a [u8],
    algorithm: &'a AlgorithmIdentifier<'a>,
    signature: &'a BitString<'a>,
}

impl SignedData<'_> {
    fn is_signed_with(
        &self,
        key: &SubjectPublicKeyInfo<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        let candidates = algorithms.all.iter().filter(|algorithm| {
            // The identifier of an algorithm begins with a tag, a length of one byte, and the
            // object identifier.
            let id = algorithm.signature_alg_id();
            id.get(2..).is_some_and(|id| id.starts_with(self.algorithm.algorithm.as_bytes()))
        });
        let key = &key.subject_public_key.data;
        // Several algorithms share an object identifier and differ in the curve of the key, or in
        // parameters.
        candidates.into_iter().any(|algorithm| {
            algorithm.verify_signature(key, self.data, &self.signature.data).is_ok()
        })
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(certificate).ok().map(|(_, certificate)| certificate)
}

/// Parses the certificates, and skips those that cannot be read.
fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates.iter().filter_map(parse).collect()
}
