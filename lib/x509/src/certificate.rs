//! Names, key and version of a certificate.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

/// The names of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    pub common_name: String,
    pub addresses: Vec<IpAddr>,
    pub hosts: Vec<String>,
}

/// Some names of a certificate cannot be read. Ignoring them would treat a restricted certificate
/// as an unrestricted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the names in its certificate cannot be read")]
pub struct UnreadableNames;

impl From<UnreadableNames> for String {
    fn from(unreadable: UnreadableNames) -> String {
        unreadable.to_string()
    }
}

/// # Errors
/// If one of the names cannot be read.
pub fn names(certificate: &CertificateDer<'_>) -> Result<CertificateNames, UnreadableNames> {
    let (_, certificate) = parse_x509_certificate(certificate).map_err(|_| UnreadableNames)?;
    let mut names = CertificateNames::default();
    // If there are several, the last one counts, as in Go.
    let common_names = certificate.subject().iter_common_name();
    if let Some(Ok(name)) = common_names.last().map(|attribute| attribute.as_str()) {
        name.clone_into(&mut names.common_name);
    }
    let alternatives = certificate.subject_alternative_name().map_err(|_| UnreadableNames)?;
    for alternative in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
        match alternative {
            GeneralName::DNSName(host) => names.hosts.push((*host).to_owned()),
            GeneralName::IPAddress(bytes) => {
                names.addresses.push(address(bytes).ok_or(UnreadableNames)?);
            }
            GeneralName::Invalid(..) => return Err(UnreadableNames),
            _ => {}
        }
    }
    Ok(names)
}

/// Returns the public key of a certificate with its algorithm, in DER. None if the certificate
/// cannot be read.
pub(crate) fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    Some(certificate.public_key().raw.to_vec())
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

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair};

    use super::*;

    /// Reads the names of a certificate with this encoded extension for alternative names.
    fn names_of(alternatives: &[u8]) -> Result<CertificateNames, UnreadableNames> {
        let mut params = CertificateParams::default();
        let extension = CustomExtension::from_oid_content(&[2, 5, 29, 17], alternatives.to_vec());
        params.custom_extensions.push(extension);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        names(certificate.der())
    }

    #[test]
    fn one_invalid_name_makes_all_names_unreadable() {
        let valid = names_of(b"\x30\x0a\x82\x02ab\x87\x04\x01\x02\x03\x04").unwrap();
        assert_eq!(valid.hosts, ["ab"]);
        assert_eq!(valid.addresses, [IpAddr::from([1, 2, 3, 4])]);
        for invalid in [
            &b"?"[..],
            b"\x30\x0a\x82\x02ab",
            b"\x30\x04\x82\x02\xff\xfe",
            b"\x30\x05\x87\x03\x01\x02\x03",
        ] {
            assert_eq!(names_of(invalid), Err(UnreadableNames), "{invalid:x?}");
        }
        assert_eq!(names(&CertificateDer::from(b"?".to_vec())), Err(UnreadableNames));
    }
}
