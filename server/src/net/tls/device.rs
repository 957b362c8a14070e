//! The mark by which a member recognizes the certificate of a device.
//!
//! The limits of a device are in the cluster's records, so a server that does not look them up has to
//! refuse its certificate. A critical extension does that: Netscape's certificate type, with the value
//! "TLS client". etcd and kvd without support for devices do not know it. Firefox does, which matters
//! because it offers no certificate that has an unknown critical extension.

use rcgen::CustomExtension;
use rustls::pki_types::CertificateDer;

const EXTENSION: &[u64] = &[2, 16, 840, 1, 113_730, 1, 1];
/// A bit string in DER, with only its first bit set.
const TLS_CLIENT: [u8; 4] = [0x03, 0x02, 0x07, 0x80];

/// A verified certificate that has the mark. It may be revoked.
#[derive(Debug, PartialEq, Eq)]
pub struct Device {
    pub name: String,
    pub fingerprint: Fingerprint,
}

impl Device {
    /// Returns None for a certificate without the mark. A member that cannot issue certificates refuses
    /// one that has it, as etcd does, unless a CA of `kvd init` has signed it.
    pub(super) fn of(
        certificate: &CertificateDer<'_>,
        can_issue: bool,
    ) -> Result<Option<Device>, String> {
        let (_, parsed) =
            x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        let mut critical = parsed.extensions().iter().filter(|extension| extension.critical);
        if !critical.any(|it| it.oid.to_id_string() == extension_id()) {
            return Ok(None);
        }
        let mut issuers = parsed.issuer().iter_common_name().filter_map(|name| name.as_str().ok());
        if !can_issue && !issuers.any(|issuer| issuer.starts_with(CA_NAME_PREFIX)) {
            let why =
                format!("its certificate has the unknown critical extension {}", extension_id());
            return Err(format!("{why}; issue one without it"));
        }
        let name = x509::names(certificate)?.common_name;
        Ok(Some(Device { name, fingerprint: fingerprint(certificate) }))
    }
}

pub(super) fn extension_id() -> String {
    EXTENSION.iter().map(u64::to_string).collect::<Vec<_>>().join(".")
}

pub(super) fn mark() -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(EXTENSION, TLS_CLIENT.to_vec());
    extension.set_criticality(true);
    extension
}

pub(super) const CA_NAME_PREFIX: &str = "kvd CA ";

/// The beginning of the SHA-256 of the CA's certificate.
pub type Fingerprint = [u8; 16];

pub fn fingerprint(certificate: &CertificateDer<'_>) -> Fingerprint {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    *digest.as_ref().first_chunk().expect("a SHA-256 has 32 bytes")
}
