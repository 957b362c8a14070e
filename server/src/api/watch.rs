//! The Watch service: connects a client's request stream to a subscription.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::vec;

use prost::Message;
use proto::codec::SizedCodec;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use proto::mvccpb::Event;
use store::Refusal;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic::{Status, Streaming};

#[cfg(test)]
mod tests;

use super::status;
use crate::auth::Client;
use crate::consensus::Unavailable;
use crate::limits::REQUEST_OVERHEAD_BYTES;
use crate::memory::{Reservation, TooManyRequests, WATCHERS};
use crate::net::messages;
use crate::watch::{self, Hub, Lane, Outgoing, Subscription};

/// Creates a response header of this member for a revision.
pub type Headers = Arc<dyn Fn(i64) -> ResponseHeader + Send + Sync>;

/// Creates a future that completes when this member has been without a leader for too long.
pub type LeaderLost = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// Checks if a client may create a watcher. `None`: it may, without a check.
pub type PermissionCheck =
    Arc<dyn Fn(&Client, &WatchCreateRequest) -> Option<PermissionFuture> + Send + Sync>;

type PermissionFuture = Pin<Box<dyn Future<Output = Result<(), Refusal>> + Send>>;

/// Requests of one stream that are handled before other tasks of the runtime run.
const REQUESTS_MAX: usize = 64;

/// Watch service of one client runtime. Its streams belong to that runtime's lane.
#[derive(Clone)]
pub struct WatchService {
    lane: Arc<Lane>,
    headers: Headers,
    leader_lost: LeaderLost,
    permission_check: PermissionCheck,
    /// Size in bytes above which responses are split for watchers that accept fragments, as in etcd.
    fragment_bytes: usize,
}

impl WatchService {
    /// To be called on the runtime that serves it: the lane's task is spawned there, and ends when
    /// the hub closes.
    pub fn new(
        hub: &Arc<Hub>,
        headers: Headers,
        leader_lost: LeaderLost,
        permission_check: PermissionCheck,
        request_bytes_max: usize,
    ) -> Self {
        let lane = Lane::new(hub);
        tokio::spawn(lane.clone().run());
        let fragment_bytes = request_bytes_max + REQUEST_OVERHEAD_BYTES;
        Self { lane, headers, leader_lost, permission_check, fragment_bytes }
    }

    /// Returns a watch within this process.
    pub fn subscribe(&self) -> Subscription {
        Subscription::new(&self.lane)
    }

    /// Serves `Watch/Watch`. tonic decodes the requests, and [`messages::response`] says why it does
    /// not encode the responses.
    pub fn serve(&self, request: http::Request<Body>) -> http::Response<Body> {
        let (head, body) = request.into_parts();
        let decoder = SizedCodec::<WatchResponse, WatchRequest>::default().decoder();
        // A request has the same limit as a fragment, as in etcd.
        let requests = Streaming::new_request(decoder, body, None, Some(self.fragment_bytes));
        messages::response(WatchStream {
            client: Client::new(&head.headers, &head.extensions),
            permission_check: self.permission_check.clone(),
            pending_check: None,
            requests: Some(requests),
            leader_lost: super::needs_leader(&head.headers).then(|| (self.leader_lost)()),
            subscription: Subscription::new(&self.lane),
            headers: self.headers.clone(),
            fragment_bytes: self.fragment_bytes,
            fragments: None,
        })
    }
}

/// Responses to one client. Polled only as fast as the client reads.
struct WatchStream {
    /// `None` once the client has closed its side of the stream. Its watchers continue.
    requests: Option<Streaming<WatchRequest>>,
    /// Set if the client requires a leader.
    leader_lost: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Credentials of the call. Watchers continue when permissions change, and new ones are checked
    /// with the same credentials.
    client: Client,
    permission_check: PermissionCheck,
    /// A watcher whose permission is being checked. Later requests wait for it.
    pending_check: Option<(WatchRequest, PermissionFuture, Reservation)>,
    subscription: Subscription,
    headers: Headers,
    fragment_bytes: usize,
    /// Remaining fragments of a response.
    fragments: Option<Fragments>,
}

