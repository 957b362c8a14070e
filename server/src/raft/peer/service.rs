//! gRPC service for the other members: replication, votes, snapshots and forwarded requests.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendError};
use proto::peer::snapshot_piece::Piece;
use proto::peer::{self, peer_server};
use store::LogId;
use store::mutants::{Bug, injected};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use super::append_window::AppendWindow;
use super::install::Installer;
use super::pool::{LOST_LOG, LocalIdentity, PeerPool, REMOVED};
use super::{snapshot_transfer, wire};
use crate::lease::{self, PendingLeaseRequest};
use crate::raft::context::RaftContext;
use crate::raft::guards::corruption;
use crate::raft::guards::incarnation::COPIED_DATA_DIR;
use crate::raft::guards::log_check::{Contradiction, LogCheck};
use crate::raft::membership::{change, transfer};
use crate::raft::node::{RaftNode, read_state};
use crate::raft::proposals::forward;
use crate::raft::read::confirmation::{self, Requester};
use crate::raft::read::index;
use crate::raft::types::Types;
use crate::storage::snapshots::Snapshots;
use crate::storage::store_handle::StoreHandle;
use crate::telemetry::metrics::METRICS;

/// Delay before a process exits because of another member's request, so that its response is sent
/// first.
const EXIT_DELAY: Duration = Duration::from_millis(100);

/// Implementation of [`peer_server::Peer`].
#[derive(Clone)]
pub struct PeerService {
    raft: RaftNode,
    context: RaftContext,
    pool: PeerPool,
    me: LocalIdentity,
    snapshots: Arc<Snapshots>,
    installer: Installer,
    /// To the lease task.
    leases: mpsc::UnboundedSender<PendingLeaseRequest>,
    /// Numbers the snapshot files that are received.
    received: Arc<AtomicU64>,
    log_check: LogCheck,
    append_window: AppendWindow,
    /// Time until which requests for votes wait, except those of a leadership transfer.
    votes_from: Instant,
    /// True if the process is about to end.
    is_stopping: Arc<AtomicBool>,
}

type Answer<T> = Result<Response<T>, Status>;

fn malformed(what: impl Into<String>) -> Status {
    Status::invalid_argument(what)
}

fn stopped(fatal: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("consensus stopped: {fatal}"))
}

impl PeerService {
    pub fn new(
        raft: &RaftNode,
        context: &RaftContext,
        pool: &PeerPool,
        me: LocalIdentity,
        snapshots: Arc<Snapshots>,
        leases: mpsc::UnboundedSender<PendingLeaseRequest>,
        log_check: LogCheck,
    ) -> PeerService {
        // A log that lost its newest entries must not vote. The pause gives a leader time to send
        // what this log should hold. No other member campaigns so soon after it has lost its
        // leader.
        let pause = if log_check.has_entries() {
            context.election_timeout * 3 / 10
        } else {
            Duration::ZERO
        };
        let votes_from = Instant::now() + pause;
        let (received, is_stopping) = Default::default();
        let log = log_check.log().clone();
        let installer = Installer::new(raft.clone(), snapshots.clone(), log);
        PeerService {
            raft: raft.clone(),
            context: context.clone(),
            pool: pool.clone(),
            me,
            snapshots,
            installer,
            leases,
            received,
            log_check,
            append_window: AppendWindow::new(),
            votes_from,
            is_stopping,
        }
    }

    /// The store in use, which has the member table.
    pub fn store_handle(&self) -> Arc<StoreHandle> {
        self.context.store_handle.clone()
    }

