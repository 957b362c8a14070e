//! The HTTP client for servers outside of the cluster: S3 and webhooks. Its calls block.

use std::sync::Arc;
use std::time::Duration;

use base::text;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::versions::KVD_VERSION;

/// Time for which a server outside of the cluster may be silent.
const EXTERNAL_SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a client that trusts the authorities of the system, or those in `SSL_CERT_FILE`. A response
/// with any status is no error, and redirects are not followed.
pub fn agent() -> Agent {
    let authorities = x509::authorities_of_system().certificates;
    let roots = authorities.iter().map(|der| Certificate::from_der(der).to_owned());
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(x509::provider()))
        .root_certs(RootCerts::Specific(Arc::new(roots.collect())));
    let timeout = Some(EXTERNAL_SERVER_TIMEOUT);
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .user_agent(format!("kvd/{KVD_VERSION}"))
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_resolve(timeout)
        .timeout_connect(timeout)
        .timeout_per_read(timeout)
        .timeout_per_write(timeout);
    config.build().into()
}

/// Returns the reason of a failed request. It never has the URL, which may be a secret.
pub fn reason(error: &ureq::Error) -> String {
    match error {
        _ if error.to_string().contains("UnknownIssuer") => {
            "the server's certificate is not signed by a CA of this system or of SSL_CERT_FILE"
                .to_owned()
        }
        ureq::Error::Io(error) => text::without_errno(error),
        ureq::Error::Timeout(_) => "the request timed out".to_owned(),
        ureq::Error::BadUri(_) => "the URL is not valid".to_owned(),
        other => other.to_string(),
    }
}
