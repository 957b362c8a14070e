//! The interface between a connection and the services: what serves requests, and what it knows of them.

use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Request;
use tokio::sync::watch;

use super::rewound::Rewound;
use crate::net::incoming::Incoming;
use crate::net::metered::{MeteredStream, TrafficMeter};
use crate::net::page::Answer;
use crate::net::tls::{Acceptor, ClientCertificate, Device, Stream};
use crate::telemetry::spans::LocalAddress;

/// Serves the requests of connections.
pub trait ConnectionHandler: Clone + Send + Sync + Unpin + 'static {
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
    pub remote_address: Option<IpAddr>,
    /// Counts the bytes of the connection.
    pub meter: TrafficMeter,
    /// Address of this member. None unless spans are recorded.
    pub local_address: Option<LocalAddress>,
}

/// The client of a request as the history names it. It grants no permission.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub address: Option<IpAddr>,
    pub certificate_name: Option<Arc<str>>,
}

impl ConnectionInfo {
    pub fn origin(&self) -> Origin {
        let certificate_name = self.certificate.as_ref().map(|it| it.common_name.clone());
        Origin { address: self.remote_address, certificate_name }
    }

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
    /// Its streams count towards [`STREAMS_MAX`](crate::limits::STREAMS_MAX).
    Client {
        /// Shortest time between two of its pings.
        ping_interval_min: Duration,
    },
    Member,
}

pub(super) type Socket = Rewound<MeteredStream<Stream>>;
pub(super) type ConnectionResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Returns when the server stops, or at once if it has stopped.
pub async fn wait_stopped(stop: &mut watch::Receiver<bool>) {
    // A dropped sender means that the server stops, too.
    let _ = stop.wait_for(|stop| *stop).await;
}
