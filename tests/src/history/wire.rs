//! Converts between gRPC messages and the checker's types. Makes one call each without retries, and
//! checks every byte.

use std::fmt;
use std::time::Duration;

use crate::Client;
use anyhow::{Context, Result, anyhow, bail, ensure};
use proto::EncodedKeyValue;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, ResponseOp, SnapshotRequest, TxnRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse, request_op, response_op,
};
use proto::mvccpb::event::EventType;
use tokio_stream::StreamExt as _;
use tonic::{Code, Response, Status, Streaming};

use crate::history::data::{
    ALL_KEYS, Entry, Event, FENCE, FilteredEvents, Guard, Key, Moment, Operation, Outcome,
    RangeWatch, Read, Revision, Value, Write, key_text, parse_key, range_end,
};

/// Time limit of a call. Only a paused server may take longer.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Status codes which prove that the server did not execute the call.
const REFUSALS: [Code; 4] =
    [Code::InvalidArgument, Code::ResourceExhausted, Code::FailedPrecondition, Code::OutOfRange];
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// etcd returns this error without a status code of its own.
const BUSY: &str = "etcdserver: too many requests";

/// The reason why a call has no valid answer.
#[derive(Clone, Debug)]
pub struct Failure {
    /// `None` if there was no response.
    pub code: Option<Code>,
    pub message: String,
    /// True if the response has data that no client has written.
    pub is_invalid: bool,
}

impl Failure {
    pub fn no_response(why: &str) -> Self {
        Self { code: None, message: why.to_owned(), is_invalid: false }
    }

    fn invalid_response(what: &anyhow::Error) -> Self {
        Self { code: None, message: format!("{what:#}"), is_invalid: true }
    }

    pub fn is_refusal(&self) -> bool {
        self.code.is_some_and(|code| REFUSALS.contains(&code)) || self.is_busy()
    }

    /// Returns true if the server was overloaded. A later attempt may succeed.
    pub fn is_busy(&self) -> bool {
        self.code.is_some() && self.message == BUSY
    }

    /// Returns true for etcd's error of writes above the space quota.
    pub fn is_no_space(&self) -> bool {
        self.code == Some(Code::ResourceExhausted) && self.message == NO_SPACE
    }

    pub fn is_future(&self) -> bool {
        self.code == Some(Code::OutOfRange) && self.message.contains("is a future revision")
    }

    pub fn is_compacted(&self) -> bool {
        self.code == Some(Code::OutOfRange) && self.message.contains("has been compacted")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(code) => write!(f, "{code:?}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for Failure {}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let (code, message) = (Some(status.code()), status.message().to_owned());
        Self { code, message, is_invalid: false }
    }
}

/// Returns true if a call has failed, as opposed to an answer that cannot be right.
pub fn is_failure(error: &anyhow::Error) -> bool {
    let failure = error.chain().find_map(|cause| cause.downcast_ref::<Failure>());
    failure.is_some_and(|failure| !failure.is_invalid)
}

/// Waits for the response, at most [`CALL_TIMEOUT`].
async fn with_timeout<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    in_time(call).await.map(Response::into_inner)
}

