//! The directory of `--pki-dir`: the cluster's CA, and the certificates that a member signs with it
//! for itself, for clients and for devices.
//!
//! Every member has the key of the CA. So it renews its certificates without a quorum, and any member
//! can admit a new one.
//!
//! All certificates are valid from 1970 on, because a Raspberry Pi has no clock with a battery. One
//! that was signed while the clock was behind expires early, and is renewed when the clock is set.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, ensure};
use base::text;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SignatureAlgorithm,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use store::datadir::markers;

use super::ca_key::CaKey;
use super::check_issued;
use super::device::{self, CA_NAME_PREFIX, Fingerprint, fingerprint};
use super::files::{YEAR, program_time};
use crate::atomic_file::replace_file;
use crate::config::Config;

pub const CA_CERTIFICATE: &str = "ca.crt";
pub const CA_KEY: &str = "ca.key";
pub const MEMBER_CERTIFICATE: &str = "member.crt";
pub const MEMBER_KEY: &str = "member.key";
pub const CLIENT_CERTIFICATE: &str = "client.crt";
pub const CLIENT_KEY: &str = "client.key";

/// Common name of all members. The peer port accepts no other, so a client cannot act as a member.
pub const MEMBER_NAME: &str = "kvd-member";
/// Common name of clients, which is their user while authentication is enabled.
const CLIENT_NAME: &str = "root";

/// Remedy for a CA with another key.
pub const KEEP_THE_KEY: &str = "a cluster cannot change the key of its CA. Put the previous key back (in cert-manager, \
    set privateKey.rotationPolicy: Never), or restore a backup as a new cluster with the new CA";

const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const CA_YEARS: u32 = 50;
/// Long, because copies of this certificate on other machines are not renewed.
const CLIENT_YEARS: u32 = 10;

/// Returns the file that exists once the member has served with the certificates in `dir`.
pub fn started_mark(dir: &Path) -> PathBuf {
    dir.join(markers::STARTED.file_name())
}

/// The CA of a cluster, in PEM.
#[derive(Clone, PartialEq, serde::Deserialize, serde::Serialize)]
pub struct Authority {
    certificate: String,
    key: String,
}

/// A certificate that a member keeps valid.
struct Leaf {
    certificate: PathBuf,
    key: PathBuf,
    common_name: &'static str,
    /// Empty for a client.
    hosts: BTreeSet<String>,
    lifetime: Duration,
}

