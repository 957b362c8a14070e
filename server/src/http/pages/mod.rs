//! HTTP pages beside gRPC, over HTTP/1 and HTTP/2, with or without TLS.
//!
//! | path | what |
//! |---|---|
//! | `/health` | health as JSON; `?serializable=true` needs no other member, `?exclude=NOSPACE` |
//! | `/livez`, `/readyz`, and their checks below them | the same as text; `?verbose`, `?exclude=check` |
//! | `/status` | the cluster and its problems, for a browser, which is also sent there from `/` |
//! | `/version`, `/debug/vars`, `/metrics` | version, state of the process, metrics |
//! | `/debug/pprof/profile` | CPU profile, with `--enable-pprof` |
//! | `/v3/...` | etcd's calls, except `RangeStream`, as JSON: [`crate::http::gateway`] |
//!
//! A listener may serve only a part of this, see [`ServedProtocols`].

mod debug;
mod health;
pub mod metrics;
mod status;

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, ALLOW, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, LOCATION,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Body as _;
use tonic::body::Body;

use crate::api::History;
use crate::auth::Client;
use crate::auth::devices::DeviceRecord;
use crate::http::gateway;
use crate::http::request_filter::RequestFilter;
use crate::http::services::Services;
use crate::net::connection::{ConnectionInfo, ServedProtocols};
use crate::net::incoming::Incoming;
use crate::net::page::{Answer, NOT_FOUND, TEXT, canonical_uri, error, page, ready};
use crate::net::request_body::RequestBody;
use crate::net::tls::Device;
use crate::ops::monitor::Monitor;
use crate::telemetry::metrics::METRICS;
use metrics::MemberMetrics;

/// Pages of one client runtime.
pub struct Pages {
    pub access: RequestFilter,
    pub gateway: bool,
    pub profiles: bool,
    /// Sources of the metrics and of the other values on the pages.
    pub sources: Arc<MemberMetrics>,
    pub monitor: Monitor,
    pub history: History,
}

/// CVE-2018-16886: otherwise all clients of the gateway would be the user that the certificate names.
const NO_COMMON_NAME: &str = "CommonName of client sending a request against gateway will be \
    ignored and not used as expected\n";
const METRICS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
const JSON: &str = "application/json";

impl Pages {
    /// Responds to requests that are no gRPC calls, and to all requests at listeners without gRPC.
    pub fn respond(
        self: &Arc<Self>,
        services: &Services,
        mut request: Request<Incoming>,
        info: &ConnectionInfo,
    ) -> Answer {
        if let Some(refused) = self.access.check_host(&request, info) {
            return ready(refused);
        }
        let (cors_headers, is_head) =
            (self.access.cors(request.headers()), request.method() == Method::HEAD);
        if let Some(uri) = canonical_uri(request.uri()) {
            *request.uri_mut() = uri;
        }
        let response = match request.method() == Method::OPTIONS {
            true => ready(page(StatusCode::OK, TEXT, String::new())),
            false => self.route(services, request, info),
        };
        Box::pin(async move {
            let mut response = response.await?;
            response.headers_mut().extend(cors_headers);
            Ok(if is_head { without_body(response) } else { response })
        })
    }

