//! Encryption at rest, with the keys of the API server's `EncryptionConfiguration`.
//!
//! An encrypted value is `k8s:enc:PROVIDER:v1:KEY-NAME:`, a nonce, and the ciphertext.

use std::borrow::Cow;

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::consts::U12;
use aes::cipher::{BlockModeDecrypt as _, BlockModeEncrypt as _, KeyIvInit as _};
use aes::{Aes128, Aes192, Aes256};
use aes_gcm::AesGcm;
use aes_gcm::aead::Payload;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use crypto_secretbox::XSalsa20Poly1305;
use serde_json::Value;

use crate::formats::parse_yaml;
use crate::{Error, invalid};

pub(crate) const PREFIX: &[u8] = b"k8s:enc:";
const KMS_PREFIX: &[u8] = b"k8s:enc:kms:";

/// The keys of all resources. Without any, it reads the values that are not encrypted.
#[derive(Default)]
pub struct Keyring {
    keys: Vec<Key>,
}

struct Key {
    /// Beginning of its values.
    prefix: String,
    provider: Provider,
    secret: Vec<u8>,
}

#[derive(Clone, Copy)]
enum Provider {
    AesCbc,
    AesGcm,
    Secretbox,
}

#[derive(Clone, Copy)]
enum Direction {
    Encrypt,
    Decrypt,
}

impl Keyring {
    /// Parses the configuration, which is YAML or JSON. An error never contains a secret.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let config = parse_yaml(text).ok().filter(|it| it["resources"].is_array());
        let config = config.ok_or_else(|| {
            invalid("it is no EncryptionConfiguration; give the file of the API server's --encryption-provider-config")
        })?;
        fn list(value: &Value) -> impl Iterator<Item = &Value> {
            value.as_array().into_iter().flatten()
        }
        let providers = [
            ("aescbc", Provider::AesCbc),
            ("aesgcm", Provider::AesGcm),
            ("secretbox", Provider::Secretbox),
        ];
        let mut keys = Vec::new();
        for listed in list(&config["resources"]).flat_map(|resource| list(&resource["providers"])) {
            for (provider_name, provider) in providers {
                for key in list(&listed[provider_name]["keys"]) {
                    let name =
                        key["name"].as_str().map_or_else(|| key["name"].to_string(), str::to_owned);
                    let secret = key["secret"]
                        .as_str()
                        .and_then(|text| BASE64_STANDARD.decode(text.trim()).ok());
                    let secret = secret
                        .ok_or_else(|| invalid(format!("the secret of {name} is not in base64")))?;
                    keys.push(Key {
                        prefix: format!("k8s:enc:{provider_name}:v1:{name}:"),
                        provider,
                        secret,
                    });
                }
            }
        }
        Ok(Self { keys })
    }

    pub(crate) fn decrypt<'a>(&self, key: &[u8], value: &'a [u8]) -> Result<Cow<'a, [u8]>, Error> {
        Ok(self.open(key, value)?.map_or(value.into(), |(_, plain)| plain.into()))
    }

    /// Encrypts with the key of `old`, if that is encrypted.
    pub(crate) fn encrypt_like(
        &self,
        key: &[u8],
        old: &[u8],
        plain: Vec<u8>,
    ) -> Result<Vec<u8>, Error> {
        let Some((used, _)) = self.open(key, old)? else { return Ok(plain) };
        let mut nonce = vec![0; used.provider.nonce_bytes()];
        rand::fill(&mut nonce[..]);
        let encrypted = used
            .apply(Direction::Encrypt, &nonce, &plain, key)
            .expect("the key has decrypted a value");
        Ok([used.prefix.as_bytes(), &nonce, &encrypted].concat())
    }

    /// Returns the key of an encrypted value, and the plain value.
    fn open(&self, key: &[u8], value: &[u8]) -> Result<Option<(&Key, Vec<u8>)>, Error> {
        match value {
            _ if !value.starts_with(PREFIX) => return Ok(None),
            _ if value.starts_with(KMS_PREFIX) => return Err(Error::Kms),
            _ if self.keys.is_empty() => return Err(Error::Encrypted),
            _ => {}
        }
        let mut named =
            self.keys.iter().filter(|it| value.starts_with(it.prefix.as_bytes())).peekable();
        let is_known = named.peek().is_some();
        let opened = named.find_map(|used| {
            let (nonce, encrypted) =
                value[used.prefix.len()..].split_at_checked(used.provider.nonce_bytes())?;
            let plain = used.apply(Direction::Decrypt, nonce, encrypted, key)?;
            // CBC has no checksum, so a wrong key may give something.
            (crate::is_object(&plain) || plain.starts_with(b"{")).then_some((used, plain))
        });
        opened.map(Some).ok_or_else(|| {
            let parts: Vec<_> =
                value.splitn(6, |byte| *byte == b':').map(String::from_utf8_lossy).collect();
            let part =
                |at: usize| parts.get(at).filter(|_| parts.len() == 6).map_or("?", |part| part);
            let problem = if is_known { "has another secret in" } else { "is missing in" };
            invalid(format!("its {} key {} {problem} --encryption-config", part(2), part(4)))
        })
    }
}

impl Provider {
    fn nonce_bytes(self) -> usize {
        match self {
            Self::AesCbc => 16,
            Self::AesGcm => 12,
            Self::Secretbox => 24,
        }
    }
}

impl Key {
    /// AES-GCM authenticates the name of the stored key, too. `None` if the secret does not fit.
    fn apply(
        &self,
        direction: Direction,
        nonce: &[u8],
        bytes: &[u8],
        key: &[u8],
    ) -> Option<Vec<u8>> {
        macro_rules! with_aes {
            ($aes:ty) => {{
                use aes_gcm::aead::{Aead as _, KeyInit as _};
                let (secret, payload) = (&self.secret[..], Payload { msg: bytes, aad: key });
                let gcm = || AesGcm::<$aes, U12>::new_from_slice(secret).ok();
                match (self.provider, direction) {
                    (Provider::AesGcm, Direction::Encrypt) => {
                        gcm()?.encrypt(nonce.try_into().ok()?, payload).ok()
                    }
                    (Provider::AesGcm, Direction::Decrypt) => {
                        gcm()?.decrypt(nonce.try_into().ok()?, payload).ok()
                    }
                    (_, Direction::Encrypt) => Some(
                        cbc::Encryptor::<$aes>::new_from_slices(secret, nonce)
                            .ok()?
                            .encrypt_padded_vec::<Pkcs7>(bytes),
                    ),
                    (_, Direction::Decrypt) => {
                        cbc::Decryptor::<$aes>::new_from_slices(secret, nonce)
                            .ok()?
                            .decrypt_padded_vec::<Pkcs7>(bytes)
                            .ok()
                    }
                }
            }};
        }
        match (self.provider, self.secret.len()) {
            (Provider::Secretbox, _) => self.apply_secretbox(direction, nonce, bytes),
            (_, 16) => with_aes!(Aes128),
            (_, 24) => with_aes!(Aes192),
            _ => with_aes!(Aes256),
        }
    }

    fn apply_secretbox(&self, direction: Direction, nonce: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
        use crypto_secretbox::aead::{Aead as _, KeyInit as _};
        let secretbox = XSalsa20Poly1305::new_from_slice(&self.secret).ok()?;
        match direction {
            Direction::Encrypt => secretbox.encrypt(nonce.into(), bytes).ok(),
            Direction::Decrypt => secretbox.decrypt(nonce.into(), bytes).ok(),
        }
    }
}