    /// Checks that a request is for this member of this cluster, and that its sender was not
    /// removed, still has its log and is no copy of a member. Returns the sender's ID.
    pub fn check(&self, identity: Option<peer::Identity>) -> Result<u64, Status> {
        let identity = identity.ok_or_else(|| malformed("it has no member ID"))?;
        if self.is_stopping.load(Ordering::Relaxed) {
            return Err(Status::unavailable("this member is about to stop"));
        }
        let LocalIdentity { cluster_id, member_id, log, .. } = self.me;
        if identity.cluster_id != cluster_id {
            return Err(Status::failed_precondition(format!(
                "cluster ID mismatch: this is a member of cluster {cluster_id:x}, the request is \
                 for cluster {:x}",
                identity.cluster_id
            )));
        }
        if identity.to != member_id {
            return Err(Status::failed_precondition(format!(
                "member ID mismatch: this is member {member_id:x}, the request is for member {:x}",
                identity.to
            )));
        }
        let store = self.context.store_handle.load();
        if store.is_removed(identity.from) {
            return Err(Status::permission_denied(REMOVED));
        }
        // A member that has lost its log has no record of its votes and of the entries it
        // acknowledged, so it stops. It may have lost the member table, too. With a member table,
        // it stops only if the sender is a member.
        if ![0, log].contains(&identity.to_log) {
            if !store.has_members() || store.is_member(identity.from) {
                crate::stop::exit_permanently(&crate::remedy::lost_log());
            }
            return Err(Status::failed_precondition(format!(
                "log mismatch: this member's log is {log:x}, the request is for {:x}, from {:x}, \
                 which is not known to be a member",
                identity.to_log, identity.from
            )));
        }
        if ![0, identity.from_log].contains(&store.log_id_of(identity.from)) {
            return Err(Status::permission_denied(LOST_LOG));
        }
        let now = Instant::now().into_std();
        if self.context.incarnations.is_copy(identity.from, identity.incarnation, now) {
            let member = format!("{:x}", identity.from);
            tracing::warn!(
                member,
                "a process on a copy of this member's data directory is refused"
            );
            return Err(Status::permission_denied(COPIED_DATA_DIR));
        }
        Ok(identity.from)
    }

    /// Returns the read index for another member. `None` if this member cannot confirm that it leads.
    pub async fn read_index_for(&self, requester: Requester) -> Option<LogId> {
        // Refused at once if this member has had no quorum within the last election timeout.
        if self.context.status().leader != self.me.member_id {
            return None;
        }
        index::read_index(&self.raft, &self.context, Some(requester)).await
    }

    /// Returns the error for a leader whose message contradicts this member's log. Ends the process
    /// after `EXIT_DELAY`, so that the leader gets the error first.
    fn stop_after_contradiction(&self, leader: u64, contradiction: Contradiction) -> Status {
        let store = self.context.store_handle.load();
        let why =
            contradiction.explain(self.me.member_id, leader, &store.members(), store.revision());
        if !self.is_stopping.swap(true, Ordering::Relaxed) {
            let why = why.clone();
            tokio::spawn(async move {
                tokio::time::sleep(EXIT_DELAY).await;
                match contradiction {
                    Contradiction::LostEntry { acknowledged, .. } => {
                        let what = format!(
                            "the disk has lost acknowledged writes: entry {acknowledged} is missing from the log"
                        );
                        crate::stop::exit_without_entries(&what, &why)
                    }
                    // This member may have the only copy of some entries, so a person must decide.
                    _ => crate::stop::exit_permanently(&why),
                }
            });
        }
        Status::aborted(why)
    }
}

