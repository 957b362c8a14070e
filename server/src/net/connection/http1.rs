//! Serves a connection with HTTP/1.

use std::future::poll_fn;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::TryFutureExt as _;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

use super::half_close::WatchedSocket;
use super::handler::{ConnectionHandler, ConnectionInfo, ConnectionResult, Socket, wait_stopped};
use super::websocket::{self, Upgrade};
use super::whole_frames::in_whole_frames;
use crate::limits;
use crate::net::incoming::Incoming;

/// Read buffer in bytes, and so the largest head of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Only the first request has a time limit. A limit between two requests would close a connection of a
/// pool while its next POST is under way, and no library repeats a POST.
pub(super) async fn serve<S: ConnectionHandler>(
    stream: Socket,
    services: S,
    info: ConnectionInfo,
    stop: &mut watch::Receiver<bool>,
) -> ConnectionResult {
    let has_request = &AtomicBool::new(false);
    let stream = &WatchedSocket::new(stream);
    let upgrade = &OnceLock::new();
    let service = service_fn(move |request: http::Request<_>| {
        has_request.store(true, Relaxed);
        stream.request_begins(request.uri());
        let answer = services.serve(request.map(Incoming::Http1), &info);
        answer.map_ok(move |mut response| {
            if let Some(accepted) = response.extensions_mut().remove::<Upgrade>() {
                upgrade.get_or_init(|| accepted);
            }
            in_whole_frames(response, stream)
        })
    });
    let mut connection = Builder::new()
        .half_close(true)
        .header_read_timeout(None)
        // Otherwise hyper may copy frames into a buffer that never shrinks.
        .writev(true)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream.clone()), service);
    let no_request = async {
        tokio::time::sleep(limits::PREFACE_TIMEOUT).await;
        if has_request.load(Relaxed) {
            std::future::pending::<()>().await;
        }
    };
    let result = tokio::select! {
        biased;
        result = poll_fn(|cx| connection.poll_without_shutdown(cx)) => result,
        () = stream.abandoned() => return Ok(()),
        () = no_request => return Err("timed out waiting for the first request".into()),
        () = wait_stopped(stop) => {
            Pin::new(&mut connection).graceful_shutdown();
            poll_fn(|cx| connection.poll_without_shutdown(cx)).await
        }
    };

    let unread = connection.into_parts().read_buf.to_vec();
    let call = upgrade.get().and_then(Upgrade::take).filter(|_| result.is_ok());
    let may_have_unread_bytes = result.is_err() || call.is_some();
    let result = match call {
        // Boxed, so that other connections do not carry its state.
        Some(call) => Box::pin(websocket::serve(stream, unread, call)).await,
        None => result.map_err(Into::into),
    };

    let mut stream = stream.clone();
    let closed = async {
        stream.shutdown().await?;
        // Closing the connection while received bytes are unread would reset it, and the client might
        // never see the last response.
        while may_have_unread_bytes && stream.read(&mut [0; 4096]).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = tokio::time::timeout(limits::LINGER_TIMEOUT, closed).await;
    result
}
