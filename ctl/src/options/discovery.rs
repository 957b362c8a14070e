//! `--discovery-srv`: finds endpoints by the SRV records of a domain name, as in etcdctl.

use client::dns::{self, Target};

use crate::failure::{Exit, Failure};
use crate::print;

/// Parameters of the search.
pub(crate) struct Discovery<'a> {
    pub(crate) domain: &'a str,
    /// Distinguishes the clusters of one domain.
    pub(crate) name: &'a str,
    /// Accepts endpoints without TLS.
    pub(crate) insecure: bool,
}

/// Returns the endpoints of `_etcd-client-ssl._tcp` and `_etcd-client._tcp`.
pub(crate) fn endpoints(wanted: &Discovery<'_>) -> Result<Vec<String>, Failure> {
    find(wanted, dns::lookup)
}

fn find(
    wanted: &Discovery<'_>,
    lookup: impl Fn(&str) -> Result<Vec<Target>, String>,
) -> Result<Vec<String>, Failure> {
    let look_up = |service: &str| lookup(&dns::record_name(service, wanted.name, wanted.domain));
    let (secure, plain) = (look_up("etcd-client-ssl"), look_up("etcd-client"));
    if let (Err(secure), Err(plain)) = (&secure, &plain) {
        let message = format!("dns lookup errors: {secure} and {plain}");
        let advice = "check the SRV records of the domain, or list the members with --endpoints";
        return Err(Failure::new(Exit::Error, format!("{message}; {advice}")).etcdctl(message));
    }
    let url = |scheme: &str, at: Target| format!("{scheme}://{at}");
    let secure = secure.unwrap_or_default().into_iter().map(|at| url("https", at));
    let mut plain: Vec<String> =
        plain.unwrap_or_default().into_iter().map(|at| url("http", at)).collect();
    if !wanted.insecure {
        for endpoint in plain.drain(..) {
            print::note(&format!("ignoring discovered insecure endpoint {endpoint:?}"));
        }
    }
    Ok(secure.chain(plain).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the records of a domain with three members, one of them without TLS.
    fn lookup(name: &str) -> Result<Vec<Target>, String> {
        let target = |host: &str| Target { host: format!("{host}.example.com"), port: 2379 };
        match name {
            "_etcd-client-ssl-blue._tcp.example.com" => Ok(vec![target("a"), target("b")]),
            "_etcd-client-blue._tcp.example.com" => Ok(vec![target("c")]),
            _ => Err(format!("lookup {name}: no such host")),
        }
    }

    #[test]
    fn endpoints_are_found_by_srv_records() {
        let wanted = Discovery { domain: "example.com.", name: "blue", insecure: true };
        let secure = ["https://a.example.com:2379", "https://b.example.com:2379"];
        let all = [secure[0], secure[1], "http://c.example.com:2379"];
        assert_eq!(find(&wanted, lookup).unwrap(), all);
        let safe = Discovery { insecure: false, ..wanted };
        assert_eq!(find(&safe, lookup).unwrap(), secure);
        let none = Discovery { name: "red", ..safe };
        let line = find(&none, lookup).unwrap_err().line;
        let start = "kvctl: dns lookup errors: lookup _etcd-client-ssl-red._tcp.example.com";
        assert!(line.starts_with(start) && line.contains(": no such host and "), "{line}");
    }
}
