//! Keys of signed tokens, read from files. Each key is for one method only.

use std::path::Path;
use std::str::FromStr;

use anyhow::{anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, crypto};
use p256::pkcs8::EncodePrivateKey as _;
use p521::ecdsa::signature::{Signer, Verifier};
use p521::ecdsa::{Signature, SigningKey, VerifyingKey};
use p521::pkcs8::DecodePrivateKey as _;

/// Signature method of tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Es512,
    Library(Algorithm),
}

impl FromStr for Method {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> anyhow::Result<Self> {
        if name == "ES512" {
            return Ok(Self::Es512);
        }
        let algorithm = name.parse().map_err(|_| anyhow!("unknown sign-method {name:?}"))?;
        Ok(Self::Library(algorithm))
    }
}

impl Method {
    /// Returns the name of the method in the field `alg` of a token's header.
    pub(super) fn name(self) -> String {
        match self {
            Self::Es512 => "ES512".to_owned(),
            Self::Library(algorithm) => format!("{algorithm:?}"),
        }
    }

    fn family(self) -> AlgorithmFamily {
        match self {
            Self::Es512 => AlgorithmFamily::Ec,
            Self::Library(algorithm) => algorithm.family(),
        }
    }
}

pub(super) enum PrivateKey {
    Es512(Es512PrivateKey),
    Library(Algorithm, EncodingKey),
}

impl PrivateKey {
    pub(super) fn read(method: Method, path: &Path) -> anyhow::Result<Self> {
        let key = read_private(method, path)?;
        Ok(match method {
            Method::Es512 => {
                let key = Es512PrivateKey::from_pkcs8(key.as_bytes());
                Self::Es512(key.map_err(|why| unusable(method, &why))?)
            }
            Method::Library(algorithm) => Self::Library(algorithm, key),
        })
    }

    /// Returns the public part of the key.
    pub(super) fn public(&self) -> anyhow::Result<PublicKey> {
        match self {
            Self::Es512(key) => Ok(PublicKey::Es512(key.public())),
            Self::Library(algorithm, key) => Jwk::from_encoding_key(key, *algorithm)
                .and_then(|jwk| DecodingKey::from_jwk(&jwk))
                .map(|key| PublicKey::Library(*algorithm, key))
                .map_err(|why| unusable(Method::Library(*algorithm), &why)),
        }
    }

    /// Returns the signature in the format of a token.
    pub(super) fn sign(&self, message: &str) -> anyhow::Result<String> {
        let message = message.as_bytes();
        Ok(match self {
            Self::Es512(key) => key.sign(message)?,
            Self::Library(algorithm, key) => crypto::sign(message, key, *algorithm)?,
        })
    }
}

#[derive(Clone)]
pub(super) enum PublicKey {
    Es512(Es512PublicKey),
    Library(Algorithm, DecodingKey),
}

impl PublicKey {
    /// Returns `None` for a shared secret, which has no public part.
    pub(super) fn read(method: Method, path: &Path) -> anyhow::Result<Option<Self>> {
        let pem = read(path)?;
        let key = match method.family() {
            AlgorithmFamily::Hmac => return Ok(None),
            AlgorithmFamily::Ec => DecodingKey::from_ec_pem(&pem),
            AlgorithmFamily::Ed => DecodingKey::from_ed_pem(&pem),
            AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(&pem),
        };
        let key = key.map_err(anyhow::Error::from).and_then(|key| Self::of(method, key));
        let what = || format!("{} is not a public key for {}", path.display(), method.name());
        key.map(Some).map_err(|why| anyhow!("{} ({why})", what()))
    }

    /// Fails if the key is on another curve.
    fn of(method: Method, key: DecodingKey) -> anyhow::Result<Self> {
        match method {
            Method::Es512 => Ok(Self::Es512(Es512PublicKey::from_point(key.try_get_as_bytes()?)?)),
            Method::Library(algorithm) => {
                // A wrong signature is no error here, but a key that does not fit the method is one.
                crypto::verify("", b"", &key, algorithm)?;
                Ok(Self::Library(algorithm, key))
            }
        }
    }

