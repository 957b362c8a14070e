//! Distributed tracing: a collector gets the same span of a call from kvd and etcd.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use harness::{Client, Node, NodeOptions, Target, WAIT_TIMEOUT, free_port, has_etcd};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use proto::etcdserverpb::RangeRequest;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::codegen::Service as _;
use tonic::{Request, Response, Status};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

/// A collector that passes on what it receives.
struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let _ = self.0.send(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// tonic's own server needs features that kvd lacks, so the tests could not reuse kvd's build.
async fn serve(listener: TcpListener, collector: TraceServiceServer<Collector>) {
    while let Ok((connection, _)) = listener.accept().await {
        let collector = collector.clone();
        let service = service_fn(move |request| collector.clone().call(request));
        let http = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(http.serve_connection(TokioIo::new(connection), service));
    }
}

fn texts(attributes: &[KeyValue]) -> BTreeMap<String, String> {
    let text = |it: &KeyValue| format!("{:?}", it.value.as_ref().and_then(|it| it.value.as_ref()));
    attributes.iter().map(|it| (it.key.clone(), text(it))).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A span as text, without times and its random ID, and the attributes of its resource.
fn described(span: &Span, resource: &[KeyValue]) -> String {
    let Span { trace_id, parent_span_id, name, kind, attributes, status, .. } = span;
    format!(
        "{} {} {name} {kind} {:?} {:?} {:?}",
        hex(trace_id),
        hex(parent_span_id),
        texts(attributes),
        status.clone().unwrap_or_default(),
        texts(resource)
    )
}

/// Starts a member, calls it with and without a trace, and returns the spans of the calls.
async fn spans(target: Target, client_port: u16) -> Vec<String> {
    let (sender, mut received) = mpsc::unbounded_channel();
    let address = (Ipv4Addr::LOCALHOST, free_port());
    let collector = TraceServiceServer::new(Collector(sender));
    let server = tokio::spawn(serve(TcpListener::bind(address).await.unwrap(), collector));
    let mut options = NodeOptions::new(target)
        .arg("--enable-distributed-tracing")
        .arg(format!("--distributed-tracing-address={}:{}", address.0, address.1))
        .arg("--distributed-tracing-service-name=store")
        .arg("--distributed-tracing-instance-id=n1")
        .env("OTEL_BSP_SCHEDULE_DELAY", "100");
    options.client_port = client_port;
    let node = Node::start(options).unwrap();
    let mut client = Client::connect(&node.endpoint()).await.unwrap();
    // The second call fails, and the last one belongs to no trace.
    for (key, parent) in [("a", true), ("", true), ("a", false)] {
        let mut request = Request::new(RangeRequest { key: key.into(), ..Default::default() });
        if parent {
            let value = format!("00-{TRACE}-{PARENT}-01").parse().unwrap();
            request.metadata_mut().insert("traceparent", value);
        }
        let _ = client.kv.range(request).await;
    }
    let mut found = Vec::new();
    while found.len() < 2 {
        let next = tokio::time::timeout(WAIT_TIMEOUT, received.recv()).await;
        for group in next.expect("spans arrive").unwrap().resource_spans {
            let resource = group.resource.unwrap_or_default().attributes;
            let spans = group.scope_spans.iter().flat_map(|scope| &scope.spans);
            let calls = spans.filter(|span| span.name == "etcdserverpb.KV/Range");
            found.extend(calls.map(|span| described(span, &resource)));
        }
    }
    drop(node);
    server.abort();
    found
}

#[tokio::test]
async fn calls_have_the_spans_of_etcd() {
    let port = free_port();
    let ours = spans(Target::Kvd, port).await;
    assert_eq!(ours.len(), 2, "{ours:?}");
    for part in [TRACE, PARENT, "OK", "store", "n1", "server.port"] {
        assert!(ours[0].contains(part), "{part} in {}", ours[0]);
    }
    assert!(ours[1].contains("INVALID_ARGUMENT"), "{}", ours[1]);
    if has_etcd() {
        assert_eq!(spans(Target::Etcd, port).await, ours);
    }
}
