//! TLS settings of a member.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{SupportedProtocolVersion, version};
use x509::AllowedNames;

use super::tls_suites;

/// TLS settings for one kind of connection: with clients, or between members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Certificate that this member presents as a server.
    pub server_key_pair: Option<KeyPair>,
    /// Certificate that this member presents as a client; None: the same as `server_key_pair`.
    pub client_key_pair: Option<KeyPair>,
    /// Authorities that the other side's certificate must lead to.
    pub trusted_ca: Option<PathBuf>,
    pub client_cert_auth: bool,
    pub crl: Option<PathBuf>,
    /// Common names of which the other side's certificate must have one; empty: any.
    pub allowed_cns: Vec<String>,
    pub allowed_hostnames: Vec<String>,
    /// True if members must connect from an address that their certificate is valid for.
    pub check_address: bool,
    /// Validity in years of the self-signed certificate that this member generates. None: it
    /// generates none.
    pub self_signed_years: Option<u32>,
    /// Allowed cipher suites of TLS 1.2, by etcd's names; empty: all that are safe.
    pub cipher_suites: Vec<String>,
    pub min_version: Version,
    pub max_version: Version,
}

/// PEM files of a certificate (with its intermediate certificates) and of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPair {
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    Tls12,
    #[default]
    Tls13,
}

impl Settings {
    /// True if there is a certificate for the server side, or if one will be generated.
    pub fn can_serve(&self) -> bool {
        self.server_key_pair.is_some() || self.self_signed_years.is_some()
    }

    /// True if connecting clients or members must present a certificate.
    pub fn asks_for_certificates(&self) -> bool {
        self.trusted_ca.is_some() || self.client_cert_auth
    }

    pub fn allowed_names(&self) -> AllowedNames {
        AllowedNames {
            common_names: self.allowed_cns.clone(),
            hosts: self.allowed_hostnames.clone(),
        }
    }

    pub fn provider(&self) -> Arc<CryptoProvider> {
        Arc::new(tls_suites::provider(&self.cipher_suites))
    }

    pub fn versions(&self) -> &'static [&'static SupportedProtocolVersion] {
        match (self.min_version, self.max_version) {
            (Version::Tls13, _) => TLS13_ONLY,
            (_, Version::Tls12) => TLS12_ONLY,
            _ => rustls::ALL_VERSIONS,
        }
    }
}

static TLS12_ONLY: &[&SupportedProtocolVersion] = &[&version::TLS12];
static TLS13_ONLY: &[&SupportedProtocolVersion] = &[&version::TLS13];
