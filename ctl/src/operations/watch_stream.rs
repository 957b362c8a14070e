//! The watch stream: many watchers on one gRPC stream, which is opened again when the connection
//! breaks.
//!
//! [`Watches`] stores the next revision of each watcher. After a break it connects to the next
//! endpoint and creates the watchers again from these revisions, so that no event is lost or
//! repeated.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::failure::{Failure, connection_error, server_text};
use crate::format::WatchBatch;
use crate::print;
use crate::session::{Connection, Session, is_token_error};

/// ID of a watcher, which stays the same across reconnects. IDs are in order of creation.
pub(crate) type WatcherId = usize;

/// Error with which a member without a leader ends watches that have the header `hasleader`.
const NO_LEADER: &str = "etcdserver: no leader";
/// Maximum size of the responses that are received and not processed yet. Above it, the server has
/// to wait.
const BYTES_AHEAD: usize = 64 << 20;
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(50);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Update for a watcher.
#[derive(Debug)]
pub(crate) enum WatchUpdate {
    Events(WatcherId, WatchBatch),
    Progress(WatchBatch),
    /// The watcher was canceled, for the reason in the text.
    Canceled(WatcherId, WatchBatch, String),
}

#[derive(Debug)]
pub(crate) struct Watches {
    session: Session,
    watchers: BTreeMap<WatcherId, Watcher>,
    last_id: WatcherId,
    stream: Option<Stream>,
    /// The end of the last stream, until its watchers are created again or canceled.
    lost: Option<LostStream>,
    /// A watcher that was rejected because of the stream's token, and the server's message.
    rejected: Option<(WatcherId, String)>,
    /// True once a server has answered. Before that, a break is an error, and the stream is not
    /// opened again, unless the member had no leader and another endpoint has one.
    established: bool,
}

#[derive(Debug)]
struct LostStream {
    status: Status,
    /// True if the break was reported to the user.
    is_reported: bool,
}

#[derive(Debug)]
struct Watcher {
    request: WatchCreateRequest,
    server_id: Option<i64>,
}

/// Part of `BYTES_AHEAD` that a response occupies until it is processed.
type BytesPermit = OwnedSemaphorePermit;

/// One gRPC stream. A task owns its receiving half, so that waiting for a response can be
/// cancelled.
#[derive(Debug)]
struct Stream {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: mpsc::UnboundedReceiver<(Result<WatchResponse, Status>, Option<BytesPermit>)>,
    /// Watchers whose creation was not answered yet. The answers have the same order.
    creating: VecDeque<WatcherId>,
}

