//! Private keys that Go loads and ring does not: those on the curve P-521, which etcd generates with
//! `--auto-tls`, and those without their public part, which Java's keystores export.

use std::sync::Arc;

use p256::pkcs8::EncodePrivateKey as _;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::{Signature, SigningKey as EcdsaKey, VerifyingKey};
use rustls::crypto::KeyProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

#[derive(Debug)]
pub(crate) struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        // The content decides about the format, because some tools write the label of another.
        let der = key.secret_der();
        let key = PrivateKeyDer::try_from(der).unwrap_or_else(|_| key.clone_key());
        any_supported_type(&key).or_else(|error| {
            let completed = match (p256::SecretKey::from_der(der), p384::SecretKey::from_der(der)) {
                (Ok(secret), _) => secret.to_pkcs8_der().ok(),
                (_, Ok(secret)) => secret.to_pkcs8_der().ok(),
                _ => return Ok(Arc::new(P521Key::read(&key).ok_or(error)?)),
            };
            any_supported_type(&PrivateKeyDer::Pkcs8(completed.ok_or(error)?.as_bytes().into()))
        })
    }
}

/// Private key on the curve P-521.
#[derive(Clone, Debug)]
struct P521Key(EcdsaKey);

impl P521Key {
    /// Reads a key in the format PKCS #8 or SEC1.
    fn read(key: &PrivateKeyDer<'_>) -> Option<P521Key> {
        let secret = p521::SecretKey::from_der(key.secret_der()).ok()?;
        EcdsaKey::from_bytes(&secret.to_bytes()).ok().map(P521Key)
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = VerifyingKey::from(&self.0).to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature =
            self.0.try_sign(message).map_err(|_| Error::General("signing failed".into()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
