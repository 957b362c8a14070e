//! Resolves the host names of members, and remembers the last answer for each.
//!
//! A silent name server delays each lookup by seconds, which is longer than a connection attempt may take.
//! It may even run on this cluster. So a lookup outlives the attempt that began it, and the last addresses
//! are used while it is slow or fails. A prompt answer always wins, so a member that has moved is found.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use base::panics::lock;
use store::datadir::markers;
use tokio::sync::watch;
use tokio::time::Instant;

/// Age of a lookup from which on the last addresses are used instead of waiting for it.
const PROMPT_ANSWER_TIME: Duration = Duration::from_millis(200);

/// The ports are 0. Unlike an `IpAddr`, these keep the interface of a link-local address.
pub type KnownAddresses = BTreeMap<String, Vec<SocketAddr>>;

/// A process has one member, and all its runtimes connect to the others.
static HOSTS: Mutex<BTreeMap<String, Host>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Host {
    /// From the last lookup that has succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    failure: Option<String>,
    /// At most one at a time.
    lookup: Option<Lookup>,
}

#[derive(Clone)]
struct Lookup {
    began: Instant,
    /// The sender is dropped when the result is in [`HOSTS`].
    end: watch::Receiver<()>,
}

/// Returns the addresses of a host, or its last ones if the name servers are slow or fail.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }

    let Lookup { began, mut end } = begin_lookup(host)?;
    let _ = tokio::time::timeout_at(began + PROMPT_ANSWER_TIME, end.changed()).await;
    if with_host(host, |it| it.addresses.is_empty()) {
        let _ = end.changed().await;
    }

    let mut addresses = with_host(host, |it| match &it.failure {
        Some(why) if it.addresses.is_empty() => Err(io::Error::other(why.clone())),
        _ => Ok(it.addresses.clone()),
    })?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

fn with_host<T>(host: &str, access: impl FnOnce(&mut Host) -> T) -> T {
    access(lock(&HOSTS).entry(host.to_owned()).or_default())
}

/// Returns the lookup that is under way, or a new one.
fn begin_lookup(host: &str) -> io::Result<Lookup> {
    with_host(host, |state| {
        if let Some(lookup) = &state.lookup {
            return Ok(lookup.clone());
        }
        let (end_sender, end) = watch::channel(());
        let name = host.to_owned();
        // Not a blocking task, because a runtime waits for those when it ends.
        std::thread::Builder::new().name("kvd-resolver".into()).spawn(move || {
            let result = (name.as_str(), 0).to_socket_addrs().map(Vec::from_iter);
            with_host(&name, |state| state.finish_lookup(result));
            drop(end_sender);
        })?;
        Ok(state.lookup.insert(Lookup { began: Instant::now(), end }).clone())
    })
}

impl Host {
    fn finish_lookup(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.lookup = None;
        self.failure = result.as_ref().err().map(ToString::to_string);

        // Name servers rotate their records. That must not rewrite the file.
        if let Ok(found) = result
            && !(found.len() == self.addresses.len()
                && found.iter().all(|address| self.addresses.contains(address)))
        {
            self.addresses = found;
        }
    }
}

pub fn known_addresses() -> KnownAddresses {
    let hosts = lock(&HOSTS);
    let resolved = hosts.iter().filter(|(_, host)| !host.addresses.is_empty());
    resolved.map(|(name, host)| (name.clone(), host.addresses.clone())).collect()
}

/// Returns the addresses in [`markers::ADDRESSES`]. It is only a hint, so a damaged one counts as empty.
pub fn saved_addresses(data_dir: &Path) -> KnownAddresses {
    let json = std::fs::read(markers::ADDRESSES.path(data_dir)).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Begins with the addresses that the last process knew.
pub fn load(data_dir: &Path) {
    for (name, addresses) in saved_addresses(data_dir) {
        with_host(&name, |host| host.addresses = addresses);
    }
}
