//! Certificates, keys and authorities: how they are read from PEM files, and how a chain is verified.
//!
//! rustls verifies most chains. Some forms that Go's TLS accepts, and therefore etcd, are unknown to
//! it or rejected by it: keys on P-521, some pairs of curve and hash, certificates of X.509 version 1,
//! and CA certificates that a server or a client presents as its own. They are supported here, and so
//! is the key exchange that Go prefers.

mod certificate;
mod chain;
mod ecdsa;
mod files;
mod key_exchange;
mod p521;
mod provider;
mod verifier;

pub use certificate::{CertificateNames, UnreadableNames, is_version_1, key_kind, names};
pub use chain::{Authorities, ChainCheck, Usage};
pub use files::{FileError, authorities, authorities_of_system, certificates, key_pair, read_pem};
pub use provider::{has_aes_instructions, provider};
pub use verifier::{ServerVerifier, verify_tls12_signature, verify_tls13_signature};
