//! The server that the clients connect to.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CipherSuite, ClientConfig, RootCertStore};

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// Set for a connection with TLS.
    pub(crate) tls: Option<Arc<ClientConfig>>,
}

/// Files for connections with TLS.
#[derive(Clone, Debug)]
pub(crate) struct TlsFiles<'a> {
    pub(crate) ca: &'a Path,
    /// Certificate and key of the client.
    pub(crate) client: Option<(&'a Path, &'a Path)>,
}

impl Endpoint {
    /// Parses `HOST:PORT` or a URL, and resolves the address.
    pub(crate) fn parse(text: &str, tls: Option<&TlsFiles<'_>>) -> Result<Self> {
        let (host_port, is_secure) = match text.strip_prefix("https://") {
            Some(host_port) => (host_port, true),
            None => (text.strip_prefix("http://").unwrap_or(text), false),
        };
        ensure!(
            is_secure == tls.is_some(),
            "'{text}': https:// needs the certificate of its authority, and http:// has none; see --cacert"
        );
        let mut addresses = host_port
            .to_socket_addrs()
            .with_context(|| format!("'{text}' is not HOST:PORT or a URL with both"))?;
        let address = addresses.next().with_context(|| format!("'{host_port}' has no address"))?;
        Ok(Self { address, tls: tls.map(client_config).transpose()? })
    }
}

pub(crate) fn client_config(files: &TlsFiles<'_>) -> Result<Arc<ClientConfig>> {
    let read = |path: &Path| {
        let certificates = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
        certificates.with_context(|| format!("read {}", path.display()))
    };
    let mut roots = RootCertStore::empty();
    let certificates: Vec<_> = read(files.ca)?;
    for certificate in certificates {
        roots.add(certificate)?;
    }
    // Clients in Go prefer this suite, and etcd chooses it in any order. So both servers use the same.
    let mut provider = x509::provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let mut config = match files.client {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let key = PrivateKeyDer::from_pem_file(key)
                .with_context(|| format!("read {}", key.display()))?;
            builder.with_client_auth_cert(read(certificate)?, key)?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed() {
        let expected = SocketAddr::from(([127, 0, 0, 1], 2379));
        for text in ["127.0.0.1:2379", "http://127.0.0.1:2379"] {
            assert_eq!(Endpoint::parse(text, None).unwrap().address, expected);
        }
        assert!(Endpoint::parse("https://127.0.0.1:2379", None).is_err());
        assert!(Endpoint::parse("127.0.0.1", None).is_err());
    }
}
