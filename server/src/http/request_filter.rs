//! Protection against web pages that make a browser send requests to this member: `--cors` and
//! `--host-whitelist`.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, HOST, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tonic::body::Body;

use crate::net::browser;
use crate::net::connection::{ConnectionInfo, ServedProtocols, websocket};
use crate::net::page::error;

const CROSS_ORIGIN: &str = "a web page of another origin has caused this request, and the browser \
    has added its certificate or password; type the address into the browser, or name the page's \
    origin in --cors\n";

const CROSS_ORIGIN_WEBSOCKET: &str = "a web page of another origin has opened this WebSocket; name \
    the page's origin in --cors\n";

/// The allowed hosts and origins. `*` stands for all, but not in a request with a browser's credentials.
pub struct RequestFilter {
    pub hosts: Vec<String>,
    pub origins: Vec<String>,
}

impl RequestFilter {
    /// Returns an error response if the requested host is not allowed. Over TLS, the certificate
    /// has already proved the host. A listener for metrics serves all hosts, as in etcd.
    pub fn check_host<B>(
        &self,
        request: &Request<B>,
        info: &ConnectionInfo,
    ) -> Option<Response<Body>> {
        let is_exempt = info.is_tls || info.listener_config.protocols == ServedProtocols::Metrics;
        if is_exempt || self.hosts.is_empty() || has_wildcard(&self.hosts) {
            return None;
        }
        let host = host_of(request);
        if self.hosts.iter().any(|allowed| allowed == host) {
            return None;
        }
        tracing::warn!(
            "rejected a request for the host \"{host}\", which is not in --host-whitelist"
        );
        let text =
            format!("the host \"{host}\" is not in --host-whitelist; use TLS, or add it there\n");
        Some(error(StatusCode::MISDIRECTED_REQUEST, text))
    }

    /// Returns an error response if a web page uses the credentials of a browser without permission.
    /// A link to the status page works: the page that has the link cannot read the response.
    pub fn check_origin<B>(
        &self,
        request: &Request<B>,
        info: &ConnectionInfo,
    ) -> Option<Response<Body>> {
        if self.is_foreign_websocket(request.headers(), info) {
            return Some(error(StatusCode::FORBIDDEN, CROSS_ORIGIN_WEBSOCKET.to_owned()));
        }
        let is_status_link = || {
            request.method() == Method::GET
                && ["/", "/status"].contains(&request.uri().path())
                && browser::opens_window(request.headers())
        };
        (self.is_forged(request.headers(), info) && !is_status_link())
            .then(|| error(StatusCode::FORBIDDEN, CROSS_ORIGIN.to_owned()))
    }

    /// True if a request has credentials that a browser adds by itself, and is from another origin
    /// that `--cors` does not name.
    fn is_forged(&self, headers: &HeaderMap, info: &ConnectionInfo) -> bool {
        (info.certificate.is_some() || has_password(headers))
            && browser::is_cross_origin(headers, info.is_tls)
            && self.named_origin(headers).is_none()
    }

    /// True for a WebSocket from a page that may not read responses, or may not use the token cookie.
    /// Browsers do not apply CORS to WebSockets, so the member has to.
    fn is_foreign_websocket(&self, headers: &HeaderMap, info: &ConnectionInfo) -> bool {
        if !websocket::is_upgrade(headers) || !browser::is_cross_origin(headers, info.is_tls) {
            return false;
        }

        match browser::token_cookie(headers) {
            Some(_) => self.named_origin(headers).is_none(),
            None => self.cors(headers).is_empty(),
        }
    }

    /// Returns the origin of a request if `--cors` names it.
    fn named_origin<'h>(&self, headers: &'h HeaderMap) -> Option<&'h HeaderValue> {
        let origin = headers.get(ORIGIN)?;
        let text = origin.to_str().ok()?;
        self.origins.iter().any(|named| browser::is_same_origin(text, named)).then_some(origin)
    }

    /// Returns the headers that allow a script to read the response.
    pub fn cors(&self, request: &HeaderMap) -> HeaderMap {
        let (mut headers, fixed) = (HeaderMap::new(), HeaderValue::from_static);
        let is_listed = |origin: &&HeaderValue| self.origins.iter().any(|it| *origin == it);
        let origin = if let Some(origin) = self.named_origin(request) {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, fixed("true"));
            headers.insert(VARY, fixed("origin"));
            origin.clone()
        } else if has_wildcard(&self.origins) {
            fixed("*")
        } else if let Some(null) = request.get(ORIGIN).filter(is_listed) {
            null.clone()
        } else {
            return headers;
        };
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, fixed("POST, GET, OPTIONS, PUT, DELETE"));
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, fixed("accept, content-type, authorization"));
        headers
    }
}

/// A browser remembers a password, and never a token.
fn has_password(headers: &HeaderMap) -> bool {
    let scheme = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().first_chunk::<6>());
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
}

fn has_wildcard(list: &[String]) -> bool {
    list.iter().any(|word| word == "*")
}

/// Returns the requested host without the port.
fn host_of<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = header.or(request.uri().host()).unwrap_or_default();
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    }
}
