//! Members that use TLS between each other, and get new certificates while they run.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::Result;
use tempfile::TempDir;

use super::Cluster;
use crate::certs::{CertificateAuthority, CertificateOptions, CertificatePaths};
use crate::{NodeOptions, free_port};

/// The authority of the members' certificates, and the directory with all files.
pub(super) struct Certificates {
    authority: CertificateAuthority,
    _dir: TempDir,
}

impl Certificates {
    pub(super) fn new() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        Ok(Self { authority: CertificateAuthority::new(dir.path(), "authority")?, _dir: dir })
    }

    /// Issues a member's first certificate, and sets the flags for mutual TLS with the peers.
    pub(super) fn configure_peers(&self, member: &mut NodeOptions) -> Result<()> {
        let pair = self.issue(&member.name, member.host)?;
        member.has_peer_tls = true;
        member.args.extend([
            format!("--peer-cert-file={}", pair.cert.display()),
            format!("--peer-key-file={}", pair.key.display()),
            format!("--peer-trusted-ca-file={}", self.authority.cert.display()),
            "--peer-client-cert-auth".to_owned(),
        ]);
        Ok(())
    }

    /// Makes a member listen for clients with certificates, besides those without TLS.
    pub(super) fn configure_clients(&self, member: &mut NodeOptions) -> Result<()> {
        let pair = self.issue(&format!("{}-clients", member.name), member.host)?;
        let secure = free_port();
        member.secure_client_port = Some(secure);
        member.args.extend([
            format!("--cert-file={}", pair.cert.display()),
            format!("--key-file={}", pair.key.display()),
            format!("--trusted-ca-file={}", self.authority.cert.display()),
            "--client-cert-auth".to_owned(),
            format!(
                "--listen-client-urls=http://{host}:{},https://{host}:{secure}",
                member.client_port,
                host = member.host
            ),
        ]);
        Ok(())
    }

    fn issue(&self, name: &str, host: Ipv4Addr) -> Result<CertificatePaths> {
        let hosts = ["127.0.0.1", &host.to_string()];
        let serial = rand::random_range(1..u64::MAX);
        self.authority.issue(
            name,
            &CertificateOptions { hosts: &hosts, serial, ..CertificateOptions::default() },
        )
    }
}

/// What a client needs for a connection with TLS.
#[derive(Clone, Debug)]
pub struct ClientTls {
    pub endpoint: String,
    pub ca: PathBuf,
    pub client: CertificatePaths,
}

impl Cluster {
    /// Returns the endpoint of a member for clients with certificates, and a certificate. `None` without
    /// [`ClusterOptions::client_tls`](super::ClusterOptions::client_tls).
    pub fn client_tls(&self, member: usize) -> Option<ClientTls> {
        let options = self.node(member).options();
        let certificates = self.certificates.as_ref()?;
        let endpoint = format!("https://{}:{}", options.host, options.secure_client_port?);
        let client = certificates.issue("client", options.host).ok()?;
        Some(ClientTls { endpoint, ca: certificates.authority.cert.clone(), client })
    }

    /// Returns true if the members use TLS between each other.
    pub fn has_certificates(&self) -> bool {
        self.options.peer_tls
    }

    /// Replaces the certificate and key of a member, which must use the new ones from its next
    /// connection on.
    ///
    /// # Errors
    /// If the files cannot be written.
    pub fn renew_certificate(&self, member: usize) -> Result<()> {
        let options = self.node(member).options();
        if let Some(certificates) = &self.certificates {
            certificates.issue(&options.name, options.host)?;
        }
        Ok(())
    }
}