    fn route(
        &self,
        services: &Services,
        request: Request<Incoming>,
        info: &ConnectionInfo,
    ) -> Answer {
        let path = request.uri().path();
        let protocols = info.listener_config.protocols;
        let is_not_served = match protocols {
            ServedProtocols::Grpc => true,
            ServedProtocols::Metrics => !is_metrics_or_health(path),
            ServedProtocols::All | ServedProtocols::Http => false,
        };
        if is_not_served {
            return ready(not_found());
        }
        if path == "/" && is_read(request.method()) && accepts_html(request.headers()) {
            let mut response = page(StatusCode::SEE_OTHER, TEXT, String::new());
            response.headers_mut().insert(LOCATION, HeaderValue::from_static("status"));
            return ready(response);
        }
        if let Err(refused) = services.check_device(&request, |_| DeviceRecord::permits_page(path))
        {
            return ready(error(StatusCode::FORBIDDEN, format!("{}\n", refused.message())));
        }
        if self.gateway && path.starts_with("/v3/") {
            let certificate = info.certificate.as_ref().filter(|it| !it.common_name.is_empty());
            if certificate.is_some() && services.authenticates_by_certificate() {
                return ready(error(StatusCode::BAD_REQUEST, NO_COMMON_NAME.to_owned()));
            }
            info.meter.set_counter(|| &METRICS.clients);
            return gateway::respond(services.clone(), request);
        }
        if self.profiles
            && let Some(name) = path.strip_prefix("/debug/pprof/")
        {
            return debug::pprof(name, request.uri().query().unwrap_or_default());
        }
        let response = match path {
            "/version" => page(StatusCode::OK, JSON, self.sources.replica.versions().to_json()),
            // Allowed with any method, as in etcd.
            "/metrics" => {
                let text = metrics::page(&self.sources);
                return match accepts_gzip(request.headers()) {
                    true => Box::pin(compressed_page(METRICS_TEXT, text)),
                    false => ready(page(StatusCode::OK, METRICS_TEXT, text)),
                };
            }
            "/debug/vars" => {
                let vars = debug::vars(&self.sources);
                page(StatusCode::OK, "application/json; charset=utf-8", vars)
            }
            "/status" if is_read(request.method()) => {
                let (headers, name) = (request.headers().clone(), services.common_name(info));
                let device = request.extensions().get::<Arc<Device>>().cloned();
                let client = Client { device, ..Client::with_name(&headers, name.as_ref()) };
                let page =
                    status::respond(self.monitor.clone(), self.history.clone(), headers, client);
                return Box::pin(async { Ok(page.await) });
            }
            _ if health::is_health_path(path) => {
                return match is_read(request.method()) {
                    true => health::respond(services, request.uri()),
                    false => ready(method_not_allowed()),
                };
            }
            _ => return ready(not_found()),
        };
        ready(if is_read(request.method()) { response } else { method_not_allowed() })
    }
}

/// True for a browser. Other clients get etcd's response at `/`.
fn accepts_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"))
}

fn is_read(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

/// Returns the response to HEAD, with the length of the body that GET would get.
fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    Response::from_parts(head, Body::empty())
}

fn is_metrics_or_health(path: &str) -> bool {
    path == "/metrics" || health::is_health_path(path)
}

fn not_found() -> Response<Body> {
    error(StatusCode::NOT_FOUND, NOT_FOUND.to_owned())
}

fn method_not_allowed() -> Response<Body> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

/// True if the client accepts gzip, according to `Accept-Encoding`. `gzip;q=0` means that it does not.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(ACCEPT_ENCODING).into_iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|word| {
        let mut parts = word.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
        is_gzip && weight != Some(0.0)
    })
}

/// Returns a page that is compressed with gzip: `/metrics` becomes ten times smaller, and Prometheus
/// requests it every few seconds. Compresses on another thread, because this one serves calls.
async fn compressed_page(kind: &'static str, text: String) -> Result<Response<Body>, Infallible> {
    let compressed = tokio::task::spawn_blocking(move || compress(text)).await;
    Ok(match compressed {
        Ok(Ok(bytes)) => {
            let mut response = Response::new(Body::new(RequestBody::Whole(Some(bytes.into()))));
            let headers = response.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            response
        }
        Ok(Err(text)) => page(StatusCode::OK, kind, text),
        // The runtime shuts down.
        Err(_) => page(StatusCode::SERVICE_UNAVAILABLE, TEXT, String::new()),
    })
}

/// Returns the text as the error if it cannot be compressed.
fn compress(text: String) -> Result<Vec<u8>, String> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let compressed = encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish());
    compressed.map_err(|_| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_used_if_the_client_accepts_it() {
        for (value, want) in [
            ("gzip", true),
            ("deflate, GZIP;q=0.5", true),
            ("zstd, gzip", true),
            ("gzip;q=0", false),
            ("gzip; q=0.0, identity", false),
            ("identity", false),
            ("", false),
        ] {
            let headers =
                HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(value))]);
            assert_eq!(accepts_gzip(&headers), want, "{value}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }
}
