//! Finds a chain from a presented certificate to a trusted one, and judges it. Clients, members and
//! servers are all judged here, and the trusted certificate like any other of the chain.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use base::text;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, OtherError};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use crate::certificate::Certificate;
use crate::policies::ANY_POLICY;
use crate::signature::{self, SignatureError};

/// Maximum number of issuers that one search tries, as in Go. Certificates that name each other as
/// their issuers have a number of chains that grows exponentially.
const ISSUERS_TRIED_MAX: u32 = 100;

/// Trusted certificates.
#[derive(Clone, Debug, Default)]
pub struct Authorities {
    pub certificates: Vec<CertificateDer<'static>>,
    /// The subject of each, so that a handshake parses only those that it needs.
    pub(crate) subjects: Vec<DistinguishedName>,
}

impl Authorities {
    /// Trusts one more certificate. Returns false if it cannot be parsed.
    #[must_use]
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> bool {
        let Ok((_, parsed)) = parse_x509_certificate(&certificate) else { return false };
        let subject = parsed.subject().as_raw().to_vec();
        self.add_under_name(subject, certificate);
        true
    }

    /// Trusts what the key of a certificate has signed as the issuer `subject`, which is in DER.
    pub fn add_under_name(&mut self, subject: Vec<u8>, certificate: CertificateDer<'static>) {
        self.subjects.push(subject.into());
        self.certificates.push(certificate);
    }

    /// Returns the certificates with this subject, which is in DER.
    fn named(&self, subject: &[u8]) -> impl Iterator<Item = &CertificateDer<'static>> {
        let all = self.subjects.iter().zip(&self.certificates);
        all.filter(move |(own, _)| own.as_ref() == subject).map(|(_, certificate)| certificate)
    }
}

/// Role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
}

/// Returns the error for a reason that rustls has no variant for. Its text is the reason.
pub(crate) fn refusal(reason: String) -> CertificateError {
    let reason: Box<dyn std::error::Error + Send + Sync> = reason.into();
    CertificateError::Other(OtherError(Arc::from(reason)))
}

/// Settings for the verification of one certificate.
pub struct ChainCheck<'a> {
    pub authorities: &'a Authorities,
    pub usage: Usage,
    pub now: UnixTime,
    /// Critical extensions of the presented certificate that the caller enforces, such as `1.2.3`.
    pub handled_extensions: &'a [String],
}

impl ChainCheck<'_> {
    /// # Errors
    /// If no chain is valid. The error is that of the first chain with correct signatures.
    pub fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        let mut leaf = read(end_entity)?;
        leaf.unknown_critical.retain(|id| !self.handled_extensions.contains(id));
        let intermediates: Vec<_> = intermediates.iter().map(read).collect::<Result<_, _>>()?;
        self.check_dates(&leaf)?;
        if self.authorities.certificates.iter().any(|trusted| trusted == end_entity) {
            return self.check_chain(&[&leaf]);
        }
        let mut search =
            Search { check: self, intermediates: &intermediates, tried: 0, failure: None };
        match search.extend(&mut vec![&leaf]) {
            true => Ok(()),
            false => Err(search.failure.unwrap_or(CertificateError::UnknownIssuer)),
        }
    }

    /// Returns a reason for each trusted CA below which no certificate is accepted. Its dates, and a
    /// certificate that is trusted only itself, are no reason here.
    #[must_use]
    pub fn unusable_authorities(&self) -> Vec<String> {
        let reason = |der: &CertificateDer<'_>| match Certificate::read(der) {
            Ok(ca) if ca.is_ca != Some(true) || self.check_dates(&ca).is_err() => None,
            Ok(ca) => self.check_authority(&ca, &[], true).err(),
            Err(reason) => Some(format!("{reason}; issue a new one")),
        };
        self.authorities.certificates.iter().filter_map(reason).collect()
    }

    /// Judges a chain that begins with the presented certificate and ends with a trusted one.
    fn check_chain(&self, chain: &[&Certificate<'_>]) -> Result<(), CertificateError> {
        // From the trusted key down, so that a stranger's chain costs one signature.
        for (index, pair) in chain.windows(2).enumerate().rev() {
            check_signature(pair[0], pair[1])?;
            let is_trusted = index + 2 == chain.len();
            self.check_authority(pair[1], &chain[..=index], is_trusted).map_err(refusal)?;
        }
        let leaf = chain[0];
        if let Some(id) = leaf.unknown_critical.first() {
            let reason = format!("the certificate {leaf} has the unknown critical extension {id}");
            return Err(refusal(format!("{reason}; issue one without it")));
        }
        if !self.is_for_usage(leaf) {
            return Err(CertificateError::InvalidPurpose);
        }
        if !are_policies_valid(chain) {
            let reason = format!("the certificate {leaf} lacks a policy that its CA requires");
            return Err(refusal(format!("{reason}; issue one with a policy of that CA")));
        }
        Ok(())
    }

    /// Checks that an authority may stand above these certificates, of which it has signed the last.
    fn check_authority(
        &self,
        ca: &Certificate<'_>,
        below: &[&Certificate<'_>],
        is_trusted: bool,
    ) -> Result<(), String> {
        // A certificate of X.509 version 1 cannot say that it is a CA.
        let is_old_root = is_trusted && ca.x509.version() != X509Version::V3;
        let constraints = ca.name_constraints.as_ref();
        let flaw = if !ca.is_ca.unwrap_or(is_old_root) {
            "lacks CA:TRUE in its basic constraints".to_owned()
        } else if !ca.signs_certificates {
            "lacks keyCertSign in its key usage".to_owned()
        } else if let Some(id) = ca.unknown_critical.first() {
            format!("has the unknown critical extension {id}")
        } else if let Err(error) = self.check_dates(ca) {
            let (validity, day) =
                (ca.x509.validity(), |time: ASN1Time| text::day(time.timestamp()));
            return Err(match error {
                CertificateError::ExpiredContext { .. } => format!(
                    "the CA certificate {ca} expired on {}; renew it, or correct the clock",
                    day(validity.not_after)
                ),
                _ => format!(
                    "the CA certificate {ca} is valid only from {} on; check the clocks",
                    day(validity.not_before)
                ),
            });
        } else if let Some(length) = ca.path_length.filter(|it| below.len() > *it as usize + 1) {
            format!("allows {length} CAs below it (pathlen), and the chain has more")
        } else if !self.is_for_usage(ca) {
            let usage = if self.usage == Usage::Client { "clientAuth" } else { "serverAuth" };
            format!("lacks {usage} in its extended key usage")
        } else if let Some(name) = below.iter().find_map(|it| constraints?.forbidden(&it.names)) {
            format!("has name constraints that do not allow {name}")
        } else {
            return Ok(());
        };
        Err(format!("the CA certificate {ca} {flaw}; use a certificate of another CA"))
    }

    fn check_dates(&self, certificate: &Certificate<'_>) -> Result<(), CertificateError> {
        let unix_time = |time: ASN1Time| {
            UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().max(0).cast_unsigned()))
        };
        let (time, validity) = (self.now, certificate.x509.validity());
        let (not_before, not_after) =
            (unix_time(validity.not_before), unix_time(validity.not_after));
        if time < not_before {
            Err(CertificateError::NotValidYetContext { time, not_before })
        } else if time > not_after {
            Err(CertificateError::ExpiredContext { time, not_after })
        } else {
            Ok(())
        }
    }

    fn is_for_usage(&self, certificate: &Certificate<'_>) -> bool {
        match self.usage {
            Usage::Client => certificate.is_for_clients,
            Usage::Server => certificate.is_for_servers,
        }
    }
}

