//! The files of a device: its key, its certificate and the CA in PEM, and all three in PKCS#12.

use std::error::Error;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use base::text;
use p12_keystore::{
    Certificate, EncryptionAlgorithm, KeyStore, KeyStoreEntry, MacAlgorithm, PrivateKey,
    PrivateKeyChain,
};
use proto::kvdpb::IssueCertificateResponse;
use rcgen::KeyPair;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::failure::{Exit, Failure};

/// Characters of a password. They are easy to type on a phone, and no two look alike.
const LETTERS: &[u8] = b"abcdefghjkmnpqrstuvwxyz";
/// A password has 90 bits.
const PASSWORD_GROUPS: usize = 4;
const GROUP_LETTERS: usize = 5;

pub(super) struct DeviceFiles<'a> {
    dir: &'a Path,
    name: &'a str,
}

impl<'a> DeviceFiles<'a> {
    /// Checks that the files can be written, before the cluster gives the name to a certificate.
    pub(super) fn prepare(dir: &'a Path, name: &'a str) -> Result<Self, Failure> {
        let files = Self { dir, name };
        if let Some(taken) = files.paths().iter().find(|path| path.symlink_metadata().is_ok()) {
            let why =
                format!("{} exists; remove it, or give another --dir", text::shell_word(taken));
            return Err(Failure::new(Exit::Error, why));
        }
        fs::create_dir_all(dir).and_then(|()| tempfile::tempfile_in(dir)).map_err(|error| {
            let (dir, error) = (text::shell_word(dir), text::without_errno(&error));
            Failure::new(Exit::Error, format!("cannot write to {dir}: {error}; give another --dir"))
        })?;
        Ok(files)
    }

    /// Returns the paths of the certificate, the key, the CA and the PKCS#12 file.
    pub(super) fn paths(&self) -> [PathBuf; 4] {
        let dir = self.dir.strip_prefix(".").unwrap_or(self.dir);
        [".crt", ".key", "-ca.crt", ".p12"].map(|end| dir.join(format!("{}{end}", self.name)))
    }

    /// Writes all files or none. Returns the password of the PKCS#12 file.
    pub(super) fn write(
        &self,
        key: &KeyPair,
        issued: &IssueCertificateResponse,
    ) -> Result<String, Box<dyn Error>> {
        let password = new_password();
        let contents = [
            (issued.certificate.clone().into_bytes(), 0o644),
            (key.serialize_pem().into_bytes(), 0o600),
            (issued.authority.clone().into_bytes(), 0o644),
            (self.pkcs12(key, issued, &password)?, 0o600),
        ];
        let mut created = Vec::new();
        let written =
            self.paths().into_iter().zip(contents).try_for_each(|(path, (content, mode))| {
                let mut file =
                    File::options().write(true).create_new(true).mode(mode).open(&path)?;
                created.push(path);
                file.write_all(&content).and_then(|()| file.sync_all())
            });
        if let Err(error) = written {
            // The error of the write is the one to report.
            created.iter().for_each(|path| drop(fs::remove_file(path)));
            return Err(text::without_errno(&error).into());
        }
        Ok(password)
    }

    fn pkcs12(
        &self,
        key: &KeyPair,
        issued: &IssueCertificateResponse,
        password: &str,
    ) -> Result<Vec<u8>, Box<dyn Error>> {
        let mut chain = Vec::new();
        for pem in [&issued.certificate, &issued.authority] {
            chain.push(Certificate::from_der(&CertificateDer::from_pem_slice(pem.as_bytes())?)?);
        }
        let key = PrivateKey::from_der(key.serialized_der())?;
        let mut store = KeyStore::new();
        let entry = KeyStoreEntry::PrivateKeyChain(PrivateKeyChain::new(self.name, key, chain));
        store.add_entry(self.name, entry);
        // Older versions of Android and iOS import no file with AES or SHA-256.
        let writer = store.writer(password).mac_algorithm(MacAlgorithm::HmacSha1);
        Ok(writer
            .encryption_algorithm(EncryptionAlgorithm::PbeWithShaAnd3KeyTripleDesCbc)
            .write()?)
    }
}

fn new_password() -> String {
    let letter = |_| char::from(LETTERS[rand::random_range(..LETTERS.len())]);
    let group = |_| (0..GROUP_LETTERS).map(letter).collect::<String>();
    (0..PASSWORD_GROUPS).map(group).collect::<Vec<_>>().join("-")
}
