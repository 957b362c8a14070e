//! Certificates for tests: a certificate authority and the certificates it signs, as PEM files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SerialNumber,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A certificate authority that writes all its files to one directory.
pub struct CertificateAuthority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// Path of the authority's own certificate.
    pub cert: PathBuf,
}

/// Paths of a certificate and its key.
#[derive(Clone, Debug)]
pub struct CertificatePaths {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// The fields of a certificate that tests choose.
#[derive(Clone, Debug)]
pub struct CertificateOptions<'a> {
    pub common_name: &'a str,
    /// DNS names and IP addresses of the subject alternative name.
    pub hosts: &'a [&'a str],
    pub serial: u64,
    /// Valid until yesterday if true, else from yesterday to tomorrow.
    pub expired: bool,
}

impl Default for CertificateOptions<'_> {
    /// A certificate for a server on this machine.
    fn default() -> Self {
        Self { common_name: "", hosts: &["127.0.0.1", "localhost"], serial: 1, expired: false }
    }
}

impl CertificateAuthority {
    /// Creates an authority, and writes its certificate to `<name>.pem` in the directory.
    ///
    /// # Errors
    /// If a file cannot be written, as for all functions here.
    pub fn new(dir: &Path, name: &str) -> Result<Self> {
        let mut params = params(&CertificateOptions {
            common_name: name,
            hosts: &[],
            ..CertificateOptions::default()
        })?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
            KeyUsagePurpose::DigitalSignature,
        ];
        params.extended_key_usages = Vec::new();
        let key = KeyPair::generate()?;
        let cert = dir.join(format!("{name}.pem"));
        fs::write(&cert, params.self_signed(&key)?.pem())?;
        fs::write(dir.join(format!("{name}-key.pem")), key.serialize_pem())?;
        Ok(Self { dir: dir.to_owned(), issuer: Issuer::new(params, key), cert })
    }

    /// Writes a self-signed CA certificate that is also valid for a host, as `openssl req -x509`
    /// makes them.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn issue_self_signed(
        dir: &Path,
        name: &str,
        subject: &CertificateOptions<'_>,
    ) -> Result<CertificatePaths> {
        let mut params = params(subject)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.extended_key_usages = Vec::new();
        let key = KeyPair::generate()?;
        let pair = CertificatePaths {
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
        };
        fs::write(&pair.key, key.serialize_pem())?;
        fs::write(&pair.cert, params.self_signed(&key)?.pem())?;
        Ok(pair)
    }

    /// Writes `<name>.pem` and `<name>-key.pem`, and replaces existing files.
    pub fn issue(&self, name: &str, subject: &CertificateOptions<'_>) -> Result<CertificatePaths> {
        let key = KeyPair::generate()?;
        let certificate = params(subject)?.signed_by(&key, &self.issuer)?;
        let pair = CertificatePaths {
            cert: self.dir.join(format!("{name}.pem")),
            key: self.dir.join(format!("{name}-key.pem")),
        };
        // Replace each file atomically: a server may reload it at any time.
        write_atomically(&pair.key, key.serialize_pem().as_bytes())?;
        write_atomically(&pair.cert, certificate.pem().as_bytes())?;
        Ok(pair)
    }

    /// Writes a list of revoked serial numbers in DER, the format that etcd reads.
    pub fn revoke(&self, name: &str, serials: &[u64]) -> Result<PathBuf> {
        let now = SystemTime::now();
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: (now - DAY).into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let path = self.dir.join(format!("{name}.crl"));
        write_atomically(&path, list.signed_by(&self.issuer)?.der())?;
        Ok(path)
    }
}

fn params(subject: &CertificateOptions<'_>) -> Result<CertificateParams> {
    let hosts: Vec<String> = subject.hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    if !subject.common_name.is_empty() {
        params.distinguished_name.push(DnType::CommonName, subject.common_name);
    }
    let now = SystemTime::now();
    let (from, to) =
        if subject.expired { (now - 2 * DAY, now - DAY) } else { (now - DAY, now + DAY) };
    params.not_before = from.into();
    params.not_after = to.into();
    params.serial_number = Some(SerialNumber::from(subject.serial));
    params.use_authority_key_identifier_extension = true;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn write_atomically(path: &Path, bytes: &[u8]) -> Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    Ok(fs::rename(temporary, path)?)
}
