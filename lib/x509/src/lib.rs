//! Certificates, keys and authorities: how they are read from PEM files, and how they are judged.
//!
//! The verdict on a certificate is that of Go's TLS, and therefore of etcd. The verifier of rustls has
//! other rules: it checks nothing about a trusted authority, and refuses forms that `openssl` makes by
//! default. So rustls does the handshake and ring the cryptography, and the rules are here.
//!
//! ```text
//! verifier ──▶ chain ──▶ certificate, signature, name_constraints, policies
//!     ├──────▶ names
//!     └──────▶ revocations
//! ```
//!
//! `tests/it/tls/matrix` compares the verdicts with those of a real etcd.

mod certificate;
mod chain;
mod der;
mod ecdsa;
mod files;
mod key_exchange;
mod keys;
mod name_constraints;
mod names;
mod policies;
mod provider;
mod revocations;
mod signature;
mod verifier;

pub use certificate::{is_version_1, key_kind};
pub use chain::{Authorities, ChainCheck, Usage};
pub use files::{FileError, authorities, authorities_of_system, certificates, key_pair, read_pem};
pub use names::{CertificateNames, UnreadableNames, names};
pub use provider::{has_aes_instructions, provider};
pub use revocations::Revocations;
pub use verifier::{AllowedNames, ClientVerifier, ServerVerifier};