impl Authority {
    pub fn generate() -> anyhow::Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = ca_params(&key);
        params.not_after = (SystemTime::now().max(program_time()) + YEAR * CA_YEARS).into();
        Ok(Self { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Reads a CA of the operator. Further certificates in its file are trusted, too.
    pub fn import(certificate_file: &Path, key_file: &Path) -> anyhow::Result<Self> {
        x509::key_pair(certificate_file, key_file)?;
        let certificate = read_certificates(certificate_file)?;
        let key = PrivateKeyDer::from_pem_slice(&x509::read_pem(key_file)?)?;
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let authority = Self { certificate, key: pem(label, key.secret_der()) };
        authority.check_can_sign().map_err(|why| {
            anyhow!(
                "{} cannot be the CA of the cluster: {why:#}; give another CA",
                certificate_file.display()
            )
        })?;
        Ok(authority)
    }

    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let read = |name| {
            let path = dir.join(name);
            text::read(&path).with_context(|| {
                let path = path.display();
                format!("cannot read {path} (every other member has a copy of it)")
            })
        };
        Ok(Self { certificate: read(CA_CERTIFICATE)?, key: read(CA_KEY)? })
    }

    /// True if the directory has a part of a CA, but no certificate with its key.
    pub fn is_damaged(dir: &Path) -> bool {
        let files = [CA_CERTIFICATE, CA_KEY].map(|name| dir.join(name));
        let is_denied = |file: &PathBuf| {
            fs::File::open(file).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
        };
        files.iter().any(|file| file.exists())
            && !files.iter().any(is_denied)
            && !Self::read(dir).is_ok_and(|stored| stored.has_key_of(&stored))
    }

    /// Writes the CA into a directory, unless it is there. The certificates of another CA are removed.
    pub fn write(&self, dir: &Path) -> anyhow::Result<()> {
        if Self::read(dir).is_ok_and(|stored| stored == *self) {
            return Ok(());
        }
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.with_context(|| format!("cannot create {}", dir.display()))?;
        if Self::is_damaged(dir) {
            for file in [CA_CERTIFICATE, CA_KEY].map(|name| dir.join(name)) {
                // One of the two may be intact, and the other missing.
                let _ = fs::rename(&file, file.with_added_extension("damaged"));
            }
        }
        for name in [MEMBER_CERTIFICATE, CLIENT_CERTIFICATE, CA_CERTIFICATE] {
            // Usually there is none.
            let _ = fs::remove_file(dir.join(name));
        }
        replace_file(&dir.join(CA_KEY), &self.key, 0o600)?;
        replace_file(&dir.join(CA_CERTIFICATE), &self.certificate, 0o644)
    }

    pub fn fingerprint(&self) -> anyhow::Result<Fingerprint> {
        Ok(fingerprint(&self.der()?))
    }

    /// Unlike [`Self::fingerprint`], this stays the same when the certificate is renewed.
    pub fn key_fingerprint(&self) -> anyhow::Result<Fingerprint> {
        let der = self.der()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der)?;
        Ok(fingerprint(&certificate.public_key().raw.into()))
    }

    /// True also if one has a renewed certificate of the other.
    pub fn has_key_of(&self, other: &Self) -> bool {
        other.der().is_ok_and(|certificate| CaKey::parse(&self.key, &certificate).is_ok())
    }

    /// Returns a number that only the holders of the key know.
    pub fn secret(&self) -> u128 {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.key.trim().as_bytes());
        let tag = ring::hmac::sign(&key, b"join token of a member");
        u128::from_be_bytes(*tag.as_ref().first_chunk().expect("a SHA-256 has 32 bytes"))
    }

    /// Writes a new certificate. The key stays, so that the two files always belong together.
    fn sign(&self, leaf: &Leaf) -> anyhow::Result<()> {
        let existing = text::read(&leaf.key).ok().and_then(|pem| KeyPair::from_pem(&pem).ok());
        let key = match existing {
            Some(key) => key,
            None => {
                // After a crash, the old certificate must not stay beside the new key.
                let _ = fs::remove_file(&leaf.certificate);
                let key = KeyPair::generate()?;
                replace_file(&leaf.key, &key.serialize_pem(), 0o600)?;
                key
            }
        };
        let params = leaf_params(leaf.common_name, &leaf.hosts, SystemTime::now() + leaf.lifetime)?;
        replace_file(&leaf.certificate, &params.signed_by(&key, &self.issuer()?)?.pem(), 0o644)
    }

    /// Signs the certificate of a device.
    pub fn sign_device(
        &self,
        common_name: &str,
        key: &DeviceKey,
        expires: SystemTime,
    ) -> anyhow::Result<Certificate> {
        let mut params = leaf_params(common_name, &BTreeSet::new(), expires)?;
        params.is_ca = IsCa::ExplicitNoCa;
        let (der, mut issuer) = (self.der()?, CertificateParams::default());
        let issuer_name =
            device::issuer_name(&der).context("the certificate of the CA cannot be read")?;
        issuer.distinguished_name = name(&issuer_name);
        Ok(params.signed_by(key, &Issuer::new(issuer, CaKey::parse(&self.key, &der)?))?)
    }

    /// Returns the certificate of the CA in PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    fn der(&self) -> anyhow::Result<CertificateDer<'static>> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes())
            .context("the certificate of the CA is not PEM")
    }

    fn issuer(&self) -> anyhow::Result<Issuer<'static, CaKey>> {
        let der = self.der()?;
        Ok(Issuer::from_ca_cert_der(&der, CaKey::parse(&self.key, &der)?)?)
    }

    /// Checks that members would accept the certificates that this CA signs.
    fn check_can_sign(&self) -> anyhow::Result<()> {
        let hosts = LOCAL_HOSTS.map(str::to_owned).into();
        let params = leaf_params(MEMBER_NAME, &hosts, SystemTime::now() + YEAR)?;
        let trial = params.signed_by(&KeyPair::generate()?, &self.issuer()?)?;
        let mut authorities = x509::Authorities::default();
        ensure!(authorities.add(self.der()?), "its certificate cannot be read");
        check_issued(&[trial.der().clone()], &authorities)
            .map_err(|why| anyhow!("a certificate that it signs is refused: {why}"))
    }
}

