//! Connections of clients to an endpoint as the user wrote it: gRPC channels, and connections for
//! HTTP pages. Handles scheme, address, TLS and keepalive.

mod address;
mod channel;
mod http1;
mod page;
mod proxy;
mod tls;

use std::time::Duration;

use base::text;
use tonic::transport::Endpoint;

use address::{ParsedEndpoint, RemoteAddress, parse_endpoint};
use channel::{EndpointConnector, TlsErrors};

pub use address::{Address, scheme, split_login};
pub use channel::Channel;
pub use http1::HttpConnection;
pub use page::{Page, PageConnection, connect_for_page, page};
pub use proxy::{connect, use_proxy_of_environment};
pub use tls::{Certificate, PossibleCause, TlsOptions, certificates_in, possible_cause, remedy};

/// An endpoint that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusableEndpoint {
    pub reason: String,
    pub remedy: &'static str,
}

/// Interval of the HTTP/2 pings to a server, and time limit for each answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    pub interval: Duration,
    pub timeout: Duration,
}

/// Minimum interval of keepalive pings, whatever is configured, as in Go's client: servers close
/// connections that send more.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Everything that a connection to an endpoint needs.
pub struct EndpointRoute {
    endpoint: Endpoint,
    connector: EndpointConnector,
}

impl EndpointRoute {
    /// Connects. The channel reconnects by itself when the connection is lost.
    ///
    /// # Errors
    /// If there is no connection. [`root_cause`] returns the reason.
    pub async fn connect(self) -> Result<Channel, tonic::transport::Error> {
        let connector = self.connector;
        let tls_errors = connector.tls_errors.clone();
        let open = move |_| {
            let connector = connector.clone();
            async move { connector.open().await.map(|opened| opened.stream) }
        };
        let inner = self.endpoint.connect_with_connector(tower::service_fn(open)).await?;
        Ok(Channel { inner, tls_errors })
    }
}

/// Returns the address of an endpoint, if it has one, and whether it uses TLS.
#[must_use]
pub fn address(tls: &TlsOptions, endpoint: &str) -> Option<(Address, bool)> {
    match parse_endpoint(tls, endpoint).ok()? {
        ParsedEndpoint { to: RemoteAddress::Address(address), is_secure, .. } => {
            Some((address, is_secure))
        }
        ParsedEndpoint { to: RemoteAddress::Socket(_), .. } => None,
    }
}

/// Prepares a connection to an endpoint.
///
/// # Errors
/// If the endpoint or a TLS file is invalid.
pub fn route(
    tls: &TlsOptions,
    keepalive: Keepalive,
    endpoint: &str,
) -> Result<EndpointRoute, UnusableEndpoint> {
    let ParsedEndpoint { to, is_secure, name, host } = parse_endpoint(tls, endpoint)?;
    // The connector does TLS itself, so the URL has `http`. The origin gives requests the right
    // scheme.
    let origin = format!("{}://{name}", if is_secure { "https" } else { "http" });
    let endpoint = Endpoint::from_shared(format!("http://{name}"))
        .map_err(|_| address::invalid())?
        .origin(origin.parse().map_err(|_| address::invalid())?)
        .http2_keep_alive_interval(keepalive.interval.max(PING_INTERVAL_MIN))
        .keep_alive_timeout(keepalive.timeout);
    let tls = if is_secure { Some(tls::connector(tls, &host, "h2")?) } else { None };
    let connector = EndpointConnector { to, tls, tls_errors: TlsErrors::default() };
    Ok(EndpointRoute { endpoint, connector })
}

/// Returns the text of the innermost error, which is the actual cause, without the number of an
/// operating system's error. TLS errors are explained.
#[must_use]
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let cause = text::root_cause(error);
    tls::error_reason(cause).unwrap_or_else(|| text::without_errno(cause))
}
