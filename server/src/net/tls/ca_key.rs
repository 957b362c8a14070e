//! The key of a CA, in any of the forms that openssl, cfssl, kubeadm and Helm write. rcgen itself reads
//! PKCS #8 only.

use anyhow::{Context as _, ensure};
use rcgen::{PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::SignatureScheme;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::Signer;

static ALGORITHMS: [(SignatureScheme, &SignatureAlgorithm); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
    (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
    (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
];

pub(super) struct CaKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public_key: Vec<u8>,
}

impl CaKey {
    /// Fails unless `pem` has the key of this certificate.
    pub(super) fn parse(pem: &str, certificate: &CertificateDer<'_>) -> anyhow::Result<Self> {
        let der = PrivateKeyDer::from_pem_slice(pem.as_bytes())
            .context("the key of the CA is not PEM")?;
        let key = x509::provider().key_provider.load_private_key(der)?;
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)?;
        let certified = parsed.public_key();
        let is_its_key = key.public_key().is_some_and(|own| own.as_ref() == certified.raw);
        ensure!(is_its_key, "the certificate and the key of the CA are not a pair");
        let mut usable = ALGORITHMS
            .iter()
            .filter_map(|(scheme, it)| Some((key.choose_scheme(&[*scheme])?, *it)));
        let (signer, algorithm) =
            usable.next().context("its key is not of RSA, P-256, P-384 or Ed25519")?;
        Ok(Self { signer, algorithm, public_key: certified.subject_public_key.data.to_vec() })
    }
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}