/// Encodes them again, so that all members have the same text, and clients get no key that the file has, too.
fn read_certificates(file: &Path) -> anyhow::Result<String> {
    Ok(x509::certificates(file)?.iter().map(|der| pem("CERTIFICATE", der)).collect())
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// The public key of a device: an uncompressed point on P-256.
pub struct DeviceKey(Vec<u8>);

impl DeviceKey {
    pub fn parse(point: Vec<u8>) -> Option<DeviceKey> {
        let is_uncompressed = point.first() == Some(&4);
        (is_uncompressed && p256::PublicKey::from_sec1_bytes(&point).is_ok()).then_some(Self(point))
    }
}

impl PublicKeyData for DeviceKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// True for the common name of the members, or of the client that has all rights.
pub fn is_reserved(name: &str) -> bool {
    [MEMBER_NAME, CLIENT_NAME].iter().any(|reserved| reserved.eq_ignore_ascii_case(name))
}

/// A certificate without hosts is for a client only.
fn leaf_params(
    common_name: &str,
    hosts: &BTreeSet<String>,
    expires: SystemTime,
) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
    params.distinguished_name = name(common_name);
    params.serial_number = Some(rand::random::<u64>().into());
    params.not_before = SystemTime::UNIX_EPOCH.into();
    params.not_after = expires.into();
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !hosts.is_empty() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    Ok(params)
}

fn name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// Each CA has its own name, which follows from its key.
fn ca_name(key: &KeyPair) -> String {
    let end = key.public_key_raw().last_chunk().copied().unwrap_or_default();
    format!("{CA_NAME_PREFIX}{:08x}", u32::from_be_bytes(end))
}

fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&ca_name(key));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = SystemTime::UNIX_EPOCH.into();
    params
}

impl Leaf {
    /// True if the certificate is missing, lacks a host, or is in the last third of its lifetime.
    fn is_due(&self) -> bool {
        let chain = x509::certificates(&self.certificate).unwrap_or_default();
        let Some(der) = chain.first() else { return true };
        let is_damaged = |pem: Vec<u8>| PrivateKeyDer::from_pem_slice(&pem).is_err();
        if !self.key.exists() || fs::read(&self.key).is_ok_and(is_damaged) {
            return true;
        }
        let (Ok((_, parsed)), Ok(names)) =
            (x509_parser::parse_x509_certificate(der), x509::names(der))
        else {
            return true;
        };
        let is_named = |host: &String| match host.parse() {
            Ok(address) => names.addresses.contains(&address),
            Err(_) => names.hosts.contains(host),
        };
        let expires = SystemTime::from(parsed.validity().not_after.to_datetime());
        expires < SystemTime::now() + self.lifetime / 3 || !self.hosts.iter().all(is_named)
    }
}

