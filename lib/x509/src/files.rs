//! Readers of PEM files.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use base::text;
use rustls::Error;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::certificate::{key_kind, public_key};
use crate::{Authorities, provider};

/// A file that cannot be used. It is shown as the reason, a semicolon and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    pub reason: String,
    pub remedy: &'static str,
}

impl FileError {
    fn new(reason: String, remedy: &'static str) -> Self {
        Self { reason, remedy }
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.reason, self.remedy)
    }
}

impl std::error::Error for FileError {}

/// Reads a PEM file in any encoding of an editor.
///
/// # Errors
/// If the file cannot be read.
pub fn read_pem(path: &Path) -> Result<Vec<u8>, FileError> {
    let read = std::fs::read(path).and_then(|bytes| Ok(text::decode(bytes)?));
    read.map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::NotFound => "check the path",
            ErrorKind::PermissionDenied => {
                "run this program as a user that may read it, or name another file"
            }
            ErrorKind::InvalidData => "save it as UTF-8",
            _ => "name a PEM file",
        };
        let cause = text::without_errno(&error);
        FileError::new(format!("cannot read {}: {cause}", path.display()), remedy)
    })
}

/// Returns all certificates of a PEM file, at least one.
///
/// # Errors
/// If there is none, or one is not valid PEM.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    const REMEDY: &str = "name a PEM file with certificates, which begin with -----BEGIN \
         CERTIFICATE-----";
    let parsed = CertificateDer::pem_slice_iter(&read_pem(path)?).collect::<Result<Vec<_>, _>>();
    match parsed {
        Ok(parsed) if !parsed.is_empty() => Ok(parsed),
        Ok(_) => {
            Err(FileError::new(format!("{} holds no certificate (PEM)", path.display()), REMEDY))
        }
        Err(error) => {
            let reason = format!("{} is not a valid PEM file: {error}", path.display());
            Err(FileError::new(reason, REMEDY))
        }
    }
}

/// Loads a certificate and its key, and checks that they belong together.
///
/// # Errors
/// If one of them cannot be used.
pub fn key_pair(cert: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>, FileError> {
    let chain = certificates(cert)?;
    let (cert, key_file) = (cert.display(), key.display());
    let private = PrivateKeyDer::from_pem_slice(&read_pem(key)?).map_err(|error| {
        let reason = format!("{key_file} holds no private key (PEM): {error}");
        FileError::new(reason, "name the PEM file of the key that belongs to the certificate")
    })?;
    let key = provider().key_provider.load_private_key(private).map_err(|error| match error {
        // The library returns this error for a key that it does not support.
        Error::General(_) => {
            let kind = key_kind(&chain[0]);
            let reason =
                format!("{key_file} holds a key that cannot be used (by {cert}, it is {kind})");
            FileError::new(reason, "make one of P-256, or of RSA with 2048 to 4096 bits")
        }
        other => FileError::new(
            format!("{key_file}, the key of {cert}: {other}"),
            "make another key and certificate",
        ),
    })?;
    // Checked here, because the library cannot read certificates of X.509 version 1.
    let certified_public_key = public_key(&chain[0]).ok_or_else(|| {
        FileError::new(format!("{cert} contains an invalid certificate"), "issue a new one")
    })?;
    if key.public_key().is_some_and(|public| public.as_ref() != certified_public_key) {
        let reason = format!("{key_file} is not the key of {cert}");
        return Err(FileError::new(reason, "name a certificate and its own key"));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

/// Returns the trusted authorities of a file.
///
/// # Errors
/// If one of them cannot be used.
pub fn authorities(path: &Path) -> Result<Authorities, FileError> {
    let mut authorities = Authorities::default();
    for certificate in certificates(path)? {
        if !authorities.add(certificate) {
            let reason = format!("{} contains an invalid CA certificate", path.display());
            return Err(FileError::new(reason, "name a PEM file with CA certificates only"));
        }
    }
    Ok(authorities)
}

/// Returns the authorities that the system trusts. There may be none.
#[must_use]
pub fn authorities_of_system() -> Authorities {
    let mut authorities = Authorities::default();
    for certificate in rustls_native_certs::load_native_certs().certs {
        // One that cannot be parsed must not keep the others from being used.
        let _ = authorities.add(certificate);
    }
    authorities
}
