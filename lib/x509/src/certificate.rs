//! One certificate, with what a chain needs from its extensions. The parser is lenient, so the forms
//! that Go refuses are refused here.

use std::collections::HashSet;
use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKIX_AUTHORITY_INFO_ACCESS};
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

use crate::der;
use crate::name_constraints::NameConstraints;
use crate::names::CertificateNames;
use crate::policies::Policies;

/// The standard extensions have the identifiers 2.5.29.N. These are the values of N.
mod standard {
    pub(super) const SUBJECT_KEY_ID: u8 = 14;
    pub(super) const KEY_USAGE: u8 = 15;
    pub(super) const ALTERNATIVE_NAMES: u8 = 17;
    pub(super) const BASIC_CONSTRAINTS: u8 = 19;
    pub(super) const NAME_CONSTRAINTS: u8 = 30;
    pub(super) const DISTRIBUTION_POINTS: u8 = 31;
    pub(super) const POLICIES: u8 = 32;
    pub(super) const POLICY_MAPPINGS: u8 = 33;
    pub(super) const AUTHORITY_KEY_ID: u8 = 35;
    pub(super) const POLICY_CONSTRAINTS: u8 = 36;
    pub(super) const EXTENDED_KEY_USAGE: u8 = 37;
    pub(super) const INHIBIT_ANY_POLICY: u8 = 54;
}

/// Length of a subject or an identifier in a reason. A stranger chooses them, and they go into the log.
const SHOWN_CHARS_MAX: usize = 100;

/// P-224, P-256, P-384 and P-521.
const CURVES: [&str; 4] = ["1.3.132.0.33", "1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"];

/// A well-formed certificate. It is shown as its subject.
pub(crate) struct Certificate<'a> {
    subject: String,
    pub(crate) x509: X509Certificate<'a>,
    pub(crate) names: CertificateNames,
    /// None without basic constraints.
    pub(crate) is_ca: Option<bool>,
    /// Maximum number of authorities below this one.
    pub(crate) path_length: Option<u32>,
    /// What the key usage and the extended key usage allow. An empty one allows all.
    pub(crate) signs_certificates: bool,
    pub(crate) is_for_clients: bool,
    pub(crate) is_for_servers: bool,
    pub(crate) name_constraints: Option<NameConstraints<'a>>,
    pub(crate) policies: Policies,
    /// Identifiers of the critical extensions that are not understood, such as `1.2.3`.
    pub(crate) unknown_critical: Vec<String>,
}

impl<'a> Certificate<'a> {
    /// # Errors
    /// A sentence that says what is malformed.
    pub(crate) fn read(der: &'a [u8]) -> Result<Self, String> {
        let Ok(([], x509)) = parse_x509_certificate(der) else {
            return Err("a certificate is not valid X.509".to_owned());
        };
        let subject: String = x509.subject().to_string().chars().take(SHOWN_CHARS_MAX).collect();
        let malformed = |what: &str| format!("the certificate {subject} has {what}");
        check_form(&x509).map_err(malformed)?;
        let extensions = x509.extensions().to_vec();
        let mut certificate = Self {
            names: CertificateNames::read(&x509).ok_or_else(|| malformed("a malformed name"))?,
            x509,
            subject: subject.clone(),
            is_ca: None,
            path_length: None,
            signs_certificates: true,
            is_for_clients: true,
            is_for_servers: true,
            name_constraints: None,
            policies: Policies::default(),
            unknown_critical: Vec::new(),
        };
        for extension in &extensions {
            let id =
                || extension.oid.to_id_string().chars().take(SHOWN_CHARS_MAX).collect::<String>();
            match certificate.add(extension) {
                None => return Err(malformed(&format!("an invalid extension {}", id()))),
                Some(false) if extension.critical => certificate.unknown_critical.push(id()),
                Some(_) => {}
            }
        }
        Ok(certificate)
    }