/// Returns the names by which clients and members may reach this member.
fn hosts(config: &Config) -> BTreeSet<String> {
    let urls = config.advertise_client_urls.iter().chain(&config.initial_advertise_peer_urls);
    let mut hosts: BTreeSet<String> = urls.map(|url| url.certified_host().to_owned()).collect();
    hosts.extend(LOCAL_HOSTS.map(str::to_owned));
    hosts.extend(config.join.certificate_hosts.iter().cloned());
    let machine = host_name();
    if machine.chars().all(|it| it.is_ascii_alphanumeric() || it == '-') {
        hosts.extend([format!("{machine}.local"), machine]);
    }
    hosts.retain(|host| !host.is_empty() && !host.starts_with('.'));
    hosts
}

/// Returns the name of this machine, without a domain.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    name.split('.').next().unwrap_or_default().to_owned()
}

/// Copies the certificate in `--renewed-ca-file` to `--pki-dir`, if it has changed.
///
/// # Errors
/// If it is not a renewal. Certificates that the old one has signed would be invalid then.
pub fn adopt_renewed_authority(config: &Config) -> anyhow::Result<()> {
    let (Some(dir), Some(file)) = (&config.join.pki_dir, &config.join.renewed_ca_file) else {
        return Ok(());
    };
    let own = Authority::read(dir)?;
    let renewed = Authority { certificate: read_certificates(file)?, key: own.key.clone() };
    if renewed == own {
        return Ok(());
    }
    let file = file.display();
    ensure!(
        own.has_key_of(&renewed),
        "{file} has a new key, so the old CA stays in use; {KEEP_THE_KEY}"
    );
    let mut authorities = x509::Authorities::default();
    ensure!(authorities.add(renewed.der()?), "{file} cannot be read as a certificate");
    check_issued(&x509::certificates(&dir.join(MEMBER_CERTIFICATE))?, &authorities).map_err(|why| {
        anyhow!("{file} would refuse this member ({why}), so the old CA stays in use; renew it with the same name")
    })?;
    replace_file(&dir.join(CA_CERTIFICATE), &renewed.certificate, 0o644)?;
    tracing::info!(%file, "took the renewed certificate of the CA");
    Ok(())
}

