//! Counts gRPC calls by their status codes, and the messages of streams.

use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Response};
use hyper::body::Frame;
use proto::{METHODS, MethodKind};
use tonic::body::Body;
use tonic::{Code, Status};

use super::instruments::{Buckets, Histogram};
use super::text::MetricsPage;
use crate::rpc::{RPCS, Rpc};

/// Counters of a gRPC method.
struct MethodCounts {
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    /// Only with `--metrics=extensive`.
    durations: Histogram,
}

static COUNTS: [MethodCounts; METHODS.len()] = [const {
    MethodCounts {
        started: AtomicU64::new(0),
        received: AtomicU64::new(0),
        sent: AtomicU64::new(0),
        handled: [const { AtomicU64::new(0) }; CODES.len()],
        durations: Histogram::new(Buckets::CALL),
    }
}; METHODS.len()];

/// gRPC status codes by number, in Go's spelling.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Index of a method in [`METHODS`].
#[derive(Clone, Copy)]
pub struct Method(usize);

impl Method {
    /// Finds a method by the path of a request. The methods that are called most come first.
    pub fn of(path: &str) -> Option<Method> {
        METHODS.iter().position(|method| method.path == path).map(Method)
    }

    pub fn rpc(self) -> &'static Rpc {
        &RPCS[self.0]
    }

    pub fn kind(self) -> MethodKind {
        METHODS[self.0].kind
    }

    /// Counts a call that begins, with the client's API version. A single request message counts as received.
    pub fn started(self, version: Option<&str>) {
        let unary = self.kind() != MethodKind::BidiStream;
        COUNTS[self.0].started.fetch_add(1, Relaxed);
        COUNTS[self.0].received.fetch_add(u64::from(unary), Relaxed);
        client_version(version, self.kind());
    }

    pub fn received(self, messages: u64) {
        COUNTS[self.0].received.fetch_add(messages, Relaxed);
    }

    /// Counts a call that has ended. `began` is set if its duration is measured.
    fn handled(self, code: Code, began: Option<Instant>) {
        let counts = &COUNTS[self.0];
        counts.handled[code as usize].fetch_add(1, Relaxed);
        if let Some(began) = began {
            counts.durations.record(began.elapsed());
        }
    }

    /// Counts a unary call that has ended. `took` is set if its duration is measured.
    pub fn ended(self, code: Code, took: Option<Duration>) {
        let counts = &COUNTS[self.0];
        counts.sent.fetch_add(u64::from(code == Code::Ok), Relaxed);
        counts.handled[code as usize].fetch_add(1, Relaxed);
        if let Some(took) = took {
            counts.durations.record(took);
        }
    }

    /// Counts a response that is about to be sent. A unary response counts as sent, and the
    /// messages of a stream are counted when they are sent.
    pub fn answered(self, response: Response<Body>, began: Option<Instant>) -> Response<Body> {
        let failed = code(response.headers());
        match (self.kind(), failed) {
            (MethodKind::Unary, code) => {
                self.ended(code.unwrap_or(Code::Ok), began.map(|began| began.elapsed()));
                response
            }
            (_, Some(code)) => {
                self.handled(code, began);
                response
            }
            _ => response.map(|body| counted_body(body, self, began)),
        }
    }
}

/// Returns the status code in the headers or trailers of a response, if there is one.
fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|status| Code::from_bytes(status.as_bytes()))
}

/// Returns the body of a stream's response, with its messages and its status code counted.
fn counted_body(body: Body, method: Method, began: Option<Instant>) -> Body {
    Body::new(CountedBody {
        body,
        method,
        began,
        ended: false,
        messages: MessageScanner::default(),
    })
}

struct CountedBody {
    body: Body,
    method: Method,
    began: Option<Instant>,
    ended: bool,
    messages: MessageScanner,
}

impl hyper::body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        let ended = match &polled {
            Poll::Pending => None,
            Poll::Ready(None) => Some(Code::Ok),
            Poll::Ready(Some(Err(status))) => Some(status.code()),
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    let sent = this.messages.scan(data);
                    COUNTS[this.method.0].sent.fetch_add(sent, Relaxed);
                }
                frame.trailers_ref().map(|trailers| code(trailers).unwrap_or(Code::Ok))
            }
        };
        if let Some(code) = ended.filter(|_| !this.ended) {
            this.ended = true;
            this.method.handled(code, this.began);
        }
        polled
    }
}

impl Drop for CountedBody {
    /// A stream that is dropped before its end was canceled by the client.
    fn drop(&mut self) {
        if !self.ended {
            self.method.handled(Code::Cancelled, self.began);
        }
    }
}

/// Number of client versions with separate counters. The last counter is for all other versions.
const VERSIONS_MAX: usize = 16;

/// Calls by client version, unary ones and streams.
static VERSIONS: [(OnceLock<String>, [AtomicU64; 2]); VERSIONS_MAX] =
    [const { (OnceLock::new(), [const { AtomicU64::new(0) }; 2]) }; VERSIONS_MAX];

const UNKNOWN_VERSION: &str = "unknown";

/// Counts a call of a client with this version. A new version takes the next free counter.
fn client_version(version: Option<&str>, kind: MethodKind) {
    let version = version.filter(|text| text.len() <= 32).unwrap_or(UNKNOWN_VERSION);
    let kind_index = usize::from(!matches!(kind, MethodKind::Unary));
    for (known, counts) in &VERSIONS[..VERSIONS_MAX - 1] {
        if known.get_or_init(|| version.to_owned()) == version {
            counts[kind_index].fetch_add(1, Relaxed);
            return;
        }
    }
    let (rest, counts) = &VERSIONS[VERSIONS_MAX - 1];
    rest.get_or_init(|| UNKNOWN_VERSION.to_owned());
    counts[kind_index].fetch_add(1, Relaxed);
}