    /// Takes over what an extension says. Returns whether all of it is understood, or None if it is
    /// invalid.
    fn add(&mut self, extension: &X509Extension<'a>) -> Option<bool> {
        let number = match extension.oid.as_bytes() {
            [0x55, 0x1d, number] => *number,
            _ if extension.oid == OID_PKIX_AUTHORITY_INFO_ACCESS => {
                return der::sequence(extension.value).and((!extension.critical).then_some(true));
            }
            _ => return Some(false),
        };
        match (number, extension.parsed_extension()) {
            (standard::ALTERNATIVE_NAMES, _) => return Some(self.names.has_alternatives()),
            (standard::NAME_CONSTRAINTS, _) => {
                let constraints = NameConstraints::read(extension.value)?;
                return Some(!self.name_constraints.insert(constraints).has_other_kinds());
            }
            // These have no effect on the verdict, and the first two must not claim to have one.
            (standard::SUBJECT_KEY_ID | standard::AUTHORITY_KEY_ID, _) if extension.critical => {
                return None;
            }
            (standard::SUBJECT_KEY_ID, ParsedExtension::SubjectKeyIdentifier(_)) => {}
            (standard::AUTHORITY_KEY_ID | standard::DISTRIBUTION_POINTS, _) => {
                der::sequence(extension.value)?;
            }
            (standard::BASIC_CONSTRAINTS, ParsedExtension::BasicConstraints(basic)) => {
                (self.is_ca, self.path_length) = (Some(basic.ca), basic.path_len_constraint);
            }
            (standard::KEY_USAGE, ParsedExtension::KeyUsage(usage)) => {
                self.signs_certificates = usage.flags == 0 || usage.key_cert_sign();
            }
            (standard::EXTENDED_KEY_USAGE, ParsedExtension::ExtendedKeyUsage(usage)) => {
                let usages = der::sequence(extension.value)?;
                usages.iter().all(|id| der::is_short_identifier(id.data)).then_some(())?;
                let is_for_all = usage.any || usages.is_empty();
                self.is_for_clients = is_for_all || usage.client_auth;
                self.is_for_servers = is_for_all || usage.server_auth;
            }
            (standard::POLICIES, _) => {
                for policy in der::sequence(extension.value)? {
                    let id = der::elements(policy.data)?.first()?.data.to_vec();
                    self.policies.own.insert(id).then_some(())?;
                }
            }
            (standard::POLICY_MAPPINGS, _) => {
                for mapping in der::sequence(extension.value)? {
                    let [from, to] = &der::elements(mapping.data)?[..] else { return None };
                    self.policies.mappings.push((from.data.to_vec(), to.data.to_vec()));
                }
            }
            (standard::POLICY_CONSTRAINTS, ParsedExtension::PolicyConstraints(constraints)) => {
                self.policies.require_after = constraints.require_explicit_policy;
                self.policies.forbid_mappings_after = constraints.inhibit_policy_mapping;
            }
            (standard::INHIBIT_ANY_POLICY, ParsedExtension::InhibitAnyPolicy(inhibit)) => {
                self.policies.forbid_any_after = Some(inhibit.skip_certs);
            }
            (
                standard::SUBJECT_KEY_ID
                | standard::BASIC_CONSTRAINTS
                | standard::KEY_USAGE
                | standard::EXTENDED_KEY_USAGE
                | standard::POLICY_CONSTRAINTS
                | standard::INHIBIT_ANY_POLICY,
                _,
            ) => return None,
            _ => return Some(false),
        }
        Some(true)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.x509.subject().as_raw() == self.x509.issuer().as_raw()
    }
}

impl fmt::Display for Certificate<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.subject)
    }
}

/// Checks what is outside of the extensions. The error is the malformed part.
fn check_form(x509: &X509Certificate<'_>) -> Result<(), &'static str> {
    let (key, extensions) = (x509.public_key(), x509.extensions());
    let curve = key.algorithm.parameters.as_ref().and_then(|it| it.as_oid().ok());
    let is_known_point = curve.is_some_and(|curve| CURVES.contains(&curve.to_id_string().as_str()))
        && key.subject_public_key.data.starts_with(&[4]);
    let mut attributes = x509.subject().iter_attributes().chain(x509.issuer().iter_attributes());
    let kinds: HashSet<&[u8]> = extensions.iter().map(|it| it.oid.as_bytes()).collect();
    if x509.version().0 > 2 || x509.version() != X509Version::V3 && !extensions.is_empty() {
        Err("an invalid version")
    } else if x509.raw_serial().first().is_none_or(|byte| *byte >= 0x80) {
        Err("a negative serial number")
    } else if x509.signature_algorithm != x509.tbs_certificate.signature {
        Err("two different signature algorithms")
    } else if attributes.any(|attribute| der::text(attribute.attr_value()).is_none()) {
        Err("a malformed subject or issuer")
    } else if key.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY && !is_known_point {
        Err("a key on an unknown curve, or in compressed form")
    } else if has_sound_extension_heads(x509) != Some(true) {
        Err("an extension with a malformed flag, or with a number above 2^31 in its identifier")
    } else if kinds.len() < extensions.len() {
        Err("the same extension twice")
    } else {
        Ok(())
    }
}

fn has_sound_extension_heads(x509: &X509Certificate<'_>) -> Option<bool> {
    let fields = der::sequence(x509.tbs_certificate.as_ref())?;
    let Some(list) = fields.last().filter(|_| !x509.extensions().is_empty()) else {
        return Some(true);
    };
    let is_sound = |part: &Any<'_>| match part.tag() {
        Tag::Oid => der::is_short_identifier(part.data),
        Tag::Boolean => matches!(part.data, [0 | 0xff]),
        _ => true,
    };
    let has_sound_head =
        |it: &Any<'_>| der::elements(it.data).is_some_and(|it| it.iter().all(is_sound));
    Some(der::sequence(list.data)?.iter().all(has_sound_head))
}

/// Returns the public key of a certificate with its algorithm, in DER. None if the certificate
/// cannot be read.
pub(crate) fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Option<&'a [u8]> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Some(certificate.tbs_certificate.subject_pki.raw)
}

/// True for a certificate of X.509 version 1, which cannot contain host names.
#[must_use]
pub fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate)
        .is_ok_and(|(_, certificate)| certificate.version() == X509Version::V1)
}

/// Returns a readable name for the kind of a certificate's key.
#[must_use]
pub fn key_kind(certificate: &CertificateDer<'_>) -> String {
    /// Key size as the parser reports it: 521 bits take 66 bytes.
    const P521_BITS: usize = 528;
    let parsed = parse_x509_certificate(certificate).ok();
    match parsed.as_ref().and_then(|(_, parsed)| parsed.public_key().parsed().ok()) {
        Some(PublicKey::RSA(key)) => format!("RSA with {} bits", key.key_size()),
        Some(PublicKey::EC(point)) if point.key_size() == P521_BITS => "P-521".to_owned(),
        Some(PublicKey::EC(point)) => format!("a curve of {} bits", point.key_size()),
        _ => "neither RSA nor a curve".to_owned(),
    }
}
