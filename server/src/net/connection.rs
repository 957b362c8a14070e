//! Serves the accepted connections of a runtime, and passes their requests to the services.

use std::convert::Infallible;
use std::future::{pending, poll_fn, ready};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tonic::body::Body;

use crate::limits;
use crate::net::budget::{Budget, BudgetShare};
use crate::net::http2::{self, PREFACE, RequestHead, UnaryCall};
use crate::net::metered::{MeteredStream, TrafficMeter};
use crate::net::page::Answer;
use crate::net::request_body::Incoming;
use crate::net::rewound::Rewound;
use crate::net::tls::{Acceptor, ClientCertificate, Device, Stream};
use crate::net::write_rate::WriteRate;
use crate::telemetry::spans::LocalAddress;

/// Serves the requests of connections.
pub trait ConnectionHandler: Clone + Send + Unpin + 'static {
    fn serve(&self, request: Request<Incoming>, info: &ConnectionInfo) -> Answer;

    /// Begins a unary gRPC call whose body has arrived completely, at less cost than [`Self::serve`].
    /// Returns None if that has to serve it.
    fn serve_unary(
        &self,
        _head: &RequestHead,
        _body: &[u8],
        _info: &ConnectionInfo,
    ) -> Option<UnaryCall> {
        None
    }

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

/// Stream limit, keepalive and flow control settings of connections.
#[derive(Clone, Debug)]
pub struct ConnectionOptions {
    pub concurrent_streams_max: u32,
    /// Shortest time between two pings of a client. `None`: no limit.
    pub ping_interval_min: Option<Duration>,
    /// Time between two pings of the server. `None`: it sends none.
    pub keepalive_interval: Option<Duration>,
    /// Time limit for the response to a ping of the server. `None`: no limit.
    pub keepalive_timeout: Option<Duration>,
    /// Budget for the connection windows. `None`: every connection gets the largest window.
    pub window_budget: Option<&'static Budget>,
    /// Largest frame with data and without padding. `None`: 16 KiB. HTTP/2 announces one size for all
    /// frames, but members send no others that are larger, and such frames end the connection.
    pub data_frame_bytes_max: Option<usize>,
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
    let result = tokio::select! {
        biased;
        () = revoked => Err("its certificate is not valid".into()),
        result = async {
            if first == PREFACE {
                serve_http2(stream, services, info, &options, &mut stop).await
            } else {
                serve_http1(Rewound::new(first, stream), services, info, &mut stop).await
            }
        } => result,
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

type ConnectionResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

async fn serve_http2<S: ConnectionHandler>(
    stream: MeteredStream<Stream>,
    services: S,
    info: ConnectionInfo,
    options: &ConnectionOptions,
    stop: &mut watch::Receiver<bool>,
) -> ConnectionResult {
    let (window, _claimed) = claim_window(options.window_budget);
    let mut connection = http2::Connection::new(stream, services, info, options, window);
    Ok(connection.serve(wait_stopped(stop)).await?)
}

async fn serve_http1<S: ConnectionHandler>(
    stream: Rewound<MeteredStream<Stream>>,
    services: S,
    info: ConnectionInfo,
    stop: &mut watch::Receiver<bool>,
) -> ConnectionResult {
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HTTP1_HEADER_TIMEOUT)
        .max_buf_size(limits::HTTP1_BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), ConnectionService { services, info });
    let result = tokio::select! {
        result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => result,
        () = wait_stopped(stop) => {
            Pin::new(&mut connection).graceful_shutdown();
            poll_fn(|cx| connection.poll_without_shutdown(cx)).await
        }
    };
    let mut stream = connection.into_parts().io.into_inner();
    let closed = async {
        stream.shutdown().await?;
        if result.is_err() { read_to_end(&mut stream).await } else { Ok(()) }
    };
    let _ = tokio::time::timeout(limits::LINGER_TIMEOUT, closed).await;
    Ok(result?)
}

/// Reads until the client closes the connection. Closing it while received bytes are unread would
/// reset it, and the client might never see the last response.
pub async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    while stream.read(&mut [0; 4096]).await? > 0 {}
    Ok(())
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    }
}

/// The services and the HTTP/1 connection that calls them.
struct ConnectionService<S> {
    services: S,
    info: ConnectionInfo,
}

impl<S: ConnectionHandler> hyper::service::Service<Request<hyper::body::Incoming>>
    for ConnectionService<S>
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Answer {
        self.services.serve(request.map(Incoming::Http1), &self.info)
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

/// Returns the window of a new connection in bytes, and its part of the budget.
fn claim_window(windows: Option<&'static Budget>) -> (u32, Option<BudgetShare>) {
    let mut claim = windows.map(Budget::claim);
    let window = limits::H2_CONNECTION_WINDOW;
    let has_room = claim.as_mut().is_none_or(|claim| claim.resize(window as usize).is_ok());
    (if has_room { window } else { limits::H2_CONNECTION_WINDOW_MIN }, claim)
}
