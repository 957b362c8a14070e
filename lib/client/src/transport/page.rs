//! Fetches what a server provides beside gRPC: a page, the time of its clock, its certificate.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hyper::Request;
use hyper::header::{DATE, HOST};

use crate::transport::address::{ParsedEndpoint, parse_endpoint};
use crate::transport::channel::{EndpointConnector, OpenedStream, TlsErrors};
use crate::transport::{
    Certificate, HttpConnection, TlsOptions, UnusableEndpoint, root_cause, tls,
};

/// Maximum size of a page, much larger than any page of a member.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// Time limit for a page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection for one page, and the server's certificate.
pub struct PageConnection {
    pub certificate: Option<Certificate>,
    opened: OpenedStream,
    name: String,
}

/// A page of a server.
pub struct Page {
    pub status: u16,
    /// Time of the server's clock, in seconds since 1970.
    pub date: Option<i64>,
    pub text: String,
}

/// Returns the text of a page.
///
/// # Errors
/// If there is none.
pub async fn page(
    tls: &TlsOptions,
    endpoint: &str,
    path: &str,
) -> Result<String, UnusableEndpoint> {
    let fetch = async {
        let page = connect_for_page(tls, endpoint).await?.get(path).await?;
        match page.status {
            200 => Ok(page.text),
            status => Err(format!("{path} returned {status}")),
        }
    };
    let fetched = tokio::time::timeout(PAGE_TIMEOUT, fetch).await;
    let fetched = fetched.unwrap_or_else(|_| Err("the request timed out".to_owned()));
    let remedy = "check that it is a client port of kvd or etcd";
    fetched.map_err(|reason| UnusableEndpoint { reason, remedy })
}

/// Connects to an endpoint.
///
/// # Errors
/// The reason why that fails.
pub async fn connect_for_page(tls: &TlsOptions, endpoint: &str) -> Result<PageConnection, String> {
    let ParsedEndpoint { to, is_secure, name, host } =
        parse_endpoint(tls, endpoint).map_err(|error| error.reason)?;
    let tls = match is_secure {
        true => Some(tls::connector(tls, &host, "http/1.1").map_err(|error| error.reason)?),
        false => None,
    };
    let connector = EndpointConnector { to, tls, tls_errors: TlsErrors::default() };
    let opened = connector.open().await.map_err(|error| root_cause(&error))?;
    let certificate = opened.certificate.as_ref().and_then(Certificate::read);
    Ok(PageConnection { certificate, opened, name })
}

impl PageConnection {
    /// Fetches a page.
    ///
    /// # Errors
    /// The reason why there is none.
    pub async fn get(self, path: &str) -> Result<Page, String> {
        let to_reason = |error: std::io::Error| root_cause(&error);
        let stream = self.opened.stream.into_inner();
        let mut connection =
            HttpConnection::open(stream, PAGE_BYTES_MAX).await.map_err(to_reason)?;
        let request = Request::get(path).header(HOST, self.name).body(String::new());
        let request = request.map_err(|error| error.to_string())?;
        let answer = connection.send(request).await.map_err(to_reason)?;
        let date = answer.headers().get(DATE).and_then(|date| seconds_of(date.to_str().ok()?));
        let status = answer.status().as_u16();
        let text = String::from_utf8_lossy(answer.body()).into_owned();
        Ok(Page { status, date, text })
    }
}

/// Parses a date of an HTTP header.
fn seconds_of(date: &str) -> Option<i64> {
    let date: SystemTime = httpdate::parse_http_date(date).ok()?;
    i64::try_from(date.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()
}
