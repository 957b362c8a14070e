//! One stream of HTTP/2: passes its request to the services, and sends their response.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, DATE, HOST};
use http::{HeaderValue, Method, Request, Response};
use hyper::body::Body as _;
use tonic::Code;
use tonic::body::Body;

use super::frame_limits::is_above_stream_limit;
use super::handler::{ConnectionHandler, ConnectionInfo, Remote};
use crate::limits;
use crate::net::incoming::{Incoming, UploadSignal};

/// Extension of a request whose stream was opened above [`limits::STREAMS_MAX`]. The services refuse
/// such calls. They still serve pages, so that health checks work.
#[derive(Clone, Copy)]
pub struct AboveStreamLimit;

/// Ends when the response is sent, or the stream is reset.
pub(super) fn call<S: ConnectionHandler>(
    services: &S,
    request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
    info: &ConnectionInfo,
    remote: Remote,
    upload: UploadSignal,
) -> impl Future<Output = Result<(), h2::Error>> + use<S> {
    let (mut head, stream) = request.into_parts();
    if let Some(Ok(host)) = head.uri.authority().map(|it| HeaderValue::from_str(it.as_str())) {
        head.headers.insert(HOST, host);
    }
    if remote != Remote::Member && is_above_stream_limit() {
        head.extensions.insert(AboveStreamLimit);
    }
    let is_head = head.method == Method::HEAD;
    let (body, unread) =
        Incoming::of_http2(stream, head.headers.contains_key(CONTENT_LENGTH), upload);
    let answer = services.serve(Request::from_parts(head, body), info);
    async move {
        let Ok(response) = tokio::select! {
            biased;
            response = answer => response,
            reason = poll_fn(|cx| responder.poll_reset(cx)) => return Err(reason?.into()),
        };
        // h2 resets a stream whose request is not read to its end, and curl then drops the response.
        if let Some(Ok(rest)) = unread.map(|mut unread| unread.try_recv()) {
            let _ = Box::pin(tokio::time::timeout(limits::LINGER_TIMEOUT, skip(rest))).await;
        }
        let (mut head, body) = response.into_parts();
        // Only pages have a known length.
        if let Some(length @ 1..) = body.size_hint().exact() {
            let now = httpdate::fmt_http_date(SystemTime::now());
            head.headers.insert(DATE, now.try_into().expect("a date is ASCII"));
            head.headers.insert(CONTENT_LENGTH, length.into());
        }
        let is_complete = is_head || body.is_end_stream();
        let stream = responder.send_response(Response::from_parts(head, ()), is_complete)?;
        if is_complete { Ok(()) } else { send_body(stream, body).await }
    }
}

async fn skip(mut rest: RecvStream) {
    while let Some(Ok(data)) = rest.data().await {
        let _ = rest.flow_control().release_capacity(data.len());
    }
}

/// Takes the next frame from the body when the client has had room for the last.
async fn send_body(mut stream: SendStream<Bytes>, mut body: Body) -> Result<(), h2::Error> {
    loop {
        let next = poll_fn(|cx| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Ok(frame)),
            Poll::Pending => stream.poll_reset(cx).map(|reason| Err(h2::Error::from(reason?))),
        });
        let frame = match next.await? {
            None => return stream.send_data(Bytes::new(), true),
            Some(Ok(frame)) => frame,
            Some(Err(status)) => {
                stream.send_reset(reason_of(status.code()));
                return Ok(());
            }
        };
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(frame) => return stream.send_trailers(frame.into_trailers().unwrap_or_default()),
        };
        stream.reserve_capacity(1);
        poll_fn(|cx| poll_room(&mut stream, cx)).await?;
        if body.is_end_stream() {
            return stream.send_data(data, true);
        }
        stream.send_data(data, false)?;
    }
}

fn poll_room(stream: &mut SendStream<Bytes>, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
    while stream.capacity() == 0 {
        ready!(stream.poll_capacity(cx)).ok_or(Reason::CANCEL)??;
    }
    Poll::Ready(Ok(()))
}

/// The error of a body may come within a message, where clients accept no status.
fn reason_of(code: Code) -> Reason {
    match code {
        // gRPC clients report the first as the same code. After the last, etcd's resume a watch.
        Code::ResourceExhausted => Reason::ENHANCE_YOUR_CALM,
        Code::DeadlineExceeded => Reason::CANCEL,
        _ => Reason::INTERNAL_ERROR,
    }
}
