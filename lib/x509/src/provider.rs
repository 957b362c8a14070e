//! The cryptography of all TLS connections.

use std::sync::LazyLock;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::{SignatureScheme, SupportedCipherSuite};

use crate::ecdsa::{P256_SHA512, P384_SHA512, P521_SHA256, P521_SHA384, P521_SHA512};
use crate::key_exchange::X25519MlKem768;
use crate::keys::Keys;

/// The signature algorithms of ring, and ECDSA with each pair of curve and hash.
///
/// In TLS 1.2, a scheme names the hash and not the curve. TLS 1.3 uses the first algorithm of a scheme.
#[expect(deprecated, reason = "only its signature algorithms are used")]
pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let of_ring = ring::default_provider().signature_verification_algorithms;
    let with_sha512 = [P521_SHA512, P256_SHA512, P384_SHA512];
    let all = [of_ring.all, &with_sha512, &[P521_SHA256, P521_SHA384]].concat();
    // Leaked, because rustls needs references that are valid as long as the process runs.
    let mut mapping = of_ring.mapping.to_vec();
    for (scheme, algorithms) in &mut mapping {
        let added = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => P521_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => P521_SHA384,
            _ => continue,
        };
        *algorithms = [*algorithms, &[added]].concat().leak();
    }
    mapping.push((SignatureScheme::ECDSA_NISTP521_SHA512, with_sha512.to_vec().leak()));
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

/// Returns the provider ring, with the curve P-521 and a post-quantum key exchange.
#[must_use]
#[expect(deprecated, reason = "it lacks a post-quantum key exchange, which is added here")]
pub fn provider() -> CryptoProvider {
    let mut provider = CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &Keys,
        ..ring::default_provider()
    };
    provider.kx_groups.insert(0, &X25519MlKem768);
    if !has_aes_instructions() {
        prefer_chacha20(&mut provider.cipher_suites);
    }
    provider
}

/// False on Raspberry Pi 3 and 4. ChaCha20 is faster than AES without these instructions, so a server
/// on such a processor should choose the cipher suite by its own order.
#[must_use]
pub fn has_aes_instructions() -> bool {
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    // ring computes AES in software on all other 64-bit processors.
    #[cfg(not(any(target_arch = "aarch64", target_arch = "x86_64")))]
    return false;
}

fn prefer_chacha20(suites: &mut [SupportedCipherSuite]) {
    suites.sort_by_key(|suite| !suite.suite().as_str().is_some_and(|it| it.contains("CHACHA20")));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{
        CipherSuite, ClientConfig, ClientConnection, Connection, HandshakeKind, NamedGroup,
        RootCertStore, ServerConfig, ServerConnection, SupportedProtocolVersion, version,
    };

    use super::*;

    /// The provider of a release without the post-quantum key exchange.
    fn classic() -> CryptoProvider {
        let mut classic = provider();
        classic.kx_groups.remove(0);
        classic
    }

    fn send(from: &mut Connection, to: &mut Connection) {
        let mut bytes = Vec::new();
        while from.write_tls(&mut bytes).unwrap() > 0 {}
        let mut unread = &bytes[..];
        while !unread.is_empty() {
            to.read_tls(&mut unread).unwrap();
            to.process_new_packets().unwrap();
        }
    }

    fn handshake(
        client: CryptoProvider,
        server: CryptoProvider,
        version: &'static SupportedProtocolVersion,
    ) -> (NamedGroup, HandshakeKind) {
        let self_signed = rcgen::generate_simple_self_signed(["kvd".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(self_signed.signing_key.serialize_der());
        let mut roots = RootCertStore::empty();
        roots.add(self_signed.cert.der().clone()).unwrap();
        let server = ServerConfig::builder_with_provider(Arc::new(server));
        let server = server.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
        let server =
            server.with_single_cert(vec![self_signed.cert.der().clone()], key.into()).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::new(client));
        let client = client.with_safe_default_protocol_versions().unwrap();
        let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
        let mut client = ClientConnection::new(client, "kvd".try_into().unwrap()).unwrap().into();
        let mut server = ServerConnection::new(Arc::new(server)).unwrap().into();
        for _ in 0..3 {
            send(&mut client, &mut server);
            send(&mut server, &mut client);
        }
        assert!(!client.is_handshaking() && !server.is_handshaking());
        (client.negotiated_key_exchange_group().unwrap().name(), client.handshake_kind().unwrap())
    }

    #[test]
    fn the_key_exchange_is_post_quantum_and_takes_one_round_trip() {
        let negotiated = handshake(provider(), provider(), &version::TLS13);
        assert_eq!(negotiated, (NamedGroup::X25519MLKEM768, HandshakeKind::Full));
    }

    #[test]
    fn chacha20_can_come_first_in_both_versions_of_tls() {
        let mut suites = ring::ALL_CIPHER_SUITES.to_vec();
        prefer_chacha20(&mut suites);
        let first = |version| suites.iter().find(|it| it.version() == version).unwrap().suite();
        assert_eq!(first(&version::TLS13), CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
        let expected = CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
        assert_eq!(first(&version::TLS12), expected);
    }

    #[test]
    fn a_peer_without_ml_kem_gets_another_key_exchange() {
        for (client, server, version) in [
            (provider(), classic(), &version::TLS13),
            (classic(), provider(), &version::TLS13),
            (provider(), provider(), &version::TLS12),
        ] {
            assert_ne!(handshake(client, server, version).0, NamedGroup::X25519MLKEM768);
        }
    }
}
