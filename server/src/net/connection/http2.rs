//! Serves a connection with HTTP/2. h2 speaks the protocol.
//!
//! ```text
//! socket ◀─▶ write_coalescing ◀─▶ frame_limits ◀─▶ authority ◀─▶ h2 ◀─▶ services
//! ```
//! This is h2 without hyper's server, because that fixes the [windows](super::windows) at the start. The task
//! of the connection also runs its calls, which saves a small read an eighth of its CPU time.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use super::authority::AuthorityRewriter;
use super::frame_limits::{FrameLimits, LimitedFrames};
use super::handler::{
    ConnectionHandler, ConnectionInfo, ConnectionOptions, ConnectionResult, Remote,
    ServedProtocols, Socket, wait_stopped,
};
use super::http2_call::call;
use super::windows::{CONNECTION_WINDOW_MIN, Windows, stream_window};
use super::write_coalescing::coalesce_writes;
use crate::limits;
use crate::net::PEER_FRAME_BYTES_MAX;

/// Bytes that h2 takes from the response to a client before it has written those before.
const SEND_BUFFER_BYTES: usize = 16 << 10;

pub(super) async fn serve<S: ConnectionHandler>(
    stream: Socket,
    services: S,
    info: ConnectionInfo,
    options: &ConnectionOptions,
    stop: &mut watch::Receiver<bool>,
) -> ConnectionResult {
    let (stream, gathered) = coalesce_writes(stream);
    let stream = AuthorityRewriter::new(LimitedFrames::new(stream, frame_limits(options, &info)));
    let served = async {
        let mut connection = builder(options).handshake(stream).await?;
        let pings = connection.ping_pong().expect("it is taken once");
        tokio::select! {
            biased;
            ended = serve_calls(connection, &services, &info, options, stop) => Ok(ended?),
            silent = keep_alive(pings, options, || gathered.reads()) => silent,
        }
    };
    let result = gathered.drive(pin!(served)).await;
    let _ = timeout(limits::LINGER_TIMEOUT, gathered.linger_close()).await;
    result
}

async fn serve_calls<S: ConnectionHandler>(
    mut connection: Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
    services: &S,
    info: &ConnectionInfo,
    options: &ConnectionOptions,
    stop: &mut watch::Receiver<bool>,
) -> Result<(), h2::Error> {
    let (mut calls, mut windows) = (FuturesUnordered::new(), Windows::new(options.remote));
    let mut stopped = pin!(wait_stopped(stop).fuse());
    poll_fn(|cx| {
        if stopped.poll_unpin(cx).is_ready() {
            connection.graceful_shutdown();
        }
        while let Poll::Ready(accepted) = connection.poll_accept(cx) {
            let Some((request, responder)) = accepted.transpose()? else {
                return Poll::Ready(Ok(()));
            };
            // tokio's budget is for the socket, whose reads would leave none to the calls.
            let upload = windows.upload_signal();
            let call = call(services, request, responder, info, options.remote, upload);
            calls.push(unconstrained(call));
        }
        while let Poll::Ready(Some(_)) = calls.poll_next_unpin(cx) {}
        if windows.adjust(&mut connection, calls.len()) {
            // h2 sends the change when it is polled.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

/// Pings the other side after an interval without reads. Returns an error if the response is late.
async fn keep_alive(
    mut pings: PingPong,
    options: &ConnectionOptions,
    reads: impl Fn() -> u64,
) -> ConnectionResult {
    let Some(interval) = options.keepalive_interval else { return pending().await };
    loop {
        let before = reads();
        sleep(interval).await;
        if reads() == before {
            let time_limit = options.keepalive_timeout.unwrap_or(limits::FOREVER);
            let answered = timeout(time_limit, pings.ping(Ping::opaque())).await;
            answered.map_err(|_| "timed out waiting for the response to a ping")??;
        }
    }
}

fn builder(options: &ConnectionOptions) -> Builder {
    let mut builder = Builder::new();
    builder
        .initial_connection_window_size(CONNECTION_WINDOW_MIN)
        .initial_window_size(stream_window(options.remote))
        .max_concurrent_streams(options.streams_max)
        // A client may cancel all its calls at once, and the default would end its connection for that.
        .max_pending_accept_reset_streams(options.streams_max as usize)
        .max_header_list_size(limits::H2_HEADER_LIST_BYTES_MAX);
    match options.remote {
        Remote::Client { .. } => builder.max_send_buffer_size(SEND_BUFFER_BYTES),
        Remote::Member => builder.max_frame_size(PEER_FRAME_BYTES_MAX as u32),
    };
    builder
}

/// Members have no limits, so that clients cannot make their connections close.
fn frame_limits(options: &ConnectionOptions, info: &ConnectionInfo) -> Option<FrameLimits> {
    let Remote::Client { ping_interval_min } = options.remote else { return None };
    // etcd serves such a port with Go's HTTP server, which does not limit pings.
    let is_exempt = info.is_tls && info.listener_config.protocols != ServedProtocols::Grpc;
    Some(FrameLimits {
        ping_interval_min: (!is_exempt).then_some(ping_interval_min),
        streams_max: options.streams_max as usize,
    })
}
