//! Certificate revocation lists.
//!
//! As in etcd, only the serial numbers of a list count. Its signature, its dates and its extensions do
//! not: the file is a setting of the member, and each of them could only make it refuse fewer clients.

use std::collections::HashSet;
use std::path::Path;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::num_bigint::BigUint;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::{Authorities, FileError, read_pem};

/// The revocation lists of one file.
#[derive(Debug, Default)]
pub struct Revocations {
    lists: Vec<List>,
    /// True if a list counts only for the certificates of its issuer. That is so in a PEM file with the
    /// lists of several authorities, which may each number their certificates from 1.
    is_by_issuer: bool,
}

#[derive(Debug)]
struct List {
    /// As text, because a list and a certificate may encode the same name differently.
    issuer: String,
    serials: HashSet<BigUint>,
}

impl Revocations {
    /// Reads a file in DER or PEM.
    ///
    /// # Errors
    /// If it has no list, or one that cannot be read.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let bytes = read_pem(path)?;
        let unreadable = || FileError {
            reason: format!("{} is not a complete revocation list", path.display()),
            remedy: "replace it with one in DER or PEM, as openssl ca -gencrl writes it",
        };
        // `cat` puts two markers into one line if a file lacks its last line end.
        let text = String::from_utf8_lossy(&bytes).replace("-----BEGIN", "\n-----BEGIN");
        let blocks = CertificateRevocationListDer::pem_slice_iter(text.as_bytes());
        let blocks: Vec<_> = blocks.collect::<Result<_, _>>().map_err(|_| unreadable())?;
        if blocks.len() < text.matches("X509 CRL-----").count().div_ceil(2) {
            return Err(unreadable());
        }
        let der = match blocks.is_empty() {
            true => bytes,
            false => blocks.iter().flat_map(|block| block.iter().copied()).collect(),
        };
        let mut revocations = Self { lists: Vec::new(), is_by_issuer: blocks.len() > 1 };
        let mut rest = &der[..];
        while revocations.lists.is_empty() || !rest.trim_ascii().is_empty() {
            let (after, list) = parse_x509_crl(rest).map_err(|_| unreadable())?;
            revocations.lists.push(List {
                issuer: list.issuer().to_string(),
                serials: list.iter_revoked_certificates().map(|it| it.serial().clone()).collect(),
            });
            rest = after;
        }
        Ok(revocations)
    }

    /// Returns the issuers of lists that are not among these authorities.
    pub fn other_issuers(&self, authorities: &Authorities) -> impl Iterator<Item = &str> {
        let parsed =
            authorities.certificates.iter().filter_map(|it| parse_x509_certificate(it).ok());
        let trusted: Vec<String> = parsed.map(|(_, ca)| ca.subject().to_string()).collect();
        let others = self.lists.iter().filter(move |list| !trusted.contains(&list.issuer));
        others.map(|list| list.issuer.as_str())
    }

    pub(crate) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        if self.lists.is_empty() {
            return false;
        }
        let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return true };
        self.lists.iter().any(|list| {
            list.serials.contains(&certificate.serial)
                && (!self.is_by_issuer || list.issuer == certificate.issuer().to_string())
        })
    }
}
