//! The key exchange `X25519MLKEM768` for rustls, whose provider ring has no post-quantum one. It
//! combines ring's X25519 with the crate `ml-kem`.
//!
//! Clients that are built with Go 1.24 or later send a key share for it in their first message.
//! Without it, rustls asks them for one on P-384, which costs a round trip and most of a handshake's
//! CPU time.
//!
//! In both key shares and in the secret, the part of ML-KEM comes first and that of X25519 last.

use ml_kem::kem::{Decapsulate as _, Encapsulate as _, Kem as _, KeyExport as _};
use ml_kem::{DecapsulationKey, EncapsulationKey, MlKem768};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const X25519_SHARE_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(crate) struct X25519MlKem768;

/// The exchange of a client that waits for the server's key share.
struct ClientExchange {
    ml_kem: DecapsulationKey<MlKem768>,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

/// Returns the parts of ML-KEM and of X25519.
fn split(share: &[u8]) -> Result<(&[u8], &[u8; X25519_SHARE_BYTES]), Error> {
    share.split_last_chunk().ok_or(INVALID_SHARE)
}

fn combine(ml_kem: &[u8], x25519: &SharedSecret) -> SharedSecret {
    [ml_kem, x25519.secret_bytes()].concat().into()
}

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let ((ml_kem, public), x25519) = (MlKem768::generate_keypair(), X25519.start()?);
        let share = [&public.to_bytes(), x25519.pub_key()].concat();
        Ok(Box::new(ClientExchange { ml_kem, x25519, share }))
    }

    /// The server's side.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, x25519) = split(client_share)?;
        let key = key.try_into().map_err(|_| INVALID_SHARE)?;
        let key = EncapsulationKey::<MlKem768>::new(key).map_err(|_| INVALID_SHARE)?;
        let ((ciphertext, secret), x25519) =
            (key.encapsulate(), X25519.start_and_complete(x25519)?);
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &x25519.pub_key].concat(),
            secret: combine(&secret, &x25519.secret),
        })
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for ClientExchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, x25519) = split(server_share)?;
        let secret = self.ml_kem.decapsulate(ciphertext.try_into().map_err(|_| INVALID_SHARE)?);
        Ok(combine(&secret, &self.x25519.complete(x25519)?))
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_get_the_same_secret() {
        let client = X25519MlKem768.start().unwrap();
        let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();
        assert_eq!((client.pub_key().len(), server.pub_key.len()), (1216, 1120));
        let secret = client.complete(&server.pub_key).unwrap();
        assert_eq!(secret.secret_bytes().len(), 64);
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
    }

    #[test]
    fn invalid_key_shares_are_refused() {
        let client = || X25519MlKem768.start().unwrap();
        let share = client().pub_key().to_vec();
        // Coefficients above the modulus, and a point of small order.
        let unreduced = [&[0xff; 1184], &share[1184..]].concat();
        let zero_point = [&share[..1184], &[0; 32]].concat();
        for share in [&[][..], &share[1..], &unreduced, &zero_point] {
            assert_eq!(X25519MlKem768.start_and_complete(share).err(), Some(INVALID_SHARE));
        }
        let answer = X25519MlKem768.start_and_complete(&share).unwrap().pub_key;
        let zero_point = [&answer[..1088], &[0; 32]].concat();
        for share in [&[][..], &answer[1..], &zero_point] {
            assert_eq!(client().complete(share).err(), Some(INVALID_SHARE));
        }
    }
}