    pub(super) fn verify(&self, message: &str, signature: &str) -> bool {
        let message = message.as_bytes();
        match self {
            Self::Es512(key) => key.verify(message, signature),
            Self::Library(algorithm, key) => {
                crypto::verify(signature, message, key, *algorithm).unwrap_or(false)
            }
        }
    }
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    Ok(x509::read_pem(path)?)
}

fn unusable(method: Method, why: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!("the private key cannot be used with {} ({why})", method.name())
}

fn read_private(method: Method, path: &Path) -> anyhow::Result<EncodingKey> {
    let pem = read(path)?;
    let key = match method.family() {
        AlgorithmFamily::Hmac if pem.is_empty() => bail!("{} is empty", path.display()),
        AlgorithmFamily::Hmac => EncodingKey::from_secret(&pem),
        AlgorithmFamily::Ec => {
            from_sec1(method, &pem).map_or_else(|| EncodingKey::from_ec_pem(&pem), Ok)
        }
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(&pem),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(&pem),
    };
    let advice = "make one with `openssl genpkey`, or convert with `openssl pkcs8 -topk8 -nocrypt`";
    key.map_err(|why| {
        anyhow!("{} is not a private key for {} ({why}); {advice}", path.display(), method.name())
    })
}

/// Reads a key in the format of `openssl ecparam -genkey` and `openssl ec`, which the library does not read.
fn from_sec1(method: Method, pem: &[u8]) -> Option<EncodingKey> {
    let pem = std::str::from_utf8(pem).ok()?;
    let der = match method {
        Method::Library(Algorithm::ES256) => {
            p256::SecretKey::from_sec1_pem(pem).ok()?.to_pkcs8_der()
        }
        Method::Library(_) => p384::SecretKey::from_sec1_pem(pem).ok()?.to_pkcs8_der(),
        Method::Es512 => p521::SecretKey::from_sec1_pem(pem).ok()?.to_pkcs8_der(),
    };
    Some(EncodingKey::from_ec_der(der.ok()?.as_bytes()))
}

/// Key for ES512, ECDSA on P-521 with SHA-512: the only method that `jsonwebtoken` does not support.
pub(super) struct Es512PrivateKey(SigningKey);

#[derive(Clone)]
pub(super) struct Es512PublicKey(VerifyingKey);

/// Error: the key is on another curve, or invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not on the curve P-521")]
struct NotOnCurve;

impl Es512PrivateKey {
    fn from_pkcs8(der: &[u8]) -> Result<Self, NotOnCurve> {
        let secret = p521::SecretKey::from_pkcs8_der(der).map_err(|_| NotOnCurve)?;
        SigningKey::from_bytes(&secret.to_bytes()).map(Self).map_err(|_| NotOnCurve)
    }

    fn public(&self) -> Es512PublicKey {
        Es512PublicKey(VerifyingKey::from(&self.0))
    }

    /// Returns both halves of the signature, 66 bytes each, as base64.
    fn sign(&self, message: &[u8]) -> Result<String, p521::ecdsa::Error> {
        let signature: Signature = self.0.try_sign(message)?;
        Ok(URL_SAFE_NO_PAD.encode(signature.to_bytes()))
    }
}

impl Es512PublicKey {
    /// Reads a public key from its point in SEC1 format.
    fn from_point(point: &[u8]) -> Result<Self, NotOnCurve> {
        VerifyingKey::from_sec1_bytes(point).map(Self).map_err(|_| NotOnCurve)
    }

    fn verify(&self, message: &[u8], signature: &str) -> bool {
        let bytes = URL_SAFE_NO_PAD.decode(signature).unwrap_or_default();
        Signature::from_slice(&bytes)
            .is_ok_and(|signature| self.0.verify(message, &signature).is_ok())
    }
}
