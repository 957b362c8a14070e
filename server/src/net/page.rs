//! Responses with a text.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;

use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Response, StatusCode, Uri};
use tonic::body::Body;

/// Future of a response.
pub type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Text of a response with the status 404, as Go's HTTP server has it.
pub const NOT_FOUND: &str = "404 page not found\n";

pub fn page(status: StatusCode, kind: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(Body::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub fn ready(response: Response<Body>) -> Answer {
    Box::pin(std::future::ready(Ok(response)))
}

/// Returns an error in the format of Go's HTTP server.
pub fn error(status: StatusCode, text: String) -> Response<Body> {
    let mut response = page(status, TEXT, text);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub const TEXT: &str = "text/plain; charset=utf-8";

/// Replaces repeated slashes, which come from a base URL that ends in one, and the prefix `/v3beta/` of old
/// clients. `None` if the path has neither.
pub fn canonical_uri(uri: &Uri) -> Option<Uri> {
    let mut path = uri.path().to_owned();
    while path.contains("//") {
        path = path.replace("//", "/");
    }
    if let Some(rest) = path.strip_prefix("/v3beta/") {
        path = format!("/v3/{rest}");
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    (path != uri.path()).then(|| (path + &query).parse().ok())?
}