fn read<'a>(der: &'a CertificateDer<'_>) -> Result<Certificate<'a>, CertificateError> {
    Certificate::read(der).map_err(|reason| refusal(format!("{reason}; issue a new one")))
}

fn check_signature(
    certificate: &Certificate<'_>,
    ca: &Certificate<'_>,
) -> Result<(), CertificateError> {
    signature::check_issued(certificate, ca).map_err(|error| match error {
        SignatureError::Wrong => CertificateError::UnknownIssuer,
        SignatureError::Unsupported => refusal(format!(
            "the certificate {certificate} is signed with a weak or unknown algorithm; sign it with \
             SHA-256, and a key of P-256 or of RSA with 2048 bits or more"
        )),
    })
}

/// Depth-first search for chains, by the names of the issuers alone.
struct Search<'a> {
    check: &'a ChainCheck<'a>,
    intermediates: &'a [Certificate<'a>],
    tried: u32,
    failure: Option<CertificateError>,
}

impl<'a> Search<'a> {
    /// True if a valid chain begins with these certificates.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate<'a>>) -> bool {
        let last = chain[chain.len() - 1];
        let issuer = last.x509.issuer().as_raw();
        for trusted in self.check.authorities.named(issuer) {
            let verdict = read(trusted).and_then(|trusted| match self.may_try(&trusted, chain) {
                true => self.check.check_chain(&[&chain[..], &[&trusted]].concat()),
                false => Err(CertificateError::UnknownIssuer),
            });
            match verdict {
                Ok(()) => return true,
                Err(CertificateError::UnknownIssuer) => {}
                Err(error) => _ = self.failure.get_or_insert(error),
            }
        }
        for next in self.intermediates.iter().filter(|it| it.x509.subject().as_raw() == issuer) {
            if self.may_try(next, chain) {
                chain.push(next);
                if self.extend(chain) {
                    return true;
                }
                chain.pop();
            }
        }
        false
    }

    /// False at the limit, and if the chain has a certificate with the same names and key already.
    fn may_try(&mut self, issuer: &Certificate<'_>, chain: &[&Certificate<'_>]) -> bool {
        let is_same = |other: &&Certificate<'_>| {
            other.x509.subject().as_raw() == issuer.x509.subject().as_raw()
                && other.x509.public_key().raw == issuer.x509.public_key().raw
                && other.names == issuer.names
        };
        self.tried += 1;
        self.tried <= ISSUERS_TRIED_MAX && !chain.iter().any(is_same)
    }
}

/// True unless the chain lacks a policy that it needs. It begins with the presented certificate and
/// ends with the trusted one, whose policies do not count.
fn are_policies_valid(chain: &[&Certificate<'_>]) -> bool {
    let [leaf, intermediates @ .., _] = chain else { return true };
    let mut expected = HashSet::from([ANY_POLICY]);
    let [mut until_required, mut until_no_mappings, mut until_no_any] = [u32::MAX; 3];
    for authority in intermediates.iter().rev() {
        let (policies, is_self_issued) = (&authority.policies, authority.is_self_issued());
        let valid = policies.continued(&expected, until_no_any > 0 || is_self_issued);
        let Some(below) = policies.mapped(&valid, until_no_mappings > 0) else { return false };
        expected = below;
        for (counter, limit) in [
            (&mut until_required, policies.require_after),
            (&mut until_no_mappings, policies.forbid_mappings_after),
            (&mut until_no_any, policies.forbid_any_after),
        ] {
            let counted = counter.saturating_sub(u32::from(!is_self_issued));
            *counter = counted.min(limit.unwrap_or(u32::MAX));
        }
    }
    let is_required = until_required <= 1 || leaf.policies.require_after == Some(0);
    !is_required || !leaf.policies.continued(&expected, until_no_any > 0).is_empty()
}
