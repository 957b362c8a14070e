//! The names of a certificate, and the hosts that they are valid for.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::parse_x509_certificate;

use crate::der::{self, GeneralName};

/// The common name and the alternative names of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    pub common_name: String,
    pub addresses: Vec<IpAddr>,
    pub hosts: Vec<String>,
    pub(crate) emails: Vec<String>,
    /// The host of each URI. It is empty for one such as `urn:a`.
    pub(crate) uri_hosts: Vec<String>,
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
    CertificateNames::read(&certificate).ok_or(UnreadableNames)
}

impl CertificateNames {
    pub(crate) fn read(certificate: &X509Certificate<'_>) -> Option<Self> {
        let mut names = Self::default();
        // If there are several, the last one counts.
        if let Some(name) = certificate.subject().iter_common_name().last() {
            names.common_name = der::text(name.attr_value())?;
        }
        let extension = certificate.get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME).ok()?;
        let Some(extension) = extension else { return Some(names) };
        for element in der::sequence(extension.value)? {
            match GeneralName::read(&element)? {
                GeneralName::Host(host) => names.hosts.push(host.to_owned()),
                GeneralName::Address(bytes) => names.addresses.push(address(bytes)?),
                GeneralName::Email(email) => names.emails.push(email.to_owned()),
                GeneralName::Uri(uri) => names.uri_hosts.push(host_of_uri(uri)?.to_owned()),
                GeneralName::Other => {}
            }
        }
        Some(names)
    }

    pub(crate) fn has_alternatives(&self) -> bool {
        let texts = [&self.hosts, &self.emails, &self.uri_hosts];
        !self.addresses.is_empty() || texts.iter().any(|names| !names.is_empty())
    }

    /// True if the certificate is valid for a host name or an address. The common name does not count.
    /// A wildcard stands for the whole first label: `*.lan` is valid for `a.lan`, and not for `a.b.lan`.
    #[must_use]
    pub fn is_valid_for(&self, host: &str) -> bool {
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return self.addresses.iter().any(|own| own.to_canonical() == address.to_canonical());
        }
        let relative = host.strip_suffix('.').unwrap_or(host);
        self.hosts.iter().any(|own| match own.strip_prefix("*.") {
            Some(domain) if is_host_name(relative) => {
                relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
            }
            None if is_host_name(own) => own.eq_ignore_ascii_case(relative),
            _ => !relative.is_empty() && own.eq_ignore_ascii_case(host),
        })
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    name.split('.')
        .all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

/// True if a name is empty, or has only labels of visible characters and no dot at its end.
pub(crate) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

pub(crate) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns `a.lan` for `spiffe://me@a.lan:80/app`. None if the URI is malformed.
fn host_of_uri(uri: &str) -> Option<&str> {
    let before_query = uri.split(['?', '#']).next()?;
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let (has_scheme, path) = match before_query.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') => (is_scheme(scheme).then_some(true)?, rest),
        _ => (false, before_query),
    };
    // As in `urn:a`, where all characters are allowed.
    let is_opaque = has_scheme && !path.starts_with('/');
    let escaped = [if is_opaque { "" } else { path }, uri.split_once('#').map_or("", |it| it.1)];
    if uri.bytes().any(|byte| byte.is_ascii_control())
        || !escaped.iter().all(|part| part.split('%').skip(1).all(is_escape))
    {
        return None;
    }
    let Some(rest) = path.strip_prefix("//") else { return Some("") };
    let authority = rest.split('/').next()?.rsplit('@').next()?;
    let (host, port) = match authority.rsplit_once(':') {
        Some(parts) if !authority.ends_with(']') => parts,
        _ => (authority, ""),
    };
    let is_valid = is_domain(authority)
        && !host.contains(['%', '\\', '^', '`', '{', '|', '}'])
        && port.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then_some(host)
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