impl Watches {
    pub(crate) fn new(session: Session) -> Self {
        let (watchers, established) = (BTreeMap::new(), false);
        let (stream, lost, rejected) = (None, None, None);
        Self { session, watchers, last_id: 0, stream, lost, rejected, established }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    pub(crate) fn add(&mut self, request: WatchCreateRequest) -> WatcherId {
        self.last_id += 1;
        self.watchers.insert(self.last_id, Watcher { request: request.clone(), server_id: None });
        let id = self.last_id;
        if let Some(stream) = self.stream() {
            stream.create(id, request);
        }
        id
    }

    /// Returns the stream, which is opened if there is none. `None` after a break: the new stream
    /// will create all watchers that exist then.
    fn stream(&mut self) -> Option<&mut Stream> {
        match self.lost {
            Some(_) => None,
            None => {
                Some(self.stream.get_or_insert_with(|| Stream::open(self.session.connection())))
            }
        }
    }

    /// Requests a progress notification, which all watchers receive.
    pub(crate) fn request_progress(&mut self) {
        if let Some(stream) = self.stream() {
            stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }

    /// Waits for the next updates. If the future is dropped while it waits, nothing is lost.
    pub(crate) async fn next(&mut self) -> Result<Vec<WatchUpdate>, Failure> {
        loop {
            let updates = if self.lost.is_some() {
                self.recover().await?
            } else if let Some((id, reason)) = self.rejected.clone() {
                self.retry_rejected(id, reason).await
            } else {
                let Some(stream) = &mut self.stream else {
                    // There was no request yet, so there will be no response.
                    return std::future::pending().await;
                };
                let ended = || (Err(Status::unavailable("the stream ended")), None);
                match stream.responses.recv().await.unwrap_or_else(ended).0 {
                    Ok(response) => {
                        self.established = true;
                        self.receive(response)
                    }
                    Err(status) => {
                        self.stream = None;
                        self.lost = Some(LostStream { status, is_reported: false });
                        Vec::new()
                    }
                }
            };
            if !updates.is_empty() {
                return Ok(updates);
            }
        }
    }

    fn receive(&mut self, response: WatchResponse) -> Vec<WatchUpdate> {
        let header = response.header.unwrap_or_default();
        if response.created {
            return self.created(response);
        }
        if response.canceled {
            let reason = cancel_text(&response);
            let batch = WatchBatch {
                header,
                events: Some(response.events),
                compact_revision: response.compact_revision,
                canceled: true,
            };
            let id = self.find(response.watch_id);
            return id.map(|id| self.remove(id, batch, reason)).into_iter().collect();
        }
        let progress = response.events.is_empty();
        let after = response.events.iter().filter_map(|event| event.kv.as_ref()?.parse().ok());
        let last = after.map(|kv| kv.mod_revision).max().unwrap_or(header.revision);
        let ids: Vec<WatcherId> = match self.find(response.watch_id) {
            Some(id) => vec![id],
            // A progress notification that was requested is for all watchers.
            None if progress => self.watchers.keys().copied().collect(),
            None => Vec::new(),
        };
        let to_update = |id| {
            let watcher = self.watchers.get_mut(&id)?;
            watcher.request.start_revision = watcher.request.start_revision.max(last + 1);
            let events = Some(response.events.clone());
            let batch = WatchBatch { header, events, ..WatchBatch::default() };
            Some(if progress {
                WatchUpdate::Progress(batch)
            } else {
                WatchUpdate::Events(id, batch)
            })
        };
        ids.into_iter().filter_map(to_update).collect()
    }

    fn created(&mut self, response: WatchResponse) -> Vec<WatchUpdate> {
        let id = self.stream.as_mut().and_then(|stream| stream.creating.pop_front());
        let Some(id) = id else { return Vec::new() };
        if response.canceled && is_token_error(&response.cancel_reason) {
            self.rejected = Some((id, response.cancel_reason));
            return Vec::new();
        }
        if response.canceled {
            let batch = WatchBatch { canceled: true, ..WatchBatch::default() };
            return vec![self.remove(id, batch, response.cancel_reason)];
        }
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.server_id = Some(response.watch_id);
            if watcher.request.start_revision == 0 {
                let now = response.header.map_or(0, |header| header.revision);
                watcher.request.start_revision = now + 1;
            }
        }
        Vec::new()
    }

    /// Handles a rejected token. A stream keeps its first token, so a new one needs a new stream.
    /// If there is no new token, the watcher is canceled.
    async fn retry_rejected(&mut self, id: WatcherId, reason: String) -> Vec<WatchUpdate> {
        let renewed = self.session.can_retry(&reason).await;
        self.rejected = None;
        if renewed {
            self.open_stream();
            return Vec::new();
        }
        vec![self.remove(id, WatchBatch { canceled: true, ..WatchBatch::default() }, reason)]
    }

    /// Opens a stream, and creates all watchers on it, each from its next revision.
    fn open_stream(&mut self) {
        let mut stream = Stream::open(self.session.connection());
        for (id, watcher) in &mut self.watchers {
            watcher.server_id = None;
            stream.create(*id, watcher.request.clone());
        }
        (self.stream, self.lost) = (Some(stream), None);
    }

    fn find(&self, server_id: i64) -> Option<WatcherId> {
        let mut watchers = self.watchers.iter();
        watchers.find(|(_, watcher)| watcher.server_id == Some(server_id)).map(|(id, _)| *id)
    }

    fn remove(&mut self, id: WatcherId, batch: WatchBatch, reason: String) -> WatchUpdate {
        self.watchers.remove(&id);
        WatchUpdate::Canceled(id, batch, reason)
    }

    /// Opens the stream again, or cancels all watchers if the server rejects them. If the future is
    /// dropped while it waits, the next call continues from there.
    async fn recover(&mut self) -> Result<Vec<WatchUpdate>, Failure> {
        let Some(status) = self.lost.as_ref().map(|lost| lost.status.clone()) else {
            return Ok(Vec::new());
        };
        let endpoint = self.session.endpoint().to_owned();
        let connection = connection_error(&status);
        // etcdctl ends if its member has no leader, even if another endpoint has one.
        let has_switched = status.message() == NO_LEADER && self.session.switch_endpoint().await;
        let is_transient = matches!(status.code(), Code::Unavailable | Code::Internal)
            && (has_switched || status.message() != NO_LEADER);
        if connection.is_none() && !is_transient {
            self.lost = None;
            let reason = server_text(&status);
            let ids: Vec<WatcherId> = self.watchers.keys().copied().collect();
            let canceled = || WatchBatch { canceled: true, ..WatchBatch::default() };
            return Ok(ids
                .into_iter()
                .map(|id| self.remove(id, canceled(), reason.clone()))
                .collect());
        }
        if !self.established && !has_switched {
            return Err(self.session.failure(&status).await);
        }
        let reason = connection.unwrap_or_else(|| status.message().to_owned());
        if self.lost.as_mut().is_some_and(|lost| !std::mem::replace(&mut lost.is_reported, true)) {
            print::kvctl_note(&format!("lost the watch at {endpoint} ({reason}); reconnecting"));
        }
        if !has_switched {
            self.reopen().await?;
        }
        print::kvctl_note(&format!("resumed the watch at {}", self.session.endpoint()));
        self.open_stream();
        Ok(Vec::new())
    }

    /// Tries all endpoints until one answers, or until the server rejects the user.
    async fn reopen(&mut self) -> Result<(), Failure> {
        let mut pause = RECONNECT_PAUSE_MIN;
        loop {
            tokio::time::sleep(pause).await;
            if self.session.reopen().await? {
                return Ok(());
            }
            pause = (pause * 2).min(RECONNECT_PAUSE_MAX);
        }
    }
}

/// Returns the reason why the server canceled a watch, in the words of Go's client.
fn cancel_text(response: &WatchResponse) -> String {
    if !response.cancel_reason.is_empty() {
        server_text(&Status::failed_precondition(response.cancel_reason.as_str()))
    } else if response.compact_revision != 0 {
        "etcdserver: mvcc: required revision has been compacted".to_owned()
    } else {
        "etcdserver: mvcc: required revision is a future revision".to_owned()
    }
}

impl Stream {
    /// Opens a stream. It reaches the server with the first request.
    fn open(connection: &Connection) -> Self {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let (incoming, responses) = mpsc::unbounded_channel();
        let mut client = connection.watch();
        tokio::spawn(async move {
            let mut request = Request::new(UnboundedReceiverStream::new(outgoing));
            // Makes a member without a leader return an error instead of staying silent.
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            let end = match client.watch(request).await {
                Ok(response) => receive_all(response.into_inner(), &incoming).await,
                Err(status) => status,
            };
            // The receiver is gone if the command has ended.
            let _ = incoming.send((Err(end), None));
        });
        Self { requests, responses, creating: VecDeque::new() }
    }

    fn create(&mut self, id: WatcherId, request: WatchCreateRequest) {
        self.creating.push_back(id);
        self.send(RequestUnion::CreateRequest(request));
    }

    /// Sends a request. The receiving half returns the error of a broken stream.
    fn send(&self, request: RequestUnion) {
        let _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }
}

/// Forwards responses until the stream ends, and returns the reason of the end.
async fn receive_all(
    mut responses: tonic::Streaming<WatchResponse>,
    to: &mpsc::UnboundedSender<(Result<WatchResponse, Status>, Option<BytesPermit>)>,
) -> Status {
    let permits = Arc::new(Semaphore::new(BYTES_AHEAD));
    loop {
        match responses.message().await {
            Ok(Some(response)) => {
                let bytes = response.encoded_len().min(BYTES_AHEAD) as u32;
                let permits = permits.clone().acquire_many_owned(bytes).await.ok();
                if to.send((Ok(response), permits)).is_err() {
                    return Status::cancelled("the command has ended");
                }
            }
            Ok(None) => return Status::unavailable("the server closed the stream"),
            Err(status) => return status,
        }
    }
}
