//! Support for keys and certificates on the curve P-521 in rustls, whose provider ring has none.
//! etcd generates such certificates with `--auto-tls`.

use std::sync::{Arc, OnceLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::{Signature, SigningKey as EcdsaKey, VerifyingKey};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

use crate::ecdsa::{OTHER_PAIRS, P521_SHA512};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// Returns a provider that also signs and verifies on this curve.
pub(crate) fn add_to(provider: CryptoProvider) -> CryptoProvider {
    let algorithms = with_p521_algorithm(provider.signature_verification_algorithms);
    CryptoProvider {
        signature_verification_algorithms: algorithms,
        key_provider: &P521KeyProvider,
        ..provider
    }
}

/// Returns these algorithms, the one for this curve, and [`OTHER_PAIRS`].
fn with_p521_algorithm(known: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    static ALL: OnceLock<WebPkiSupportedAlgorithms> = OnceLock::new();
    *ALL.get_or_init(|| {
        // Leaked, because rustls needs references that are valid as long as the process runs.
        let p521_only: &[_] = Vec::leak(vec![P521_SHA512]);
        let all = known.all.iter().copied().chain([P521_SHA512]).chain(OTHER_PAIRS).collect();
        let mapping = known.mapping.iter().copied().chain([(SCHEME, p521_only)]).collect();
        WebPkiSupportedAlgorithms { all: Vec::leak(all), mapping: Vec::leak(mapping) }
    })
}

/// Loads private keys of the kinds that ring supports, and keys on this curve.
#[derive(Debug)]
struct P521KeyProvider;

impl KeyProvider for P521KeyProvider {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        ring::sign::any_supported_type(&key).or_else(|error| match P521Key::read(&key) {
            Some(key) => Ok(Arc::new(key)),
            None => Err(error),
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
