//! All listeners of a member, what each of them serves, and which runtime gets a connection.

use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::config::{Config, Url, build};
use crate::limits;
use crate::net::connection::{AcceptedConnection, ListenerConfig, ServedProtocols, wait_stopped};
use crate::net::listen::{self, BoundSocket, Listener, TcpOptions};
use crate::net::tls;

/// File descriptors reserved for the log, the engine, snapshots, other members and monitoring.
const FILES_RESERVED: u64 = 512;

/// Bound sockets, in the order of the [`distinct_addresses`] in the configuration.
pub struct BoundListeners {
    clients: Vec<BoundSocket>,
    http: Vec<BoundSocket>,
    metrics: Vec<BoundSocket>,
    pub peers: Vec<BoundSocket>,
}

/// Bound sockets with the protocols and TLS settings of each.
pub struct Listeners {
    pub clients: Vec<(BoundSocket, Arc<ListenerConfig>)>,
    pub metrics: Vec<(BoundSocket, Arc<ListenerConfig>)>,
    pub peers: Vec<(BoundSocket, Arc<ListenerConfig>)>,
}

impl BoundListeners {
    pub fn bind(config: &Config) -> anyhow::Result<BoundListeners> {
        let http = &config.http;
        let all = [&config.listen_client_urls, &config.listen_peer_urls];
        let all = all.into_iter().chain([&http.listen_client_http_urls, &http.listen_metrics_urls]);
        // A member from `kvd init` serves 127.0.0.1 even while the router withholds its address.
        let free_bind = config.join.pki_dir.is_some();
        let tcp = TcpOptions { free_bind, ..TcpOptions::new(config.reuse_port, all.flatten()) };
        let bind = |urls: &[Url], option| listen::bind(&distinct_addresses(urls), option, &tcp);
        Ok(BoundListeners {
            clients: bind(&config.listen_client_urls, "--listen-client-urls")?,
            http: bind(&http.listen_client_http_urls, "--listen-client-http-urls")?,
            metrics: bind(&http.listen_metrics_urls, "--listen-metrics-urls")?,
            peers: bind(&config.listen_peer_urls, "--listen-peer-urls")?,
        })
    }

    /// Returns further handles of the same sockets.
    pub fn duplicate(&self) -> std::io::Result<Self> {
        let all = |sockets: &[BoundSocket]| {
            sockets.iter().map(BoundSocket::duplicate).collect::<std::io::Result<Vec<_>>>()
        };
        let Self { clients, http, metrics, peers } = self;
        Ok(Self {
            clients: all(clients)?,
            http: all(http)?,
            metrics: all(metrics)?,
            peers: all(peers)?,
        })
    }

    pub fn configure(self, config: &Config, tls: &tls::TlsContexts) -> Listeners {
        let open =
            |bound: Vec<BoundSocket>, urls: &[Url], protocols, tls: &Option<Arc<tls::Acceptor>>| {
                let config_of = |address: &Url| {
                    let mut same_socket = urls.iter().filter(|url| needs_one_socket(url, address));
                    let is_tls = same_socket.clone().any(Url::is_tls);
                    let allows_plaintext = same_socket.any(|url| !url.is_tls());
                    let tls = tls.clone().filter(|_| is_tls);
                    Arc::new(ListenerConfig { protocols, tls, allows_plaintext })
                };
                let addresses = distinct_addresses(urls);
                bound.into_iter().zip(addresses.iter().map(config_of)).collect::<Vec<_>>()
            };
        let for_clients = match config.http.listen_client_http_urls.is_empty() {
            true => ServedProtocols::All,
            false => ServedProtocols::Grpc,
        };
        let mut clients = open(self.clients, &config.listen_client_urls, for_clients, &tls.clients);
        let http = &config.http.listen_client_http_urls;
        clients.extend(open(self.http, http, ServedProtocols::Http, &tls.clients));
        let metrics = &config.http.listen_metrics_urls;
        let peers = &config.listen_peer_urls;
        Listeners {
            clients,
            metrics: open(self.metrics, metrics, ServedProtocols::Metrics, &tls.clients),
            peers: open(self.peers, peers, ServedProtocols::All, &tls.members),
        }
    }
}

/// Returns each address once: a port may be configured with and without TLS.
fn distinct_addresses(urls: &[Url]) -> Vec<Url> {
    let mut addresses: Vec<Url> = Vec::new();
    for url in urls {
        if !addresses.iter().any(|address| needs_one_socket(address, url)) {
            addresses.push(url.clone());
        }
    }
    addresses
}

/// True if one socket serves both URLs. Different URLs with port 0 get different ports.
fn needs_one_socket(one: &Url, other: &Url) -> bool {
    match one.listen_address().is_some_and(|address| address.port() == 0) {
        true => one == other,
        false => build::is_same_socket(one, other),
    }
}

/// Distributes connections to the runtimes in turn.
#[derive(Clone)]
pub struct ConnectionDispatcher {
    pub runtimes: Vec<mpsc::UnboundedSender<AcceptedConnection>>,
    /// Limits the number of open connections.
    pub permits: Arc<Semaphore>,
    pub stop: watch::Receiver<bool>,
}

impl ConnectionDispatcher {
    /// Returns a dispatcher to the same runtimes, whose connections are counted separately.
    pub fn with_own_limit(&self, connections_max: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(connections_max)), ..self.clone() }
    }

    pub fn accept_all(&self, open: Vec<(BoundSocket, Arc<ListenerConfig>)>) -> std::io::Result<()> {
        for (bound, config) in open {
            tokio::spawn(self.clone().accept(bound.listen()?, config));
        }
        Ok(())
    }

    /// Accepts connections until `stop`. At the limit of open connections, new ones wait until
    /// another is closed, as in etcd.
    async fn accept(self, listener: Listener, config: Arc<ListenerConfig>) {
        let Self { runtimes, permits, mut stop } = self;
        let mut next = 0;
        let accept_next = async || {
            // The semaphore is never closed.
            let permit = permits.clone().acquire_owned().await;
            let permit = permit.map_err(std::io::Error::other)?;
            Ok::<_, std::io::Error>((listener.accept().await?, permit))
        };
        loop {
            let accepted = tokio::select! {
                accepted = accept_next() => accepted,
                () = wait_stopped(&mut stop) => return,
            };
            let (stream, permit) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Most likely the process has no free file descriptors. Connections that close
                    // free some.
                    tracing::warn!("cannot accept a connection: {error}");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let connection = AcceptedConnection { stream, listener: config.clone(), permit };
            // A runtime is gone only when the process stops.
            let _ = runtimes[next % runtimes.len()].send(connection);
            next += 1;
        }
    }
}

/// Raises the limit of open files to the maximum, and returns the number of client connections that
/// it allows. They must not use up the file descriptors that the log needs for its next segment.
pub fn max_client_connections() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If this fails, the present limit stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let left = files.saturating_sub(FILES_RESERVED).max(files / 2);
    usize::try_from(left).unwrap_or(usize::MAX).min(limits::CONNECTIONS_MAX)
}
