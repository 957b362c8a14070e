//! Readers of PEM files.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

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

/// A pipe can be read only once, so its content is kept.
fn read_once(path: &Path) -> std::io::Result<Vec<u8>> {
    static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
    if path.is_file() {
        return std::fs::read(path);
    }
    match base::panics::lock(&PIPES).entry(path.to_owned()) {
        Entry::Occupied(known) => Ok(known.get().clone()),
        Entry::Vacant(new) => Ok(new.insert(std::fs::read(path)?).clone()),
    }
}

/// Names what a file has in the place of the `wanted` part.
fn other_content(path: &Path, bytes: &[u8], wanted: &str, otherwise: &'static str) -> FileError {
    let has = |text: &str| bytes.windows(text.len()).any(|part| part == text.as_bytes());
    let (what, remedy) = match bytes {
        [] => ("it is empty", otherwise),
        [0x30, 0x81..=0x83, ..] => (
            "it is in DER or PKCS #12",
            "convert it with openssl x509, openssl pkey or openssl pkcs12",
        ),
        _ if bytes.starts_with(b"LS0tLS1CRUdJT") => {
            ("it is in base64, as in a Secret", "decode it with base64 -d")
        }
        _ if has("CERTIFICATE REQUEST-") => {
            ("it has a request for one", "name the certificate that the CA has issued")
        }
        _ if has("OPENSSH PRIVATE KEY-") => ("it has a key of SSH", otherwise),
        _ if has("PRIVATE KEY-") && wanted == "certificate" => {
            ("it has a key", "check if the two files are swapped")
        }
        _ if has("CERTIFICATE-") && wanted != "certificate" => ("it has a certificate", otherwise),
        _ if has("PUBLIC KEY-") => ("it has a public key", otherwise),
        _ => {
            return FileError::new(
                format!("{} holds no {wanted} (PEM)", path.display()),
                otherwise,
            );
        }
    };
    FileError::new(format!("{} holds no {wanted} (PEM): {what}", path.display()), remedy)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let bytes = read_pem(path)?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = format!("{} is protected by a passphrase", path.display());
        return Err(FileError::new(
            reason,
            "write a copy without it: openssl pkey -in FILE -out COPY",
        ));
    }
    let remedy = "name the PEM file of the key that belongs to the certificate";
    PrivateKeyDer::from_pem_slice(&bytes)
        .map_err(|_| other_content(path, &bytes, "private key", remedy))
}

/// Reads a PEM file in any encoding of an editor.
///
/// # Errors
/// If the file cannot be read.
pub fn read_pem(path: &Path) -> Result<Vec<u8>, FileError> {
    let read = read_once(path).and_then(|bytes| Ok(text::decode(bytes)?));
    read.map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::NotFound => "check the path",
            ErrorKind::PermissionDenied => {
                "run this program with sudo, or as another user that may read it"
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
    let bytes = read_pem(path)?;
    let parsed = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
    match parsed {
        Ok(parsed) if !parsed.is_empty() => Ok(parsed),
        Ok(_) => Err(other_content(path, &bytes, "certificate", REMEDY)),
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
    let private = private_key(key)?;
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
    if let Some(public) = key.public_key().filter(|public| public.as_ref() != certified_public_key)
    {
        if chain
            .iter()
            .any(|later| public_key(later).is_some_and(|theirs| public.as_ref() == theirs))
        {
            let reason = format!("{cert} has its certificates in the wrong order");
            return Err(FileError::new(
                reason,
                "put the one of the key first, and those of the CAs after it",
            ));
        }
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