impl Stream for WatchStream {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(fragment) = self.next_fragment() {
            return Poll::Ready(Some(Ok(fragment)));
        }
        if let Some(leader_lost) = &mut self.leader_lost
            && leader_lost.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Some(Err(status::unavailable(Unavailable::NoLeader))));
        }
        if let Err(status) = self.poll_requests(context) {
            return Poll::Ready(Some(Err(status)));
        }
        let Some(outgoing) = ready!(self.subscription.poll_response(context)) else {
            // With this code, clients try another member.
            return Poll::Ready(Some(Err(Status::unavailable("etcdserver: server stopped"))));
        };
        let response = self.complete(outgoing);
        Poll::Ready(Some(Ok(response)))
    }
}

impl WatchStream {
    /// Handles the requests that have arrived.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        let mut handled = 0;
        while self.subscription.has_room() {
            if self.poll_pending_check(context).is_pending() {
                break;
            }
            let Some(requests) = &mut self.requests else { break };
            if handled == REQUESTS_MAX {
                context.waker().wake_by_ref();
                break;
            }
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(request)) => self.handle_request(request?),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => break,
            }
            handled += 1;
        }
        Ok(())
    }

    fn handle_request(&mut self, request: WatchRequest) {
        let (check, bytes) = match &request.request_union {
            // A watcher with a negative start revision is refused without a check.
            Some(RequestUnion::CreateRequest(create)) if create.start_revision >= 0 => {
                ((self.permission_check)(&self.client, create), watch::bytes_of(create))
            }
            _ => (None, 0),
        };
        let Some(check) = check else { return self.subscription.handle(request) };
        // The pending check has a copy of the keys, so they count twice.
        let memory = WATCHERS.reservation();
        match memory.try_grow(2 * bytes) {
            Ok(()) => self.pending_check = Some((request, check, memory)),
            Err(TooManyRequests) => self.subscription.refuse(watch::TOO_MANY_REQUESTS),
        }
    }

    /// Ready when no permission is being checked.
    fn poll_pending_check(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some((_, check, _)) = &mut self.pending_check else { return Poll::Ready(()) };
        let allowed = ready!(check.as_mut().poll(context));
        let (request, ..) = self.pending_check.take().expect("it was there a moment ago");
        match allowed {
            Ok(()) => self.subscription.handle(request),
            Err(refusal) => self.subscription.refuse(&status::watch_refused(refusal)),
        }
        Poll::Ready(())
    }

    /// Fills in the header. If the response is too large, returns its first fragment and keeps the others.
    fn complete(&mut self, outgoing: Outgoing) -> WatchResponse {
        let Outgoing { mut response, fragment, .. } = outgoing;
        let revision = response.header.map_or(0, |header| header.revision);
        response.header = Some((self.headers)(revision));
        if !fragment || response.encoded_len() < self.fragment_bytes {
            return response;
        }
        let events = std::mem::take(&mut response.events).into_iter();
        self.fragments = Some(Fragments { template: response, events });
        self.next_fragment().expect("a response is split into at least one")
    }

    fn next_fragment(&mut self) -> Option<WatchResponse> {
        let fragment = self.fragments.as_mut()?.take(self.fragment_bytes);
        self.fragments.take_if(|_| !fragment.fragment);
        Some(fragment)
    }
}

/// The rest of a response that is split between its events.
struct Fragments {
    /// The response without events.
    template: WatchResponse,
    events: vec::IntoIter<Event>,
}

impl Fragments {
    /// Returns the next part. It is smaller than `bytes_max` or has one event. All parts but the last
    /// have `fragment` set.
    fn take(&mut self, bytes_max: usize) -> WatchResponse {
        let mut part = WatchResponse { fragment: true, ..self.template.clone() };
        let mut bytes = part.encoded_len();
        let fitting = self.events.as_slice().iter().take_while(|event| {
            bytes += watch::event_bytes(event);
            bytes < bytes_max
        });
        let count = fitting.count().max(1);
        part.events = self.events.by_ref().take(count).collect();
        part.fragment = self.events.len() > 0;
        part
    }
}
