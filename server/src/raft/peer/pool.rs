//! Connections to the other members.
//!
//! Large transfers must not delay urgent messages, so there is a connection for each
//! [`PeerChannelKind`]. A connection is opened at its first use, to the peer URLs that are known at
//! that moment, and opened again after it broke.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::panics::lock;
use futures_util::TryFutureExt as _;
use hyper_util::rt::TokioIo;
use proto::peer::Identity;
use proto::peer::peer_client::PeerClient;
use proto::peer::reads_client::ReadsClient;
use store::mvcc::Member;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::metadata::MetadataMap;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::channel::{AbortHandle, MovedTo, PEER_URLS_HEADER, PeerChannel};
use crate::config::{PeerTimeouts, Url};
use crate::limits;
use crate::net::metered::{MeteredStream, TrafficMeter};
use crate::net::tls::{Connector, Stream};
use crate::raft::guards::incarnation::COPIED_DATA_DIR;
use crate::raft::guards::log_check::Acknowledged;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Time without data on a connection of another member before it is pinged, and the time limit for
/// the response. The connection of a member that lost power must not take up a place for hours.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(5);
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// HTTP/2 window for the responses of another member, in bytes.
const RESPONSE_WINDOW: u32 = 2 << 20;

/// Number of election timeouts for which the calls on a connection may wait without an answer to
/// any of them, before it is aborted.
const STALL_ELECTION_TIMEOUTS: u32 = 3;

/// A member that has responded at a URL that the operator has given.
pub struct FoundPeer {
    pub id: u64,
    pub url: String,
}

/// Identity of this member and of this process.
#[derive(Clone, Copy, Debug)]
pub struct LocalIdentity {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Log ID: a number made with this member's log. It shows that a member has lost its log.
    pub log: u64,
    /// Number made when the process started.
    pub incarnation: u64,
}

/// Purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PeerChannelKind {
    /// Entries of the log.
    Log,
    /// Heartbeats and votes.
    Heartbeat,
    Snapshot,
    /// All other calls, such as requests of this member's clients to the leader.
    Request,
}

/// Peer URLs of the members, from the member table or, before that is known here, from the
/// membership.
pub struct AddressBook {
    store_handle: Arc<StoreHandle>,
    /// URLs that are used until the member table has the member.
    bootstrap_urls: Mutex<BTreeMap<u64, Vec<String>>>,
    /// URLs that members have sent themselves or were found at, because the member table has others.
    moved: Mutex<BTreeMap<u64, Vec<String>>>,
    connector: Arc<Connector>,
}

impl AddressBook {
    pub fn new(store_handle: Arc<StoreHandle>, connector: Arc<Connector>) -> AddressBook {
        let (bootstrap_urls, moved) = Default::default();
        AddressBook { store_handle, bootstrap_urls, moved, connector }
    }

    /// Adds the URLs that a member had when it was added to the cluster.
    pub fn add_bootstrap_urls(&self, id: u64, peer_urls: &[String]) {
        lock(&self.bootstrap_urls).entry(id).or_insert_with(|| peer_urls.to_vec());
    }

    /// Returns the member table, or the founders until that is known here.
    pub fn members(&self) -> Vec<Member> {
        let members = self.store_handle.load().members();
        if !members.is_empty() {
            return members;
        }
        let founder = |(id, urls): (&u64, &Vec<String>)| Member {
            id: *id,
            peer_urls: urls.clone(),
            ..Member::default()
        };
        lock(&self.bootstrap_urls).iter().map(founder).collect()
    }

    fn urls(&self, id: u64) -> Vec<String> {
        if let Some(urls) = lock(&self.moved).get(&id) {
            return urls.clone();
        }
        let members = self.store_handle.load().members();
        match members.into_iter().find(|member| member.id == id) {
            Some(member) if !member.peer_urls.is_empty() => member.peer_urls,
            _ => lock(&self.bootstrap_urls).get(&id).cloned().unwrap_or_default(),
        }
    }

    async fn connect(&self, id: u64) -> io::Result<MeteredStream<Stream>> {
        let urls = self.urls(id);
        let stream = self.dial(id, urls.clone()).await?;
        if self.urls(id) != urls {
            return Err(io::Error::other("its peer URLs have changed meanwhile"));
        }
        Ok(MeteredStream::new(stream, TrafficMeter::of(&METRICS.raft.peer(id).traffic)))
    }