/// Returns kind of call, version and count. Counts of 0 are left out, as in etcd.
pub fn versions() -> Vec<(&'static str, String, u64)> {
    let mut all: Vec<(&'static str, String, u64)> = Vec::new();
    for (version, counts) in &VERSIONS {
        let Some(version) = version.get() else { continue };
        for (kind, count) in ["unary", "stream"].into_iter().zip(counts) {
            let count = count.load(Relaxed);
            match all.iter_mut().find(|(k, v, _)| *k == kind && v == version) {
                Some((_, _, sum)) => *sum += count,
                None if count > 0 => all.push((kind, version.clone(), count)),
                None => {}
            }
        }
    }
    all
}

/// Finds the message boundaries in the bytes of a stream.
#[derive(Default)]
pub struct MessageScanner {
    header: [u8; 5],
    /// Received bytes of the header.
    header_bytes: usize,
    /// Missing bytes of the message.
    remaining: usize,
    /// Length of the message in bytes.
    length: usize,
}

impl MessageScanner {
    /// Returns the number of messages whose header ends in these bytes.
    pub fn scan(&mut self, mut bytes: &[u8]) -> u64 {
        let mut count = 0;
        while !bytes.is_empty() {
            if self.remaining > 0 {
                let skipped = self.remaining.min(bytes.len());
                self.remaining -= skipped;
                bytes = &bytes[skipped..];
                continue;
            }
            self.header[self.header_bytes] = bytes[0];
            self.header_bytes += 1;
            bytes = &bytes[1..];
            if self.header_bytes == self.header.len() {
                let [_, length @ ..] = self.header;
                self.remaining = u32::from_be_bytes(length) as usize;
                self.length = self.remaining;
                self.header_bytes = 0;
                count += 1;
            }
        }
        count
    }

    /// Returns the length in the last header.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Returns the received bytes of the incomplete message, its header included.
    pub fn unfinished(&self) -> usize {
        match self.remaining {
            0 => self.header_bytes,
            remaining => self.header.len() + self.length - remaining,
        }
    }
}

/// Writes the counters of all methods, including those that were never called, as in etcd.
pub fn write(text: &mut MetricsPage, extensive: bool) {
    type Read = fn(&MethodCounts) -> u64;
    let simple: [(&str, &str, Read); 3] = [
        ("grpc_server_started_total", "Number of started RPCs.", |c| c.started.load(Relaxed)),
        ("grpc_server_msg_received_total", "Number of messages received from clients.", |c| {
            c.received.load(Relaxed)
        }),
        ("grpc_server_msg_sent_total", "Number of messages sent to clients.", |c| {
            c.sent.load(Relaxed)
        }),
    ];
    for (name, help, read) in simple {
        text.family(name, "counter", help);
        for (method, counts) in METHODS.iter().zip(&COUNTS) {
            text.series(name, &labels(method), read(counts));
        }
    }
    let name = "grpc_server_handled_total";
    text.family(name, "counter", "Number of completed RPCs, by status code.");
    for (method, counts) in METHODS.iter().zip(&COUNTS) {
        for (code, count) in CODES.iter().zip(&counts.handled) {
            let [kind, service, method] = labels(method);
            text.series(name, &[("grpc_code", *code), method, service, kind], count.load(Relaxed));
        }
    }
    if extensive {
        let name = "grpc_server_handling_seconds";
        text.family(name, "histogram", "Latency of RPCs in seconds.");
        for (method, counts) in METHODS.iter().zip(&COUNTS) {
            text.distribution(name, &labels(method), &counts.durations);
        }
    }
}

fn labels(method: &proto::Method) -> [(&'static str, &'static str); 3] {
    let kind = match method.kind {
        MethodKind::Unary => "unary",
        MethodKind::ServerStream => "server_stream",
        MethodKind::BidiStream => "bidi_stream",
    };
    let (service, name) = method.path[1..].split_once('/').expect("a path has two parts");
    [("grpc_type", kind), ("grpc_service", service), ("grpc_method", name)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_at_any_read_size() {
        let mut bytes = Vec::new();
        for length in [0u8, 3, 1] {
            bytes.extend_from_slice(&[0, 0, 0, 0, length]);
            bytes.extend(std::iter::repeat_n(9, usize::from(length)));
        }
        for cut in 0..bytes.len() {
            let mut messages = MessageScanner::default();
            let (one, other) = bytes.split_at(cut);
            let begun = messages.scan(one);
            let ends = [0, 5, 13, 19];
            let last = ends.iter().rfind(|end| **end <= cut).unwrap();
            assert_eq!(messages.unfinished(), cut - last, "{cut}");
            assert_eq!(begun + messages.scan(other), 3, "{cut}");
        }
    }

    #[test]
    fn methods_are_found_by_their_path() {
        let method = Method::of("/etcdserverpb.KV/Put").unwrap();
        assert!(matches!(method.kind(), MethodKind::Unary));
        assert!(Method::of("/etcdserverpb.KV/Nothing").is_none());
        assert!(Method::of("/kvd.peer.Peer/Append").is_none());
    }
}
