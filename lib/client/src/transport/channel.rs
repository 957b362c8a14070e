//! gRPC channel whose errors contain the TLS error if HTTP/2 only reports that the connection was
//! closed, and the byte stream below HTTP/2, over TCP or a Unix socket, with or without TLS.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use base::panics;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::transport;
use tower::{BoxError, Service};

use crate::transport::address::RemoteAddress;
use crate::transport::{proxy, root_cause, tls};

/// A gRPC channel to one endpoint.
#[derive(Clone, Debug)]
pub struct Channel {
    pub(crate) inner: transport::Channel,
    pub(crate) tls_errors: TlsErrors,
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(|error| with_tls_reason(error, &self.tls_errors))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (call, tls_errors) = (self.inner.call(request), self.tls_errors.clone());
        Box::pin(async move { call.await.map_err(|error| with_tls_reason(error, &tls_errors)) })
    }
}

fn with_tls_reason(error: transport::Error, tls_errors: &TlsErrors) -> BoxError {
    let reason = root_cause(&error);
    let is_unspecific =
        reason == "connection closed" || reason.starts_with("operation was canceled");
    match tls_errors.last().filter(|_| is_unspecific) {
        Some(reason) => reason.into(),
        None => error.into(),
    }
}

/// Opens connections to a server.
#[derive(Clone)]
pub(crate) struct EndpointConnector {
    pub(crate) to: RemoteAddress,
    /// The connector, and the name that the server's certificate must be for.
    pub(crate) tls: Option<(TlsConnector, ServerName<'static>)>,
    pub(crate) tls_errors: TlsErrors,
}

/// The TLS error of a connection that broke. A server rejects a client's certificate only after the
/// handshake is complete for the client, and HTTP/2 may then only report that the connection was
/// closed.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsErrors(Arc<Mutex<Option<String>>>);

impl TlsErrors {
    fn last(&self) -> Option<String> {
        panics::lock(&self.0).clone()
    }

    fn record(&self, reason: Option<String>) {
        *panics::lock(&self.0) = reason;
    }
}

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection, and the server's certificate if there is TLS.
pub(crate) struct OpenedStream {
    pub(crate) stream: TokioIo<TlsErrorRecorder>,
    pub(crate) certificate: Option<CertificateDer<'static>>,
}

impl EndpointConnector {
    pub(crate) async fn open(self) -> io::Result<OpenedStream> {
        let plain: Box<dyn ByteStream> = match self.to {
            RemoteAddress::Address(address) => {
                let stream = proxy::connect(&address).await?;
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
            RemoteAddress::Socket(path) => Box::new(UnixStream::connect(path).await?),
        };
        let errors = self.tls_errors;
        // The error of an earlier connection does not apply to this one.
        errors.record(None);
        let Some((connector, name)) = self.tls else {
            let stream = TokioIo::new(TlsErrorRecorder { bytes: plain, errors });
            return Ok(OpenedStream { stream, certificate: None });
        };
        let secured = connector.connect(name, plain).await?;
        let chain = secured.get_ref().1.peer_certificates();
        let certificate = chain.and_then(|chain| chain.first().cloned());
        let stream = TokioIo::new(TlsErrorRecorder { bytes: Box::new(secured), errors });
        Ok(OpenedStream { stream, certificate })
    }
}

/// A connection that stores the TLS error with which it breaks.
pub(crate) struct TlsErrorRecorder {
    bytes: Box<dyn ByteStream>,
    errors: TlsErrors,
}

impl AsyncRead for TlsErrorRecorder {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { bytes, errors } = self.get_mut();
        let polled = Pin::new(bytes).poll_read(cx, buffer);
        if let Poll::Ready(Err(error)) = &polled
            && let Some(reason) = tls::error_reason(error)
        {
            errors.record(Some(reason));
        }
        polled
    }
}

impl AsyncWrite for TlsErrorRecorder {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().bytes).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().bytes).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().bytes).poll_shutdown(cx)
    }
}