    /// Tries all URLs at once, because a wrong one may fail late, or never.
    async fn dial(&self, id: u64, urls: Vec<String>) -> io::Result<Stream> {
        let unknown = format!("no peer URL of member {id:x} is known");
        let mut failure = io::Error::new(io::ErrorKind::NotFound, unknown);
        let mut attempts = JoinSet::new();
        for url in urls {
            let connector = self.connector.clone();
            attempts.spawn(async move {
                let connected = match Url::parse(&url) {
                    Ok(url) => connector.connect(&url).await,
                    Err(what) => Err(io::Error::new(io::ErrorKind::InvalidInput, what)),
                };
                connected.map_err(|error| io::Error::new(error.kind(), format!("{url}: {error}")))
            });
        }
        while let Some(attempt) = attempts.join_next().await {
            match attempt.map_err(io::Error::other)? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

/// Timeouts of a connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionTimeouts {
    /// For connecting, and for silence before a ping is sent.
    silence: Duration,
    /// For the response to a ping.
    ping: Duration,
    /// For calls that wait without a response to any of them.
    stall: Duration,
}

impl ConnectionTimeouts {
    pub fn new(election_timeout: Duration, configured: PeerTimeouts) -> Self {
        Self {
            silence: election_timeout,
            ping: configured.read.unwrap_or(election_timeout),
            stall: configured.write.unwrap_or(STALL_ELECTION_TIMEOUTS * election_timeout),
        }
    }

    /// A ping waits behind the entries or the snapshot that were sent before it.
    fn ping_of(&self, kind: PeerChannelKind) -> Duration {
        match kind {
            PeerChannelKind::Log | PeerChannelKind::Snapshot => self.ping.max(PEER_PING_TIMEOUT),
            PeerChannelKind::Heartbeat | PeerChannelKind::Request => self.ping,
        }
    }
}

/// The connections of this member to its peers. Clones share them.
#[derive(Clone)]
pub struct PeerPool {
    me: LocalIdentity,
    address_book: Arc<AddressBook>,
    timeouts: ConnectionTimeouts,
    moved_to: MovedTo,
    open: Arc<Mutex<HashMap<(u64, PeerChannelKind), PeerChannel>>>,
    /// The connections whose last attempt to connect has failed, or has not ended yet.
    unconnected: Arc<Mutex<HashSet<(u64, PeerChannelKind)>>>,
    acknowledged: Arc<Mutex<HashMap<u64, Arc<Acknowledged>>>>,
}

impl PeerPool {
    pub fn new(
        me: LocalIdentity,
        address_book: Arc<AddressBook>,
        timeouts: ConnectionTimeouts,
        moved_to: MovedTo,
    ) -> PeerPool {
        let (open, unconnected, acknowledged) = Default::default();
        PeerPool { me, address_book, timeouts, moved_to, open, unconnected, acknowledged }
    }

    pub fn address_book(&self) -> &AddressBook {
        &self.address_book
    }

    /// Takes a member's URLs from the headers of its own request, which has them only if the member
    /// table has others.
    pub fn update_moved_urls(&self, id: u64, headers: &MetadataMap) {
        match headers.get(PEER_URLS_HEADER).and_then(|urls| urls.to_str().ok()) {
            Some(urls) => self.move_to(id, urls.split(',').map(str::to_owned).collect()),
            None => drop(lock(&self.address_book.moved).remove(&id)),
        }
    }

    /// Uses the URLs at which members are found, unless they have sent their own.
    pub async fn use_found_urls(self, mut found: mpsc::Receiver<FoundPeer>) {
        while let Some(FoundPeer { id, url }) = found.recv().await {
            if !lock(&self.address_book.moved).contains_key(&id) {
                self.move_to(id, vec![url]);
            }
        }
    }

    fn move_to(&self, id: u64, urls: Vec<String>) {
        if self.address_book.urls(id) == urls {
            return;
        }
        lock(&self.address_book.moved).insert(id, urls);
        self.disconnect(id);
    }

    /// Closes the connections to a member's outdated address. Another member may have that address now. It
    /// refuses each request, but keeps the connection.
    pub fn disconnect(&self, id: u64) {
        let open = lock(&self.open);
        open.iter().filter(|((to, _), _)| *to == id).for_each(|(_, channel)| channel.abort());
    }

    pub fn was_used(&self, id: u64, kind: PeerChannelKind) -> bool {
        lock(&self.open).contains_key(&(id, kind))
    }

    /// True if the last attempt to open this connection has not succeeded.
    pub fn cannot_connect(&self, id: u64, kind: PeerChannelKind) -> bool {
        lock(&self.unconnected).contains(&(id, kind))
    }

    /// Returns the connection to a member. Must be called on the runtime that will use it.
    pub fn to(&self, id: u64, kind: PeerChannelKind) -> PeerConnection {
        let channel = lock(&self.open)
            .entry((id, kind))
            .or_insert_with(|| self.new_channel(id, kind))
            .clone();
        let client = PeerClient::new(channel.clone())
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(usize::MAX);
        let acknowledged = lock(&self.acknowledged).entry(id).or_default().clone();
        PeerConnection {
            me: self.me,
            to: id,
            address_book: self.address_book.clone(),
            acknowledged,
            channel,
            client,
        }
    }

    fn new_channel(&self, id: u64, kind: PeerChannelKind) -> PeerChannel {
        let (address_book, abort_handle) = (self.address_book.clone(), AbortHandle::default());
        let (connector_abort, open) = (abort_handle.clone(), Arc::downgrade(&self.open));
        let was_connected = Arc::new(AtomicBool::new(false));
        let unconnected = self.unconnected.clone();
        let connector = tower::service_fn(move |_: http::Uri| {
            // The connection for heartbeats detects a lost peer earlier than the one for entries.
            if was_connected.swap(false, Relaxed)
                && kind == PeerChannelKind::Heartbeat
                && let Some(open) = open.upgrade()
                && let Some(entries) = lock(&open).get(&(id, PeerChannelKind::Log))
            {
                entries.abort();
            }
            let (address_book, abort_handle) = (address_book.clone(), connector_abort.clone());
            let was_connected = was_connected.clone();
            let unconnected = unconnected.clone();
            async move {
                // Beforehand, because a timeout drops this future.
                lock(&unconnected).insert((id, kind));
                let stream = address_book.connect(id).await?;
                lock(&unconnected).remove(&(id, kind));
                was_connected.store(true, Relaxed);
                io::Result::Ok(TokioIo::new(abort_handle.wrap(stream)))
            }
        });
        // A peer that is cut off does not close its connection. Pings detect it.
        let channel = Endpoint::from_static("http://member")
            .user_agent(super::channel::user_agent(self.me.member_id))
            .expect("letters and digits are fit for a header")
            .connect_timeout(self.timeouts.silence)
            .http2_keep_alive_interval(self.timeouts.silence)
            .keep_alive_timeout(self.timeouts.ping_of(kind))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(RESPONSE_WINDOW / 2)
            .initial_connection_window_size(RESPONSE_WINDOW)
            .connect_with_connector_lazy(connector);
        PeerChannel::new(channel, abort_handle, self.timeouts.stall, self.moved_to.clone())
    }
}

/// The connection to one member.
#[derive(Clone)]
pub struct PeerConnection {
    me: LocalIdentity,
    pub to: u64,
    address_book: Arc<AddressBook>,
    /// The last entry that the member has acknowledged, over any connection.
    pub acknowledged: Arc<Acknowledged>,
    pub channel: PeerChannel,
    pub client: PeerClient<PeerChannel>,
}

impl PeerConnection {
    pub fn reads_client(&self) -> ReadsClient<PeerChannel> {
        ReadsClient::new(self.channel.clone())
    }

    /// Identity for a request to this member. Every request needs one.
    pub fn identity(&self) -> Identity {
        let LocalIdentity { cluster_id, member_id, log, incarnation } = self.me;
        let to_log = self.address_book.store_handle.load().log_id_of(self.to);
        Identity { cluster_id, from: member_id, to: self.to, from_log: log, to_log, incarnation }
    }
}

/// Reason why a call to a member has no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The request was never sent.
    #[error("cannot connect: {0}")]
    NotSent(String),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The request may have been carried out.
    #[error("{0}")]
    Failed(String),
}

/// Waits for an answer, for `timeout` at most.
pub async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, CallError> {
    let call = call.map_ok(tonic::Response::into_inner).map_err(|status| failed(&status));
    within(timeout, call).await
}

/// The same for a call whose result is converted already.
pub async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    tokio::time::timeout(timeout, call).await.unwrap_or(Err(CallError::Timeout(timeout)))
}

/// Converts the error of a call. Stops the process if the other member refuses this one because it
/// was removed, has lost its log, or runs on a copied data directory.
pub fn failed(status: &Status) -> CallError {
    if status.code() == Code::PermissionDenied && status.message() == REMOVED {
        crate::stop::stop_removed_member();
    }
    if status.code() == Code::PermissionDenied && status.message() == LOST_LOG {
        crate::stop::exit_permanently(&crate::remedy::lost_log());
    }
    if status.code() == Code::PermissionDenied && status.message() == COPIED_DATA_DIR {
        crate::stop::exit_permanently(&crate::remedy::copied());
    }
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return CallError::NotSent(root_cause(error));
        }
        source = error.source();
    }
    // The message of a lost connection is only "transport error"; its source has the reason.
    let transport_error = std::error::Error::source(status);
    CallError::Failed(transport_error.map_or_else(|| status.message().to_owned(), root_cause))
}

/// Returns the message of the innermost error.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Error that a removed member gets from the others, as in etcd.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Error for a member that uses its old ID with another log.
pub const LOST_LOG: &str = "the member has already been bootstrapped with another log";
