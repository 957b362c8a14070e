//! Responses with a text.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;

use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Response, StatusCode};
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
