//! Serves the accepted connections of a runtime, and passes their requests to the services.

mod authority;
mod frame_limits;
pub(super) mod frames;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod http1;
mod http2;
mod rewound;
mod write_coalescing;

use std::future::{pending, ready};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Request;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};

use self::frames::PREFACE;
pub use self::http2::AboveStreamLimit;
use self::rewound::Rewound;
use crate::limits;
use crate::net::metered::{MeteredStream, TrafficMeter};
use crate::net::page::Answer;
use crate::net::request_body::Incoming;
use crate::net::tls::{Acceptor, ClientCertificate, Device, Stream};
use crate::net::write_rate::WriteRate;
use crate::telemetry::spans::LocalAddress;

/// Serves the requests of connections.
pub trait ConnectionHandler: Clone + Send + Unpin + 'static {
    fn serve(&self, request: Request<Incoming>, info: &ConnectionInfo) -> Answer;

    /// Completes when the handler can decide on the requests of a device.
    fn look_up_device(&self, _device: Arc<Device>) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    /// Completes when the connection of a device has to be closed: at once, unless the handler serves
    /// devices.
    fn wait_revoked(&self, _device: Arc<Device>) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    /// Returns the traffic meter of a new connection.
    fn meter() -> TrafficMeter;
}

/// Properties of the connection that a request came from.
#[derive(Clone)]
pub struct ConnectionInfo {
    pub listener_config: Arc<ListenerConfig>,
    /// A listener with TLS may accept plain connections, too.
    pub is_tls: bool,
    /// Certificate that the client presented.
    pub certificate: Option<ClientCertificate>,
    /// Counts the bytes of the connection.
    pub meter: TrafficMeter,
    pub writes: WriteRate,
    /// Address of this member. None unless spans are recorded.
    pub local_address: Option<LocalAddress>,
}

impl ConnectionInfo {
    /// Set if the client's certificate is that of a device.
    pub fn device(&self) -> Option<&Arc<Device>> {
        self.certificate.as_ref()?.device.as_ref()
    }
}

/// Protocols and TLS settings of a listener.
pub struct ListenerConfig {
    pub protocols: ServedProtocols,
    pub tls: Option<Arc<Acceptor>>,
    /// With TLS: plain connections are accepted as well.
    pub allows_plaintext: bool,
}

/// Protocols and pages that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServedProtocols {
    /// All protocols and pages of the port's service.
    All,
    /// For clients: gRPC only, because the HTTP pages have their own listeners.
    Grpc,
    /// For clients: HTTP pages and the JSON gateway, no gRPC.
    Http,
    /// Metrics and health only.
    Metrics,
}

/// An accepted connection on its way to a runtime.
pub struct AcceptedConnection {
    pub stream: std::net::TcpStream,
    pub listener: Arc<ListenerConfig>,
    /// Counts the connection towards the limit of open connections.
    pub permit: OwnedSemaphorePermit,
}

/// Stream limit and keepalive settings of connections.
#[derive(Clone, Debug)]
pub struct ConnectionOptions {
    pub remote: Remote,
    pub streams_max: u32,
    /// Time between two pings of the server. `None`: it sends none.
    pub keepalive_interval: Option<Duration>,
    /// Time limit for the response to a ping of the server. `None`: no limit.
    pub keepalive_timeout: Option<Duration>,
}

/// The other side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// Its streams and windows count towards the budgets.
    Client {
        /// Shortest time between two of its pings.
        ping_interval_min: Duration,
    },
    Member,
}

/// Serves the connections of this runtime until `stop`, then waits for open requests to finish.
pub async fn serve<S>(
    mut connections: mpsc::UnboundedReceiver<AcceptedConnection>,
    services: S,
    options: ConnectionOptions,
    mut stop: watch::Receiver<bool>,
) where
    S: ConnectionHandler,
{
    let mut open = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            Some(accepted_connection) = connections.recv() => {
                open.spawn(connection(accepted_connection, services.clone(), options.clone(), stop.clone()));
            }
            Some(_) = open.join_next() => {}
            () = wait_stopped(&mut stop) => break,
        }
    }
    let drained = async { while open.join_next().await.is_some() {} };
    // Connections that are still open after the time limit, such as those of watchers, are closed.
    let _ = tokio::time::timeout(limits::DRAIN_TIMEOUT, drained).await;
}

async fn connection<S: ConnectionHandler>(
    accepted: AcceptedConnection,
    services: S,
    options: ConnectionOptions,
    mut stop: watch::Receiver<bool>,
) {
    let AcceptedConnection { stream, listener: listener_config, permit: _permit } = accepted;
    let peer = stream.peer_addr().ok().map(canonical);
    let local_address = LocalAddress::of(&stream);
    let stream = match TcpStream::from_std(stream) {
        Ok(stream) => stream,
        Err(error) => return log_end(peer, &error),
    };
    let (stream, certificate) = match &listener_config.tls {
        None => (Stream::Plain(stream), None),
        Some(tls) => match tls.accept(stream, peer, listener_config.allows_plaintext).await {
            Some(secured) => secured,
            None => return,
        },
    };
    let (meter, is_tls) = (S::meter(), !matches!(stream, Stream::Plain(_)));
    let mut stream = MeteredStream::new(stream, meter.clone());
    let info = ConnectionInfo {
        listener_config,
        is_tls,
        certificate,
        meter,
        writes: WriteRate::default(),
        local_address,
    };
    let first = match tokio::time::timeout(limits::PREFACE_TIMEOUT, preface(&mut stream)).await {
        Ok(Ok(first)) => first,
        Ok(Err(error)) => return log_end(peer, &error),
        Err(_) => {
            return log_end(peer, &io::Error::other("timed out waiting for the HTTP preface"));
        }
    };
    let revoked = match info.device() {
        None => Box::pin(pending()),
        Some(device) => {
            services.look_up_device(device.clone()).await;
            services.wait_revoked(device.clone())
        }
    };
    let is_http2 = first == PREFACE;
    let stream = Rewound::new(first, stream);
    // Boxed, so that a connection has the state of one protocol only.
    let served: BoxFuture<'_, ConnectionResult> = match is_http2 {
        true => Box::pin(http2::serve(stream, services, info, &options, &mut stop)),
        false => Box::pin(http1::serve(stream, services, info, &mut stop)),
    };
    let result = tokio::select! {
        biased;
        () = revoked => Err("its certificate is not valid".into()),
        result = served => result,
    };
    if let Err(error) = result {
        log_end(peer, &*error);
    }
}

/// Reads until it is known whether the client speaks HTTP/2.
async fn preface(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut first = Vec::with_capacity(PREFACE.len());
    while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
        let rest = (PREFACE.len() - first.len()) as u64;
        if (&mut *stream).take(rest).read_buf(&mut first).await? == 0 {
            break;
        }
    }
    Ok(first)
}

type Socket = Rewound<MeteredStream<Stream>>;
type ConnectionResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    }
}

/// Returns when the server stops, or at once if it has stopped.
pub async fn wait_stopped(stop: &mut watch::Receiver<bool>) {
    // A dropped sender means that the server stops, too.
    let _ = stop.wait_for(|stop| *stop).await;
}

fn log_end(peer: Option<SocketAddr>, error: &(dyn std::error::Error + 'static)) {
    tracing::debug!(?peer, "connection ended: {error}");
}
