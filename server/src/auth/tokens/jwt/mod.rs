//! JSON web tokens: user and auth revision, signed. A token is valid until it expires. After a change
//! of users or roles its auth revision is an old one, and it gives no access to keys.
//!
//! The claims are checked here, in the same way for every method. The keys only sign and verify.

mod keys;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use base::panics::lock;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proto::internal::Caller;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use keys::{Method, PrivateKey, PublicKey};

/// Number and largest size of the tokens whose signatures need no second check.
const VERIFIED_TOKENS_MAX: usize = 512;
const VERIFIED_TOKEN_BYTES_MAX: usize = 2048;

pub struct JwtTokens {
    /// Name of the signature method.
    alg: String,
    /// `None`: tokens are issued elsewhere and only verified here.
    private: Option<PrivateKey>,
    public: PublicKey,
    ttl: Duration,
    /// Clients send their token with each call, and a signature costs more than the call.
    verified: Mutex<HashMap<String, ReceivedClaims>>,
}

/// PEM files of the keys. Without the private one, tokens can only be verified.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyFiles<'a> {
    pub(super) public: Option<&'a Path>,
    pub(super) private: Option<&'a Path>,
}

#[derive(Serialize)]
struct Header<'a> {
    alg: &'a str,
    typ: &'a str,
}

#[derive(Serialize)]
struct Claims<'a> {
    username: &'a str,
    revision: u64,
    exp: u64,
}

#[derive(Deserialize)]
struct ReceivedHeader {
    alg: String,
}

/// Claims of a received token. As in etcd, numbers may have a fraction, and times are optional: 0
/// is the same as no time, and any other time is checked.
#[derive(Clone, Debug, PartialEq, Deserialize)]
struct ReceivedClaims {
    username: String,
    revision: f64,
    #[serde(default)]
    exp: f64,
    #[serde(default)]
    nbf: f64,
}

/// Error: without a private key, tokens can only be verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifyOnly;

impl JwtTokens {
    pub(super) fn new(alg: &str, files: KeyFiles<'_>, ttl: Duration) -> anyhow::Result<Self> {
        let method: Method = alg.parse()?;
        let private = files.private.map(|path| PrivateKey::read(method, path)).transpose()?;
        let public = files.public.map(|path| PublicKey::read(method, path)).transpose()?.flatten();
        let derived = private.as_ref().map(PrivateKey::public).transpose()?;
        if let (Some(private), Some(derived)) = (&private, &derived) {
            check_pair(private, public.as_ref().unwrap_or(derived))?;
        }
        let Some(public) = derived.or(public) else {
            bail!("sign-method {alg} needs a key: priv-key=, or pub-key= to check tokens only");
        };
        Ok(Self { alg: method.name(), private, public, ttl, verified: Mutex::default() })
    }

    pub fn sign(&self, user: &str, revision: u64) -> Result<String, VerifyOnly> {
        let private = self.private.as_ref().ok_or(VerifyOnly)?;
        let exp = (since_epoch() + self.ttl).as_secs();
        let claims = Claims { username: user, revision, exp };
        Ok(signed(&Header { alg: &self.alg, typ: "JWT" }, &claims, private)
            .expect("the key was tried at the start"))
    }

    pub(super) fn caller(&self, token: &str) -> Option<Caller> {
        match self.check(token, since_epoch().as_secs()) {
            Ok(ReceivedClaims { username, revision, .. }) => {
                Some(Caller { user: username, auth_revision: revision as u64 })
            }
            Err(why) => {
                tracing::debug!("rejected a JWT: {why}");
                None
            }
        }
    }

    /// Returns the claims of a token if it is valid at `now`, in seconds since the Unix epoch.
    fn check(&self, token: &str, now: u64) -> Result<ReceivedClaims, &'static str> {
        let known = lock(&self.verified).get(token).cloned();
        let claims = known.map_or_else(|| self.verify(token), Ok)?;
        let now = now as f64;
        if claims.exp != 0.0 && now >= claims.exp.floor() {
            return Err("it has expired");
        }
        if claims.nbf != 0.0 && now < claims.nbf.floor() {
            return Err("it is not valid yet");
        }
        Ok(claims)
    }

    /// Returns the claims of a token if its signature is valid.
    fn verify(&self, token: &str) -> Result<ReceivedClaims, &'static str> {
        let parts = token.rsplit_once('.').and_then(|(message, signature)| {
            message.split_once('.').map(|(header, claims)| (message, header, claims, signature))
        });
        let (message, header, claims, signature) = parts.ok_or("it does not have three parts")?;
        let header: ReceivedHeader = decoded(header).ok_or("its header cannot be decoded")?;
        // The token must not choose the method, or a public key could be used as a shared secret.
        if header.alg != self.alg {
            return Err("it is signed with another method");
        }
        if !self.public.verify(message, signature) {
            return Err("its signature is invalid");
        }
        let claims: ReceivedClaims = decoded(claims).ok_or("its claims cannot be decoded")?;
        if token.len() <= VERIFIED_TOKEN_BYTES_MAX {
            let mut verified = lock(&self.verified);
            if verified.len() == VERIFIED_TOKENS_MAX {
                verified.clear();
            }
            verified.insert(token.to_owned(), claims.clone());
        }
        Ok(claims)
    }
}

/// Checks that the public key verifies signatures of the private key.
fn check_pair(private: &PrivateKey, public: &PublicKey) -> anyhow::Result<()> {
    let Ok(signature) = private.sign("pair") else { bail!("the private key cannot sign") };
    if !public.verify("pair", &signature) {
        bail!("pub-key= is not the public key of priv-key=");
    }
    Ok(())
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn signed(
    header: &impl Serialize,
    claims: &impl Serialize,
    key: &PrivateKey,
) -> anyhow::Result<String> {
    let [header, claims] = [serde_json::to_vec(header)?, serde_json::to_vec(claims)?]
        .map(|json| URL_SAFE_NO_PAD.encode(json));
    let message = format!("{header}.{claims}");
    let signature = key.sign(&message)?;
    Ok(format!("{message}.{signature}"))
}

fn decoded<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}
