//! ECDSA signatures that Go verifies and ring does not: on P-521, and with a hash that does not match the
//! size of the curve. openssl signs with SHA-256 on every curve by default.

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

pub(crate) static P256_SHA512: Algorithm =
    &Ecdsa { curve: ECDSA_P256, signature: ECDSA_SHA512, hash: &SHA512, verify: verify_p256 };
pub(crate) static P384_SHA512: Algorithm =
    &Ecdsa { curve: ECDSA_P384, signature: ECDSA_SHA512, hash: &SHA512, verify: verify_p384 };
pub(crate) static P521_SHA256: Algorithm =
    &Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA256, hash: &SHA256, verify: verify_p521 };
pub(crate) static P521_SHA384: Algorithm =
    &Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA384, hash: &SHA384, verify: verify_p521 };
pub(crate) static P521_SHA512: Algorithm =
    &Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA512, hash: &SHA512, verify: verify_p521 };

type Verified = Result<(), p521::ecdsa::Error>;

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    hash: &'static digest::Algorithm,
    verify: fn(key: &[u8], hash: &[u8], signature: &[u8]) -> Verified,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }

    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.hash, message);
        (self.verify)(public_key, hash.as_ref(), signature).map_err(|_| InvalidSignature)
    }
}

fn verify_p256(key: &[u8], hash: &[u8], signature: &[u8]) -> Verified {
    use p256::ecdsa::{Signature, VerifyingKey};
    VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &Signature::from_der(signature)?)
}

fn verify_p384(key: &[u8], hash: &[u8], signature: &[u8]) -> Verified {
    use p384::ecdsa::{Signature, VerifyingKey};
    VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &Signature::from_der(signature)?)
}

fn verify_p521(key: &[u8], hash: &[u8], signature: &[u8]) -> Verified {
    use p521::ecdsa::{Signature, VerifyingKey};
    VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &Signature::from_der(signature)?)
}
