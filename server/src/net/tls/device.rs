//! The mark by which a member recognizes the certificate of a device.
//!
//! The limits of a device are in the cluster's records, so a server that does not look them up has to
//! refuse its certificate. The CA therefore signs it under a second name, which only members that know
//! about devices trust. etcd and earlier releases see an unknown issuer.
//!
//! Certificates from kvd 1.0 have a critical extension instead: Netscape's certificate type.

use rustls::pki_types::CertificateDer;
use x509::Authorities;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

pub(super) const OLD_EXTENSION: &str = "2.16.840.1.113730.1.1";
const ISSUER_PREFIX: &str = "kvd devices ";

/// A verified certificate that has the mark. It may be revoked.
#[derive(Debug, PartialEq, Eq)]
pub struct Device {
    pub name: String,
    pub fingerprint: Fingerprint,
}

impl Device {
    /// Returns None for a certificate without a mark. A member that cannot issue certificates refuses
    /// one with the old extension, as etcd does, unless a CA of `kvd init` has signed it.
    pub(super) fn of(
        certificate: &CertificateDer<'_>,
        can_issue: bool,
    ) -> Result<Option<Device>, String> {
        let (_, parsed) = parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        if !is_issued_by(&parsed, ISSUER_PREFIX) {
            let mut critical = parsed.extensions().iter().filter(|extension| extension.critical);
            if !critical.any(|it| it.oid.to_id_string() == OLD_EXTENSION) {
                return Ok(None);
            }
            if !can_issue && !is_issued_by(&parsed, CA_NAME_PREFIX) {
                let why =
                    format!("its certificate has the unknown critical extension {OLD_EXTENSION}");
                return Err(format!("{why}; issue one without it"));
            }
        }
        let name = x509::names(certificate)?.common_name;
        Ok(Some(Device { name, fingerprint: fingerprint(certificate) }))
    }
}

fn is_issued_by(certificate: &X509Certificate<'_>, prefix: &str) -> bool {
    let mut names = certificate.issuer().iter_common_name().filter_map(|name| name.as_str().ok());
    names.any(|name| name.starts_with(prefix))
}

/// Returns the common name under which a CA signs devices. It follows from the key, so it survives a renewal.
pub(super) fn issuer_name(authority: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(authority).ok()?;
    let digest =
        ring::digest::digest(&ring::digest::SHA256, &parsed.public_key().subject_public_key.data);
    Some(format!("{ISSUER_PREFIX}{:08x}", u32::from_be_bytes(*digest.as_ref().first_chunk()?)))
}

/// Trusts each authority under its name for devices, too.
pub(super) fn with_device_issuers(mut authorities: Authorities) -> Authorities {
    for certificate in authorities.certificates.clone() {
        if let Some(name) = issuer_name(&certificate) {
            // In DER: a sequence of one set of one pair, the ID of "common name" and a UTF-8 string.
            let size = name.len() as u8;
            let head =
                [0x30, size + 11, 0x31, size + 9, 0x30, size + 7, 6, 3, 0x55, 4, 3, 0x0c, size];
            authorities.add_under_name([&head, name.as_bytes()].concat(), certificate);
        }
    }
    authorities
}

pub(super) const CA_NAME_PREFIX: &str = "kvd CA ";

/// The beginning of the SHA-256 of the CA's certificate.
pub type Fingerprint = [u8; 16];

pub fn fingerprint(certificate: &CertificateDer<'_>) -> Fingerprint {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    *digest.as_ref().first_chunk().expect("a SHA-256 has 32 bytes")
}