async fn in_time<T>(wait: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
    match tokio::time::timeout(CALL_TIMEOUT, wait).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(Failure::no_response(&format!("no answer in {CALL_TIMEOUT:?}"))),
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Sends a write and returns its outcome.
pub async fn send(client: &mut Client, write: &Write) -> Result<Outcome, Failure> {
    let (changed, header) = match (write.guard, write.operations.as_slice()) {
        (None, [Operation::Put { key, value }]) => {
            let answer = with_timeout(client.kv.put(put(*key, *value))).await?;
            (true, answer.header)
        }
        (None, [Operation::Delete { first, last }]) => {
            let answer = with_timeout(client.kv.delete_range(delete(*first, *last))).await?;
            (answer.deleted > 0, answer.header)
        }
        (guard, operations) => {
            let answer = with_timeout(client.kv.txn(transaction(guard, operations))).await?;
            let deleted = |op: &ResponseOp| match &op.response {
                Some(response_op::Response::ResponseDeleteRange(answer)) => answer.deleted > 0,
                _ => true,
            };
            (answer.succeeded && answer.responses.iter().any(deleted), answer.header)
        }
    };
    let at = revision(header);
    Ok(if changed { Outcome::Applied(at) } else { Outcome::Nothing(at) })
}

pub async fn compact(client: &mut Client, revision: i64, physical: bool) -> Result<(), Failure> {
    with_timeout(client.kv.compact(CompactionRequest { revision, physical })).await.map(drop)
}

/// Downloads a snapshot without keeping it; returns its size in bytes.
pub async fn snapshot(client: &mut Client) -> Result<usize, Failure> {
    let mut stream = with_timeout(client.maintenance.snapshot(SnapshotRequest {})).await?;
    let mut bytes = 0;
    while let Some(message) = in_time(stream.message()).await? {
        bytes += message.blob.len();
    }
    Ok(bytes)
}

fn put(key: Key, value: Value) -> PutRequest {
    PutRequest { key: key_text(key).into(), value: value.render(), ..PutRequest::default() }
}

fn delete(first: Key, last: Key) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key_text(first).into(),
        range_end: range_end(last).into(),
        ..DeleteRangeRequest::default()
    }
}

fn transaction(guard: Option<Guard>, operations: &[Operation]) -> TxnRequest {
    let compare = |guard: Guard| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key_text(guard.key).into(),
        target_union: Some(TargetUnion::ModRevision(guard.modified)),
        ..Compare::default()
    };
    let request = |operation: &Operation| RequestOp {
        request: Some(match *operation {
            Operation::Put { key, value } => request_op::Request::RequestPut(put(key, value)),
            Operation::Delete { first, last } => {
                request_op::Request::RequestDeleteRange(delete(first, last))
            }
        }),
    };
    TxnRequest {
        compare: guard.map(compare).into_iter().collect(),
        success: operations.iter().map(request).collect(),
        ..TxnRequest::default()
    }
}

/// Parameters of a read: both ends of the range included, at most `limit` keys, or all if it is 0.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    pub range: (Key, Key),
    pub at: Option<i64>,
    pub serializable: bool,
    pub limit: i64,
    pub floor: i64,
}

impl Query {
    /// A read that returns the newest revision and at most one key.
    pub fn newest() -> Self {
        Self { range: (FENCE, FENCE), at: None, serializable: false, limit: 1, floor: 0 }
    }
}

/// Reads a range. Also returns true if the limit was reached; the range of the read then ends with
/// the last key returned.
pub async fn read(client: &mut Client, query: Query) -> Result<(Read, bool), Failure> {
    let Query { range: (first, last), at, serializable, limit, floor } = query;
    let sent = Moment::now();
    let request = RangeRequest {
        key: key_text(first).into(),
        range_end: range_end(last).into(),
        revision: at.unwrap_or(0),
        serializable,
        limit,
        ..RangeRequest::default()
    };
    let answer = with_timeout(client.kv.range(request)).await?;
    let mut found = Vec::with_capacity(answer.kvs.len());
    for kv in &answer.kvs {
        found.push(entry(kv, true).map_err(|error| Failure::invalid_response(&error))?);
    }
    if answer.more && (limit == 0 || found.len() as i64 != limit) {
        let error = anyhow::anyhow!("`more` after {} keys, with the limit {limit}", found.len());
        return Err(Failure::invalid_response(&error));
    }
    let last = match (answer.more, found.last()) {
        (true, Some((key, _))) => *key,
        _ => last,
    };
    let revision = revision(answer.header);
    let is_linearizable = at.is_none() && !serializable;
    let (member, range, answered) = (None, (first, last), Moment::now());
    let read = Read { member, range, at, is_linearizable, sent, answered, floor, revision, found };
    Ok((read, answer.more))
}

