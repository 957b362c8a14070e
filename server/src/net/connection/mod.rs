//! Serves the accepted connections of a runtime, and passes their requests to the services.

mod authority;
mod frame_limits;
pub(super) mod frames;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod half_close;
mod handler;
mod http1;
mod http2;
mod http2_call;
mod rewound;
mod stall;
pub mod websocket;
mod whole_frames;
mod windows;
mod write_coalescing;

use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};

use self::frames::PREFACE;
use self::handler::ConnectionResult;
pub use self::handler::{
    ConnectionHandler, ConnectionInfo, ConnectionOptions, ListenerConfig, Origin, Remote,
    ServedProtocols, wait_stopped,
};
pub use self::http2_call::AboveStreamLimit;
use self::rewound::Rewound;
use crate::limits;
use crate::net::metered::MeteredStream;
use crate::net::tls::Stream;
use crate::telemetry::spans::LocalAddress;

/// An accepted connection on its way to a runtime.
pub struct AcceptedConnection {
    pub stream: std::net::TcpStream,
    pub listener: Arc<ListenerConfig>,
    /// Counts the connection towards the limit of open connections.
    pub permit: OwnedSemaphorePermit,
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
    let remote_address = peer.map(|peer| peer.ip());
    let info = ConnectionInfo {
        listener_config,
        is_tls,
        certificate,
        remote_address,
        meter,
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

/// Converts an IPv4-mapped IPv6 address to IPv4.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    }
}

fn log_end(peer: Option<SocketAddr>, error: &(dyn std::error::Error + 'static)) {
    tracing::debug!(?peer, "connection ended: {error}");
}
