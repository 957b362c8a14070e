//! Keeps other users of this machine, and other sites in the user's browser, out of the console.

use http::header::{COOKIE, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, Method};
use ring::digest::{SHA256, digest};

/// Every response has these. The policy allows nothing but the console's own files and forms.
pub(super) const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) struct Guard {
    token: String,
    /// Browsers share cookies between ports, so each console has its own name.
    cookie_name: String,
}

impl Guard {
    pub(super) fn new(port: u16) -> Self {
        Self {
            token: format!("{:032x}", rand::random::<u128>()),
            cookie_name: format!("kvctl-ui-{port}"),
        }
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }

    /// Compares digests, so that the time taken reveals nothing about the token.
    pub(super) fn is_token(&self, given: &[u8]) -> bool {
        digest(&SHA256, given).as_ref() == digest(&SHA256, self.token.as_bytes()).as_ref()
    }

    /// The token moves into this cookie, so that URLs can be bookmarked and shared.
    pub(super) fn cookie(&self) -> String {
        format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie_name, self.token)
    }

    pub(super) fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let lines = headers.get_all(COOKIE).into_iter().filter_map(|line| line.to_str().ok());
        let mut cookies =
            lines.flat_map(|line| line.split(';')).filter_map(|it| it.trim().split_once('='));
        cookies.any(|(name, value)| name == self.cookie_name && self.is_token(value.as_bytes()))
    }
}

/// False if another site may have made the browser send the request. The port is not checked, because a
/// tunnel may have another one.
pub(super) fn is_from_console(method: &Method, headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else { return false };
    let is_local = |it: Authority| ["127.0.0.1", "localhost", "[::1]"].contains(&it.host());
    let has_own_origin = match headers.get(ORIGIN) {
        Some(origin) => *origin == format!("http://{host}"),
        None => method.is_safe(),
    };
    host.parse().is_ok_and(is_local) && has_own_origin
}