/// Decodes a pair. That of a deletion has a key and a revision, and no value.
fn entry(encoded: &EncodedKeyValue, has_value: bool) -> Result<(Key, Entry)> {
    let kv = encoded.parse().context("a key-value pair that cannot be decoded")?;
    let Some(key) = parse_key(&kv.key) else {
        bail!("a key that no client wrote: {}", kv.key.escape_ascii());
    };
    let value = match has_value {
        true => Value::parse(&kv.value).ok_or_else(|| {
            let start = &kv.value[..kv.value.len().min(40)];
            let (key, start) = (key_text(key), start.escape_ascii());
            anyhow!("{key} holds {} bytes that no client wrote: {start}", kv.value.len())
        })?,
        false => Value { write: 0, operation: 0, bytes: 0 },
    };
    let (create, modified, version) = (kv.create_revision, kv.mod_revision, kv.version);
    Ok((key, Entry { value, create, modified, version }))
}

fn create((first, last): (Key, Key), start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key_text(first).into(),
        range_end: range_end(last).into(),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

/// Interval between the progress requests of a watch.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);

/// A watch that checks what etcd guarantees: revisions ascend and are complete, and nothing arrives
/// that a progress report has already covered.
pub struct Watcher {
    stream: Streaming<WatchResponse>,
    last: i64,
    /// Revision of the last event. Unlike `last`, it does not include progress reports.
    seen: i64,
}

pub enum WatchUpdate {
    Revisions(Vec<Revision>),
    /// The start revision is compacted. The number is the oldest revision that remains.
    Compacted(i64),
}

impl Watcher {
    pub async fn start(client: &mut Client, revision: i64) -> Result<Self> {
        Self::create(client, create(ALL_KEYS, revision)).await
    }

    /// Watches the range of `wanted`, with its filter and start revision.
    pub async fn start_range(client: &mut Client, wanted: &RangeWatch) -> Result<Self> {
        let filter = wanted.unwanted.map(|unwanted| match unwanted {
            FilteredEvents::Puts => FilterType::Noput.into(),
            FilteredEvents::Deletions => FilterType::Nodelete.into(),
        });
        let filters = filter.into_iter().collect();
        let request = WatchCreateRequest { filters, ..create(wanted.range, wanted.from) };
        Self::create(client, request).await
    }

    async fn create(client: &mut Client, create: WatchCreateRequest) -> Result<Self> {
        let revision = create.start_revision;
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let progress = || WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        };
        let progress =
            tokio_stream::iter(std::iter::repeat_with(progress)).throttle(PROGRESS_EVERY);
        // The request stream must stay open, because the server ends the watch with it.
        let requests = tokio_stream::once(request).chain(progress);
        let stream = with_timeout(client.watch.watch(requests)).await?;
        Ok(Self { stream, last: revision - 1, seen: revision - 1 })
    }

    /// The watch has received all events up to this revision.
    pub fn upto(&self) -> i64 {
        self.last
    }

    pub async fn next(&mut self) -> Result<WatchUpdate> {
        loop {
            let Some(answer) = self.stream.message().await.map_err(Failure::from)? else {
                return Err(Failure::no_response("the watch stream ended").into());
            };
            if answer.compact_revision > 0 {
                let (at, seen) = (answer.compact_revision, self.seen);
                ensure!(
                    at > seen,
                    "a watch that has seen {seen} was canceled by the compaction at {at}"
                );
                return Ok(WatchUpdate::Compacted(at));
            }
            // No client cancels a watcher, and all of their requests are valid.
            ensure!(!answer.canceled, "the watcher was canceled: {:?}", answer.cancel_reason);
            if !answer.events.is_empty() {
                return Ok(WatchUpdate::Revisions(self.revisions(&answer)?));
            }
            if !answer.created {
                self.last = self.last.max(revision(answer.header));
            }
        }
    }

    fn revisions(&mut self, answer: &WatchResponse) -> Result<Vec<Revision>> {
        let mut revisions: Vec<Revision> = Vec::new();
        for event in &answer.events {
            let is_put = event.r#type() == EventType::Put;
            let (key, entry) = entry(event.kv.as_ref().context("an event without a key")?, is_put)?;
            let number = entry.modified;
            let event = Event { key, put: is_put.then_some(entry) };
            match revisions.last_mut() {
                Some(last) if last.number == number => last.events.push(event),
                _ => {
                    let last = self.last;
                    ensure!(number > last, "the watch shows {number} after {last}");
                    (self.last, self.seen) = (number, number);
                    revisions.push(Revision { number, events: vec![event] });
                }
            }
        }
        Ok(revisions)
    }
}
