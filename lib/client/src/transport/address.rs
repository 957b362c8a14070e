//! Parses endpoints as users write them.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;

use crate::transport::{TlsOptions, UnusableEndpoint};

/// Splits an endpoint into its scheme, in lower case and empty if there is none, and the rest.
#[must_use]
pub fn scheme(endpoint: &str) -> (String, &str) {
    match endpoint.split_once("://") {
        Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
        None => (String::new(), endpoint),
    }
}

/// Returns a URL without its user and password, and these, decoded. The path of a socket stays as it is.
#[must_use]
pub fn split_login(url: &str) -> (String, Option<(String, String)>) {
    let rest = scheme(url).1;
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // A password with a slash that is not encoded looks like a wrong port.
    let is_cut = authority.contains(':')
        && !authority.contains(['@', '['])
        && Address::parse(authority).is_none();
    let authority = if is_cut { rest } else { authority };
    let Some((login, _)) = authority.rsplit_once('@').filter(|_| !url.starts_with("unix")) else {
        return (url.to_owned(), None);
    };
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let bare = format!("{}{}", &url[..url.len() - rest.len()], &rest[login.len() + 1..]);
    (bare, Some((decode(user), decode(password))))
}

/// A host and its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Host as a resolver takes it: IPv6 addresses without brackets, link-local ones with their
    /// zone (`fe80::1%eth0`).
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Parses `host:port`. In a URL the percent sign before a zone is written as `%25`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            Some(address) => address.strip_suffix(']')?.replacen("%25", "%", 1),
            None if host.contains(':') => return None,
            // As in Go, an address without a host is on this machine.
            None if host.is_empty() => "localhost".to_owned(),
            None => host.to_owned(),
        };
        Some(Self { host, port: port.parse().ok()? })
    }

    /// The host without its zone, which is valid on this machine only.
    #[must_use]
    pub fn name(&self) -> &str {
        self.host.split('%').next().unwrap_or_default()
    }

    /// The `:authority` of requests to this address, without the zone.
    #[must_use]
    pub fn authority(&self) -> String {
        let (name, port) = (self.name(), self.port);
        if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") }
    }
}

/// Address of the server.
#[derive(Clone)]
pub(crate) enum RemoteAddress {
    Address(Address),
    Socket(PathBuf),
}

/// The parts of an endpoint.
pub(crate) struct ParsedEndpoint {
    pub(crate) to: RemoteAddress,
    pub(crate) is_secure: bool,
    /// Authority in requests: the address, or a name for a server behind a socket.
    pub(crate) name: String,
    /// Name that the server's certificate must be for.
    pub(crate) host: String,
}

fn unusable(reason: impl Into<String>) -> UnusableEndpoint {
    let remedy = "write it as host:2379, http://host:2379 or https://host:2379";
    UnusableEndpoint { reason: reason.into(), remedy }
}

/// Returns the error for an endpoint that is not a URL.
pub(crate) fn invalid() -> UnusableEndpoint {
    unusable("it is not a valid address")
}

/// Parses `host:port`, `http://`, `https://`, `unix://` or `unixs://`.
pub(crate) fn parse_endpoint(
    tls: &TlsOptions,
    endpoint: &str,
) -> Result<ParsedEndpoint, UnusableEndpoint> {
    let (scheme, address) = match (scheme(endpoint), endpoint.split_once(':')) {
        ((scheme, _), Some((sockets @ ("unix" | "unixs"), path))) if scheme.is_empty() => {
            (sockets.to_owned(), path)
        }
        ((scheme, address), _) => (scheme, address),
    };
    let is_secure = match scheme.as_str() {
        "https" | "unixs" => true,
        "http" | "unix" => false,
        "" => tls.by_default,
        _ => return Err(unusable(format!("the scheme {scheme}:// is unknown"))),
    };
    if let "unix" | "unixs" = scheme.as_str() {
        // A server behind a socket has no host name. etcd's certificates are for this one.
        let name = || "localhost".to_owned();
        let to = RemoteAddress::Socket(PathBuf::from(address.trim_end_matches('/')));
        return Ok(ParsedEndpoint { to, is_secure, name: name(), host: name() });
    }
    if address.contains([' ', '\t', '\n', ';']) {
        let reason = "it has a blank or a semicolon".to_owned();
        return Err(UnusableEndpoint { reason, remedy: "separate several endpoints by commas" });
    }
    // As in etcdctl, anything behind the address of a URL is ignored.
    let address = match scheme.as_str() {
        "" => address,
        _ => address.split(['/', '?', '#']).next().unwrap_or_default(),
    };
    let Some(to) = Address::parse(address) else {
        let has_brackets = address.starts_with('[');
        return Err(match address.matches(':').count() {
            2.. if !has_brackets => UnusableEndpoint {
                reason: "an IPv6 address needs brackets".to_owned(),
                remedy: "write it as http://[::1]:2379",
            },
            _ => unusable("it has no port"),
        });
    };
    let host = tls.server_name.clone().unwrap_or_else(|| to.name().to_owned());
    Ok(ParsedEndpoint { name: to.authority(), to: RemoteAddress::Address(to), is_secure, host })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for (text, host, authority) in [
            ("pi1:2379", "pi1", "pi1:2379"),
            (":2379", "localhost", "localhost:2379"),
            ("[::1]:2379", "::1", "[::1]:2379"),
            ("[fe80::1%25eth0]:2379", "fe80::1%eth0", "[fe80::1]:2379"),
            ("[fe80::1%eth0]:2379", "fe80::1%eth0", "[fe80::1]:2379"),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!((address.host.as_str(), address.port), (host, 2379), "{text}");
            assert_eq!(address.authority(), authority, "{text}");
        }
        for text in ["pi1", "pi1:", "pi1:port", "[::1:2379", "::1", "::1:2379", ""] {
            assert_eq!(Address::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_login_is_taken_out_of_a_url_and_decoded() {
        for (url, bare, login) in [
            (
                "https://me%40a.org:a%2Fb:c@d@pi1:1/x@y",
                "https://pi1:1/x@y",
                Some(("me@a.org", "a/b:c@d")),
            ),
            ("http://me:a/b@pi1:1", "http://pi1:1", Some(("me", "a/b"))),
            ("me@pi1:1", "pi1:1", Some(("me", ""))),
            ("http://pi1:1/a@b", "http://pi1:1/a@b", None),
            ("unix://@name", "unix://@name", None),
        ] {
            let login = login.map(|(user, password)| (user.to_owned(), password.to_owned()));
            assert_eq!(split_login(url), (bare.to_owned(), login));
        }
    }

    #[test]
    fn url_schemes_are_case_insensitive() {
        assert_eq!(scheme("HTTPS://Pi1:2379"), ("https".to_owned(), "Pi1:2379"));
        assert_eq!(scheme("pi1:2379"), (String::new(), "pi1:2379"));
    }
}
