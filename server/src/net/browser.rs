//! Headers by which a browser says which web page has caused a request. A page cannot set or remove
//! them, and other clients do not send them.

use http::header::{COOKIE, HOST, ORIGIN};
use http::{HeaderMap, HeaderName};

static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
static FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
static FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// True if a page of another origin has caused the request. Another port of the same host is another
/// origin.
pub fn is_cross_origin(headers: &HeaderMap, is_tls: bool) -> bool {
    match headers.get(&FETCH_SITE).map(|site| site.as_bytes()) {
        // `Origin` may differ from `Host` here, if a proxy has changed that.
        Some(b"same-origin") => false,
        // Browsers send no `Sec-Fetch-Site` to other machines without TLS, and old ones never do.
        Some(b"none") | None => headers.get(ORIGIN).is_some_and(|origin| {
            let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
            let own = format!("{}://{host}", if is_tls { "https" } else { "http" });
            !origin.to_str().is_ok_and(|origin| is_same_origin(origin, &own))
        }),
        Some(_) => true,
    }
}

/// True if a page of any origin has caused the request. A page whose host name resolves to this
/// member can still send a GET without these marks, unless the port has TLS.
pub fn is_from_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.get(&FETCH_SITE).is_some_and(|site| site != "none")
}

/// True if the browser shows the response in a window of its own, as it does after a click on a link.
pub fn opens_window(headers: &HeaderMap) -> bool {
    headers.get(&FETCH_MODE).is_some_and(|mode| mode == "navigate")
        && headers.get(&FETCH_DEST).is_some_and(|destination| destination == "document")
}

/// Returns the cookie `token`, which authenticates a WebSocket.
pub fn token_cookie(headers: &HeaderMap) -> Option<&str> {
    let lists = headers.get_all(COOKIE).into_iter();
    let mut cookies = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    let token = cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(b"token="))?;
    Some(str::from_utf8(token).ok()?.trim_matches('"'))
}

/// Compares origins without regard to case, a default port or a slash at the end. `null` equals no
/// origin, because any page can send it from a sandbox.
pub fn is_same_origin(one: &str, other: &str) -> bool {
    let normalized = |origin: &str| {
        let origin = origin.trim_end_matches('/').to_ascii_lowercase();
        let default_port = if origin.starts_with("https://") { ":443" } else { ":80" };
        origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
    };
    one.contains("://") && normalized(one) == normalized(other)
}