/// Signs the certificates in `--pki-dir` that are due. Does nothing without that option.
pub fn renew_certificates(config: &Config) -> anyhow::Result<()> {
    let Some(dir) = &config.join.pki_dir else { return Ok(()) };
    let member = Leaf {
        certificate: dir.join(MEMBER_CERTIFICATE),
        key: dir.join(MEMBER_KEY),
        common_name: MEMBER_NAME,
        hosts: hosts(config),
        lifetime: config.join.certificate_lifetime,
    };
    let client = Leaf {
        certificate: dir.join(CLIENT_CERTIFICATE),
        key: dir.join(CLIENT_KEY),
        common_name: CLIENT_NAME,
        hosts: BTreeSet::new(),
        lifetime: YEAR * CLIENT_YEARS,
    };
    for leaf in [member, client].iter().filter(|leaf| leaf.is_due()) {
        let file = leaf.certificate.display();
        let signed = Authority::read(dir).and_then(|authority| authority.sign(leaf));
        signed.with_context(|| format!("--pki-dir: cannot renew {file}"))?;
        let valid_for = text::humanize_duration(leaf.lifetime.as_secs());
        tracing::info!(%file, valid_for, "renewed a certificate");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Url;

    fn config(dir: &Path) -> Config {
        let mut config = Config::default();
        config.join.pki_dir = Some(dir.to_owned());
        Authority::generate().unwrap().write(dir).unwrap();
        config
    }

    #[test]
    fn a_certificate_is_renewed_when_it_expires_soon_or_lacks_a_host() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        let read = |name| fs::read(dir.path().join(name)).unwrap();
        let is_renewed = |config: &Config| {
            let before = fs::read(dir.path().join(MEMBER_CERTIFICATE)).ok();
            renew_certificates(config).unwrap();
            before != Some(read(MEMBER_CERTIFICATE))
        };
        assert!(is_renewed(&config) && !is_renewed(&config));
        let (key, client) = (read(MEMBER_KEY), read(CLIENT_CERTIFICATE));
        config.join.certificate_lifetime *= 2;
        assert!(!is_renewed(&config), "half of the lifetime is left");
        config.join.certificate_lifetime *= 2;
        assert!(is_renewed(&config), "a quarter is left");
        config.advertise_client_urls = vec![Url::parse("https://[fd00::7]:2379").unwrap()];
        assert!(is_renewed(&config) && !is_renewed(&config));
        assert_eq!((read(MEMBER_KEY), read(CLIENT_CERTIFICATE)), (key, client));
    }

    #[test]
    fn a_renewed_authority_is_taken_only_with_the_same_key_and_name() {
        let dir = tempfile::tempdir().unwrap();
        let (mut config, file) = (config(dir.path()), dir.path().join("renewed.crt"));
        config.join.renewed_ca_file = Some(file.clone());
        renew_certificates(&config).unwrap();
        let key = KeyPair::from_pem(&Authority::read(dir.path()).unwrap().key).unwrap();
        let adopt = |params: CertificateParams, key: &KeyPair| {
            fs::write(&file, params.self_signed(key).unwrap().pem()).unwrap();
            let result = adopt_renewed_authority(&config).map_err(|error| error.to_string());
            let is_taken = Authority::read(dir.path()).unwrap().certificate
                == read_certificates(&file).unwrap();
            assert_eq!(is_taken, result.is_ok());
            result
        };
        let other = KeyPair::generate().unwrap();
        assert!(adopt(ca_params(&key), &other).unwrap_err().contains("rotationPolicy"));
        assert!(adopt(ca_params(&other), &key).unwrap_err().contains("the same name"));
        adopt(ca_params(&key), &key).unwrap();
    }

    /// Earlier releases and the peer port trust the CA under its own name only.
    #[test]
    fn a_device_is_accepted_only_where_it_is_recognized() {
        let authority = Authority::generate().unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let (point, expires) =
            (DeviceKey::parse(key.public_key_raw().to_vec()).unwrap(), SystemTime::now() + YEAR);
        let new = authority.sign_device("app", &point, expires).unwrap();
        let mut old = leaf_params("app", &BTreeSet::new(), expires).unwrap();
        old.custom_extensions.push(rcgen::CustomExtension::from_oid_content(
            &[2, 16, 840, 1, 113_730, 1, 1],
            vec![3, 2, 7, 0x80],
        ));
        old.custom_extensions[0].set_criticality(true);
        let old = old.signed_by(&key, &authority.issuer().unwrap()).unwrap();
        let stranger = Authority::generate().unwrap().sign_device("app", &point, expires).unwrap();

        let mut plain = x509::Authorities::default();
        assert!(plain.add(authority.der().unwrap()));
        let for_devices = device::with_device_issuers(plain.clone());
        let accepts = |authorities, handled_extensions: &[String], certificate: &Certificate| {
            let (usage, now) = (x509::Usage::Client, rustls::pki_types::UnixTime::now());
            x509::ChainCheck { authorities, usage, now, handled_extensions }
                .verify(certificate.der(), &[])
                .is_ok()
        };
        let handled = [device::OLD_EXTENSION.to_owned()];
        for certificate in [&new, &old] {
            assert!(
                accepts(&for_devices, &handled, certificate) && !accepts(&plain, &[], certificate)
            );
            assert_eq!(device::Device::of(certificate.der(), false).unwrap().unwrap().name, "app");
        }
        assert!(!accepts(&plain, &handled, &new), "kvd 1.0 would give it all rights");
        assert!(!accepts(&for_devices, &handled, &stranger));
    }

    #[test]
    fn the_key_of_another_authority_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        fs::write(dir.path().join(CA_KEY), Authority::generate().unwrap().key).unwrap();
        let error = format!("{:#}", renew_certificates(&config).unwrap_err());
        assert!(error.ends_with("the certificate and the key of the CA are not a pair"), "{error}");
    }
}