/// Decodes and checks the requests of a leader. The first bad one ends the stream and leaves its
/// error in `error_slot`. `term` is that of the last good one.
fn requests(
    service: PeerService,
    messages: Streaming<peer::AppendRequest>,
    term: Arc<AtomicU64>,
    error_slot: Arc<Mutex<Option<Status>>>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send {
    let request = move |message: Result<peer::AppendRequest, Status>| {
        let mut message = message?;
        let from = service.check(message.identity.take())?;
        service
            .log_check
            .append(&message)
            .map_err(|contradiction| service.stop_after_contradiction(from, contradiction))?;
        wire::to_append(message).map_err(malformed)
    };
    messages.map_while(move |message| match request(message) {
        Ok(request) => {
            term.store(request.vote.leader_id.term, Ordering::Relaxed);
            Some(request)
        }
        Err(status) => {
            *error_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(status);
            None
        }
    })
}

#[tonic::async_trait]
impl peer_server::Peer for PeerService {
    type ReplicateStream =
        Pin<Box<dyn Stream<Item = Result<peer::ReplicateResponse, Status>> + Send>>;

    async fn replicate(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Answer<Self::ReplicateStream> {
        let (term, error_slot) = (Arc::<AtomicU64>::default(), Arc::<Mutex<_>>::default());
        let requests =
            requests(self.clone(), request.into_inner(), term.clone(), error_slot.clone());
        let raft = self.raft.clone();
        let append = move |request| {
            let raft = raft.clone();
            async move { raft.append_entries(request).await }
        };
        let liveness = self.context.liveness.clone();
        let answers = self.append_window.clone().pipeline(requests, append).map(move |result| {
            let result = result.map_err(stopped)?;
            if !matches!(result, Err(AppendError::HigherVote(_))) {
                liveness.record_message(term.load(Ordering::Relaxed));
            }
            Ok(wire::replicated(&result))
        });
        let final_error = tokio_stream::once(()).filter_map(move |()| {
            error_slot.lock().unwrap_or_else(PoisonError::into_inner).take().map(Err)
        });
        Ok(Response::new(Box::pin(answers.chain(final_error))))
    }

    async fn append(&self, request: Request<peer::AppendRequest>) -> Answer<peer::AppendResponse> {
        let (headers, _, mut message) = request.into_parts();
        let from = self.check(message.identity.take())?;
        self.pool.update_moved_urls(from, &headers);
        self.log_check
            .append(&message)
            .map_err(|contradiction| self.stop_after_contradiction(from, contradiction))?;
        let request = wire::to_append(message).map_err(malformed)?;
        let vote = request.vote;
        let response = self.raft.append_entries(request).await.map_err(stopped)?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.context.liveness.record_message(vote.leader_id.term);
        }
        let mut response = wire::appended(&response);
        response.incarnation = self.me.incarnation;
        Ok(Response::new(response))
    }

    async fn vote(&self, request: Request<peer::VoteRequest>) -> Answer<peer::VoteResponse> {
        let mut message = request.into_inner();
        self.check(message.identity.take())?;
        let is_transfer = message.leadership_transfer;
        let mut request = wire::to_vote_request(message).map_err(malformed)?;
        if is_transfer {
            // The message does not name the leader that has asked for it: that of the term before.
            let own = read_state(&self.raft, |state| *state.vote_ref()).await;
            request.leadership_transfer_from =
                own.filter(|own| own.leader_id.term + 1 == request.vote.leader_id.term);
        } else {
            tokio::time::sleep_until(self.votes_from).await;
        }
        let requested_vote = request.vote;
        let voting = self.context.elections.vote(requested_vote.leader_id.term);
        let mut response = self.raft.vote(request).await.map_err(stopped)?;
        voting.answered(response.vote_granted);
        if injected(Bug::GrantsAllVotes) {
            (response.vote, response.vote_granted) = (requested_vote, true);
        }
        Ok(Response::new(wire::vote_response(&response)))
    }

    async fn pre_vote(&self, request: Request<peer::VoteRequest>) -> Answer<peer::VoteResponse> {
        let (headers, _, mut message) = request.into_parts();
        let from = self.check(message.identity.take())?;
        self.pool.update_moved_urls(from, &headers);
        let request = wire::to_vote_request(message).map_err(malformed)?;
        tokio::time::sleep_until(self.votes_from).await;
        let (requested_vote, last) = (request.vote, request.last_log_id);
        let mut response = self.raft.pre_vote(request).await.map_err(stopped)?;
        response.vote_granted =
            response.vote_granted && self.context.elections.may_grant_pre_vote(from, last);
        if injected(Bug::GrantsAllVotes) {
            (response.vote, response.vote_granted) = (requested_vote, true);
        }
        Ok(Response::new(wire::vote_response(&response)))
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Answer<peer::TransferLeaderResponse> {
        let mut message = request.into_inner();
        self.check(message.identity.take())?;
        let request = wire::to_transfer(message).map_err(malformed)?;
        let response = transfer::follow(&self.raft, &self.context, self.log_check.log(), request)
            .await
            .map_err(stopped)?;
        Ok(Response::new(wire::transferred(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotPiece>>,
    ) -> Answer<peer::InstallSnapshotResponse> {
        let mut pieces = request.into_inner();
        let first = snapshot_transfer::next_piece(&mut pieces).await?.and_then(|first| first.piece);
        let Some(Piece::Head(mut head)) = first else {
            return Err(malformed("the header is missing"));
        };
        let from = self.check(head.identity.take())?;
        let vote = head.vote.as_ref().map(wire::to_vote);
        let vote = vote.ok_or_else(|| malformed("it has no vote"))?;
        let checked = self.log_check.snapshot(vote.leader_id.term, head.applied);
        checked.map_err(|contradiction| self.stop_after_contradiction(from, contradiction))?;
        // The installation of an earlier transfer of this file may still be running.
        drop(self.snapshots.installing().await);
        let applied = self.context.store_handle.load().applied();
        if let Some(last) = wire::to_log_id(head.applied.filter(|it| it.index <= applied.index)) {
            while snapshot_transfer::next_piece(&mut pieces).await?.is_some() {}
            let vote = Some(wire::vote(&self.installer.confirm_applied(vote, last).await?));
            return Ok(Response::new(peer::InstallSnapshotResponse { vote }));
        }
        snapshot_transfer::make_room(&self.snapshots, head.bytes, applied).await;
        let number = self.received.fetch_add(1, Ordering::Relaxed);
        let path = self.snapshots.incoming_path(from, number);
        tracing::info!(from = format!("{from:x}"), bytes = head.bytes, "receiving a snapshot file");
        let transfer = METRICS.raft.peer(from).snapshots_received.begin();
        snapshot_transfer::receive(pieces, &path, head.bytes, self.snapshots.space()).await?;
        let installed = self.installer.clone().install(vote, path, move || transfer.succeeded());
        // In a task of its own, so that the file is installed even if the leader stops waiting.
        let response = tokio::spawn(installed).await.map_err(stopped)??;
        let vote = Some(wire::vote(&response.vote));
        Ok(Response::new(peer::InstallSnapshotResponse { vote }))
    }

    async fn propose(
        &self,
        request: Request<peer::ProposeRequest>,
    ) -> Answer<peer::ProposeResponse> {
        let message = request.into_inner();
        self.check(message.identity)?;
        let (refusal_tx, mut refusals) = mpsc::unbounded_channel();
        forward::accept(&self.raft, &self.context, message, refusal_tx).await.map_err(|error| {
            match error {
                forward::AcceptError::Malformed(what) => malformed(what),
                forward::AcceptError::Stopped(fatal) => stopped(fatal),
            }
        })?;
        let mut refused = Vec::new();
        while let Some(refusal) = refusals.recv().await {
            refused.push(refusal);
        }
        Ok(Response::new(peer::ProposeResponse { refused }))
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> Answer<peer::ReadIndexResponse> {
        let id = self.check(request.into_inner().identity)?;
        let read_index = self.read_index_for(Requester { id, term: None }).await;
        let LogId { term, index } =
            read_index.ok_or_else(|| Status::unavailable(confirmation::NOT_CONFIRMED))?;
        Ok(Response::new(peer::ReadIndexResponse { index, term }))
    }

    async fn ask_leases(
        &self,
        request: Request<peer::LeasesRequest>,
    ) -> Answer<peer::LeasesResponse> {
        let peer::LeasesRequest { identity, questions } = request.into_inner();
        let sender = self.check(identity)?;
        // Shorter than the sender's timeout, so that one request that waits does not lose the other answers.
        let timeout = self.context.election_timeout / 2;
        let answers = lease::task::answer(&self.leases, questions, timeout).await;
        let etcd_version = self.context.versions.server.clone();
        let incarnation = self.me.incarnation;
        let peers = &self.context.reachable_peers;
        // A member that reaches no quorum would lose the election that a transfer begins.
        let leader_priority =
            if peers.lacks_quorum() { i32::MIN } else { self.context.reported_priority() };
        Ok(Response::new(peer::LeasesResponse {
            answers,
            etcd_version,
            incarnation,
            leader_priority,
            cannot_reach_sender: peers.has_failed(sender),
        }))
    }

    async fn hash(&self, request: Request<peer::HashRequest>) -> Answer<peer::HashResponse> {
        let peer::HashRequest { identity, revision } = request.into_inner();
        self.check(identity)?;
        let hash = corruption::hash(self.context.store_handle.load(), revision).await;
        let hash = hash.map_err(Status::out_of_range)?;
        Ok(Response::new(corruption::message(hash)))
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Answer<peer::ChangeMembersResponse> {
        let mut message = request.into_inner();
        self.check(message.identity.take())?;
        let change = change::from_message(message).map_err(malformed)?;
        let refusal =
            change::change_as_leader(&self.raft, &self.context, &self.pool, change).await.err();
        let refusal = refusal.map_or(0, change::refusal_code);
        Ok(Response::new(peer::ChangeMembersResponse { refusal }))
    }
}
