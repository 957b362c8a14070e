//! Discovery of the members of a new cluster: by the SRV records of a domain, or in a list that the
//! members write into another cluster.

use std::path::PathBuf;
use std::time::Duration;

use client::transport::{Keepalive, TlsOptions};

use super::settings::Settings;
use super::{Error, value};

/// Timeout for the response to a ping if the option is 0, as in gRPC for Go.
const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// Place where a new member finds the other members.
#[derive(Clone, Debug)]
pub enum Discovery {
    Dns(DnsDiscovery),
    Registry(Box<RegistryOptions>),
}

/// SRV records of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsDiscovery {
    pub domain: String,
    /// Distinguishes the clusters of one domain; may be empty.
    pub suffix: String,
}

/// List of members in another cluster, etcd's discovery service.
#[derive(Clone, Debug)]
pub struct RegistryOptions {
    pub endpoints: Vec<String>,
    /// Names the list, and takes the place of `--initial-cluster-token`.
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive: Keepalive,
    pub tls: TlsOptions,
    pub login: Option<Login>,
}

#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub password: String,
}

/// Without the password, because the configuration may be printed.
impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Discovery {
    /// Returns the option that turned the discovery on.
    pub fn option(&self) -> &'static str {
        match self {
            Discovery::Dns(_) => "--discovery-srv",
            Discovery::Registry(_) => "--discovery-endpoints",
        }
    }
}

/// Reads the options of the discovery. Returns None if there is none.
pub fn config(s: &Settings) -> Result<Option<Discovery>, Error> {
    let is_given = |name| s.given(name).is_some_and(|given| !given.text.is_empty());
    let methods = ["discovery-endpoints", "discovery-srv", "initial-cluster"];
    let given: Vec<&str> = methods.into_iter().filter(|name| is_given(name)).collect();
    if let [one, _, ..] = given[..] {
        let why = "multiple discovery or bootstrap flags are set";
        let remedy =
            "choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"";
        return Err(s.error(one, why, remedy));
    }
    for (one, other) in [
        ("discovery-token", "discovery-endpoints"),
        ("discovery-endpoints", "discovery-token"),
        ("discovery-srv-name", "discovery-srv"),
    ] {
        if is_given(one) && !is_given(other) {
            let why = format!("both --{one} and --{other} must be set");
            return Err(s.error(one, why, format!("add --{other}")));
        }
    }
    Ok(match given[..] {
        ["discovery-srv"] => Some(Discovery::Dns(DnsDiscovery {
            domain: s.text("discovery-srv").into(),
            suffix: s.text("discovery-srv-name").into(),
        })),
        ["discovery-endpoints"] => Some(Discovery::Registry(Box::new(registry(s)?))),
        _ => None,
    })
}

fn registry(s: &Settings) -> Result<RegistryOptions, Error> {
    let duration = |name| s.parse(name, value::duration);
    let endpoints: Vec<String> = s
        .text("discovery-endpoints")
        .split(',')
        .map(|word| client::transport::split_login(word.trim()).0)
        .collect();
    if endpoints.iter().any(String::is_empty) {
        let why = "must not contain empty endpoints";
        return Err(s.error("discovery-endpoints", why, "remove the surplus comma"));
    }
    Ok(RegistryOptions {
        endpoints,
        token: s.text("discovery-token").into(),
        dial_timeout: duration("discovery-dial-timeout")?,
        request_timeout: duration("discovery-request-timeout")?,
        keepalive: Keepalive {
            interval: duration("discovery-keepalive-time")?,
            timeout: match duration("discovery-keepalive-timeout")? {
                Duration::ZERO => KEEPALIVE_TIMEOUT_DEFAULT,
                timeout => timeout,
            },
        },
        tls: tls(s)?,
        login: login(s),
    })
}

/// As in etcd's client, certificates turn TLS on for endpoints without a scheme, even if
/// `--discovery-insecure-transport` has its default.
fn tls(s: &Settings) -> Result<TlsOptions, Error> {
    let path = |name| Some(s.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let (cacert, cert, key) =
        (path("discovery-cacert"), path("discovery-cert"), path("discovery-key"));
    for (given, missing, is_incomplete) in [
        ("discovery-cert", "discovery-key", cert.is_some() && key.is_none()),
        ("discovery-key", "discovery-cert", key.is_some() && cert.is_none()),
    ] {
        if is_incomplete {
            let why = format!("needs --{missing}, too");
            return Err(s.error(given, why, format!("add --{missing}")));
        }
    }
    let skip_verify = s.parse("discovery-insecure-skip-tls-verify", value::boolean)?;
    let is_plain = s.parse("discovery-insecure-transport", value::boolean)?;
    let by_default = !is_plain || skip_verify || cacert.is_some() || cert.is_some();
    Ok(TlsOptions { cacert, cert, key, skip_verify, server_name: None, by_default })
}

/// Returns the credentials. Without both a user and a password there are none, as in etcd.
fn login(s: &Settings) -> Option<Login> {
    let (user, password) = (s.text("discovery-user"), s.text("discovery-password"));
    let (user, password) = match password {
        "" => user.split_once(':')?,
        password => (user, password),
    };
    let is_complete = !user.is_empty() && !password.is_empty();
    is_complete.then(|| Login { user: user.into(), password: password.into() })
}
