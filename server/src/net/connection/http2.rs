//! Serves a connection with HTTP/2. hyper speaks the protocol, and each request is a task.
//!
//! ```text
//! socket ◀─▶ write_coalescing ◀─▶ frame_limits ◀─▶ authority ◀─▶ hyper ◀─▶ services
//! ```

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response};
use hyper::body::{Body as _, Frame, SizeHint};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::watch;
use tonic::Code;
use tonic::body::Body;

use super::authority::AuthorityRewriter;
use super::frame_limits::{FrameLimits, LimitedFrames};
use super::write_coalescing::coalesce_writes;
use super::{
    ConnectionHandler, ConnectionInfo, ConnectionOptions, ConnectionResult, Remote,
    ServedProtocols, Socket, wait_stopped,
};
use crate::limits::{self, H2_CONNECTION_WINDOW as WINDOW, H2_CONNECTION_WINDOW_MIN as WINDOW_MIN};
use crate::net::budget;
use crate::net::request_body::Incoming;

/// Extension of a request whose stream was opened above [`limits::STREAMS_MAX`]. The services refuse
/// such calls. They still serve pages, so that health checks work.
#[derive(Clone, Copy)]
pub struct AboveStreamLimit;

pub(super) async fn serve<S: ConnectionHandler>(
    stream: Socket,
    services: S,
    info: ConnectionInfo,
    options: &ConnectionOptions,
    stop: &mut watch::Receiver<bool>,
) -> ConnectionResult {
    let mut window = budget::WINDOWS.claim();
    let has_window = options.remote == Remote::Member || window.resize(WINDOW as usize).is_ok();
    let builder = builder(options, if has_window { WINDOW } else { WINDOW_MIN });
    let (stream, gathered) = coalesce_writes(stream);
    let stream = LimitedFrames::new(stream, frame_limits(options, &info));
    let stream = TokioIo::new(AuthorityRewriter::new(stream));
    let counts_streams = options.remote != Remote::Member;
    let service = service_fn(move |mut request: Request<hyper::body::Incoming>| {
        if counts_streams && budget::STREAMS.is_exceeded() {
            request.extensions_mut().insert(AboveStreamLimit);
        }
        answer(&services, request, &info)
    });
    let mut connection = pin!(builder.serve_connection(stream, service));
    let result = tokio::select! {
        result = gathered.drive(connection.as_mut()) => result,
        () = wait_stopped(stop) => {
            connection.as_mut().graceful_shutdown();
            gathered.drive(connection).await
        }
    };
    let _ = tokio::time::timeout(limits::LINGER_TIMEOUT, gathered.linger_close()).await;
    result
}

fn builder(options: &ConnectionOptions, window: u32) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_connection_window_size(window)
        .max_concurrent_streams(options.streams_max)
        // A client may cancel all its calls at once, and the default would end its connection for that.
        .max_pending_accept_reset_streams(options.streams_max as usize)
        .max_header_list_size(limits::H2_HEADER_LIST_BYTES_MAX)
        .keep_alive_interval(options.keepalive_interval)
        .keep_alive_timeout(options.keepalive_timeout.unwrap_or(limits::FOREVER));
    match options.remote {
        // Three streams whose data is not read leave a part of the window to the others.
        Remote::Client { .. } => builder
            .initial_stream_window_size(window / 4)
            .max_send_buf_size(limits::RESPONSE_CHUNK_BYTES),
        Remote::Member => builder
            .initial_stream_window_size(window / 2)
            .max_frame_size(limits::PEER_FRAME_BYTES_MAX as u32),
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

fn answer<S: ConnectionHandler>(
    services: &S,
    request: Request<hyper::body::Incoming>,
    info: &ConnectionInfo,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<S> {
    let (mut head, body) = request.into_parts();
    if let Some(Ok(host)) = head.uri.authority().map(|it| HeaderValue::from_str(it.as_str())) {
        head.headers.insert(HOST, host);
    }
    let (body, unread) = Incoming::with_unread_rest(body);
    let answer = services.serve(Request::from_parts(head, body), info);
    async move {
        let response = answer.await?;
        // hyper resets a stream whose request is not read to its end, and curl then drops the response.
        if let Some(Ok(mut rest)) = unread.map(|mut unread| unread.try_recv()) {
            let end = async {
                while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut rest).poll_frame(cx)).await {}
            };
            let _ = Box::pin(tokio::time::timeout(limits::LINGER_TIMEOUT, end)).await;
        }
        Ok(response.map(ResponseBody))
    }
}

/// Turns the error of a body into the code of a reset, because it may come within a message, where
/// clients accept no status.
struct ResponseBody(Body);

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        Pin::new(&mut self.0).poll_frame(cx).map_err(|status| match status.code() {
            // gRPC clients report the first as the same code. After the last, etcd's resume a watch.
            Code::ResourceExhausted => h2::Reason::ENHANCE_YOUR_CALM.into(),
            Code::DeadlineExceeded => h2::Reason::CANCEL.into(),
            _ => h2::Reason::INTERNAL_ERROR.into(),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
