//! Distributed tracing: a span for each gRPC call, with etcd's names and attributes, sent over OTLP.
//!
//! A call whose client sends `traceparent` belongs to the client's trace, and is recorded if that trace
//! is. Of the others, `--distributed-tracing-sampling-rate` per million are.

use std::net::{SocketAddr, TcpStream};
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http::{HeaderMap, Response};
use hyper::body::Frame;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    Span as _, SpanKind, Status as SpanStatus, Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, Span};
use proto::MethodKind;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::config::TracingConfig;

/// Clean shutdown: time limit for the last spans to reach their collector.
const SPANS_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Not set while tracing is off, which then costs one atomic read for a call.
static TRACER: OnceLock<SdkTracer> = OnceLock::new();

/// Sends the spans to the collector. Dropping it sends the last ones.
pub struct Exporter(SdkTracerProvider);

impl Exporter {
    /// Starts to record spans. The collector need not run yet.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn start(config: &TracingConfig) -> anyhow::Result<Exporter> {
        // The connection to the collector has its own thread, so that it never delays a client.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let entered = runtime.enter();
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(format!("http://{}", config.address))
            .build()
            .with_context(|| {
                format!(
                    "--distributed-tracing-address: \"{}\" is not an address; write host:port",
                    config.address
                )
            })?;
        drop(entered);
        std::thread::Builder::new()
            .name("kvd-spans".into())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        let id = config.instance_id.clone();
        let id = (!id.is_empty()).then(|| KeyValue::new("service.instance.id", id));
        let resource = Resource::builder_empty()
            .with_detector(Box::new(EnvResourceDetector::new()))
            .with_service_name(config.service_name.clone())
            .with_attributes(id)
            .build();
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource)
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.share))))
            .build();
        TRACER.get_or_init(|| provider.tracer("kvd"));
        tracing::info!(address = config.address, "distributed tracing setup enabled");
        Ok(Exporter(provider))
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        // The collector may be gone. That must not delay the end of the process for long.
        let _ = self.0.shutdown_with_timeout(SPANS_FLUSH_TIMEOUT);
    }
}

/// Address of this member on the connection of a call.
#[derive(Clone, Copy, Debug)]
pub struct LocalAddress(SocketAddr);

impl LocalAddress {
    /// Returns the address if spans are recorded. A Unix socket has none.
    pub fn of(stream: &TcpStream) -> Option<LocalAddress> {
        TRACER.get()?;
        let address = stream.local_addr().ok()?;
        Some(LocalAddress(SocketAddr::new(address.ip().to_canonical(), address.port())))
    }
}

/// Span of a gRPC call that has not ended.
pub struct CallSpan(Span);

impl CallSpan {
    /// Begins the span of a call. Returns None if the call is not recorded.
    pub fn start<T>(request: &http::Request<T>) -> Option<CallSpan> {
        let tracer = TRACER.get()?;
        let headers = HeaderExtractor(request.headers());
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &headers);
        let method = request.uri().path().trim_start_matches('/').to_owned();
        let mut attributes = vec![
            KeyValue::new("rpc.method", method.clone()),
            KeyValue::new("rpc.system.name", "grpc"),
        ];
        if let Some(LocalAddress(address)) = request.extensions().get() {
            attributes.push(KeyValue::new("server.address", address.ip().to_string()));
            attributes.push(KeyValue::new("server.port", i64::from(address.port())));
        }
        let span = tracer
            .span_builder(method)
            .with_kind(SpanKind::Server)
            .with_attributes(attributes)
            .start_with_context(tracer, &parent);
        span.is_recording().then_some(CallSpan(span))
    }

    /// Ends the span with a response. That of a stream ends with the stream.
    pub fn answered(self, response: Response<Body>, kind: MethodKind) -> Response<Body> {
        let status = Status::from_header_map(response.headers());
        if status.is_some() || kind == MethodKind::Unary {
            self.end(&status.unwrap_or_else(|| Status::ok("")));
            return response;
        }
        response.map(|body| Body::new(RecordedBody { body, span: Some(self) }))
    }

    fn end(mut self, status: &Status) {
        self.0.set_attribute(KeyValue::new("rpc.response.status_code", name(status.code())));
        if is_error_of_server(status.code()) {
            self.0.set_status(SpanStatus::error(status.message().to_owned()));
        }
        self.0.end();
    }
}

/// True if the server is at fault, and not the request.
fn is_error_of_server(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

/// Returns the name of a status code in the specification of gRPC.
fn name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

struct HeaderExtractor<'a>(&'a HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Body of a stream's response, with whose end the span ends.
struct RecordedBody {
    body: Body,
    span: Option<CallSpan>,
}

impl hyper::body::Body for RecordedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        let ended = match &polled {
            Poll::Pending => None,
            Poll::Ready(None) => Some(Status::ok("")),
            Poll::Ready(Some(Err(status))) => Some(status.clone()),
            Poll::Ready(Some(Ok(frame))) => frame.trailers_ref().and_then(Status::from_header_map),
        };
        if let Some(status) = ended
            && let Some(span) = this.span.take()
        {
            span.end(&status);
        }
        polled
    }
}

impl Drop for RecordedBody {
    /// Ends the span of a stream that the client has canceled.
    fn drop(&mut self) {
        if let Some(span) = self.span.take() {
            span.end(&Status::cancelled(""));
        }
    }
}
