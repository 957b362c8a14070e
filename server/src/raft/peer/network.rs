//! openraft's clients for the other members: replication, votes and snapshots.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use store::LogId;
use store::mutants::{Bug, injected};
use tokio::sync::{mpsc, watch};
use tokio_stream::{Stream, StreamExt as _};

use super::pool::{CallError, PeerChannelKind, PeerConnection, PeerPool, failed, with_timeout};
use super::replication_stream::{APPEND_TIMEOUT, ReplicationStallDetector, count_requests};
use super::{snapshot_transfer, wire};
use crate::raft::guards::elections::{Elections, VOTE_TIMEOUT};
use crate::raft::guards::incarnation::Incarnations;
use crate::raft::guards::leader::LeaderLiveness;
use crate::raft::guards::log_check::{Acknowledged, LOST_DATA, OTHERS_LOST_DATA, revision_in};
use crate::raft::log::Log;
use crate::raft::membership::request::Node;
use crate::raft::read::confirmation::{Confirmations, RequestStamp};
use crate::raft::state_machine::SnapshotFile;
use crate::raft::types::{self, Types};
use crate::telemetry::metrics::{self, METRICS};

/// Interval at which this time limit is checked.
const APPEND_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the target of a leadership transfer to confirm that it campaigns.
const TRANSFER_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates openraft's clients for the peers.
#[derive(Clone)]
pub struct PeerNetwork {
    pub pool: PeerPool,
    pub elections: Arc<Elections>,
    pub liveness: Arc<LeaderLiveness>,
    pub incarnations: Arc<Incarnations>,
    pub confirmations: Arc<Confirmations>,
    pub snapshot_provider: snapshot_transfer::SnapshotProvider,
    pub log: Log,
    /// Index up to which the log is to be purged.
    pub purge: watch::Receiver<u64>,
    /// Longest time between attempts to reach a peer that cannot be reached.
    pub retry_interval: Duration,
}

impl PeerNetwork {
    fn peer(&self, id: u64, node: &Node, channel_kind: PeerChannelKind) -> PeerLink {
        self.pool.address_book().add_bootstrap_urls(id, &node.peer_urls);
        PeerLink {
            channel_kind,
            connection: self.pool.to(id, channel_kind),
            peer: METRICS.raft.peer(id),
            vote: self.pool.to(id, PeerChannelKind::Heartbeat),
            elections: self.elections.clone(),
            liveness: self.liveness.clone(),
            incarnations: self.incarnations.clone(),
            confirmations: self.confirmations.clone(),
            snapshot_provider: self.snapshot_provider.clone(),
            log: self.log.clone(),
            purge: self.purge.clone(),
            retry_interval: self.retry_interval,
        }
    }
}

/// openraft's client for one peer.
pub struct PeerLink {
    channel_kind: PeerChannelKind,
    connection: PeerConnection,
    peer: &'static metrics::Peer,
    /// For votes, which are few, small and urgent.
    vote: PeerConnection,
    elections: Arc<Elections>,
    liveness: Arc<LeaderLiveness>,
    incarnations: Arc<Incarnations>,
    confirmations: Arc<Confirmations>,
    snapshot_provider: snapshot_transfer::SnapshotProvider,
    log: Log,
    purge: watch::Receiver<u64>,
    retry_interval: Duration,
}

impl RaftNetworkFactory<Types> for PeerNetwork {
    type Network = PeerLink;

    async fn new_client(&mut self, target: u64, node: &Node) -> PeerLink {
        self.peer(target, node, PeerChannelKind::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> PeerLink {
        self.peer(target, node, PeerChannelKind::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Node) -> PeerLink {
        self.peer(target, node, PeerChannelKind::Snapshot)
    }
}

fn to_rpc_error(error: &CallError) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn malformed(what: wire::Malformed) -> RPCError<Types> {
    let what = format!("cannot decode the response: {what}");
    RPCError::Network(NetworkError::new(&AnyError::error(what)))
}

/// The last committed entry that the receiver of this request has acknowledged.
fn committed(acknowledged: &Acknowledged, request: &AppendEntriesRequest<Types>) -> Option<LogId> {
    let committed = request.leader_commit.as_ref().map(types::log_id).unwrap_or_default();
    acknowledged.committed(request.vote.leader_id.term, committed)
}

/// Logs the error of a member that has found acknowledged writes to be lost, and sets the metric that says
/// who has lost them. The member answers with this error before it stops.
fn report_lost_data(peer: &metrics::Peer, error: &CallError) {
    if let CallError::Failed(why) = error
        && why.starts_with(LOST_DATA)
    {
        tracing::error!("{error}");
        if why.contains(OTHERS_LOST_DATA) {
            peer.set_diverged(revision_in(why));
        } else {
            peer.set_lost_data(true);
        }
    }
}

/// Decodes and records the answers of a replication stream.
struct AnswerReader {
    term: u64,
    to: u64,
    peer: &'static metrics::Peer,
    acknowledged: Arc<Acknowledged>,
    confirmations: Arc<Confirmations>,
    /// The requests without an answer, oldest first.
    unanswered: mpsc::UnboundedReceiver<RequestStamp>,
}

impl AnswerReader {
    fn read(
        &mut self,
        answer: Result<proto::peer::ReplicateResponse, tonic::Status>,
        stall_detector: &mut ReplicationStallDetector,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let answer = answer.map_err(|status| {
            let error = failed(&status);
            report_lost_data(self.peer, &error);
            to_rpc_error(&error)
        });
        let answer = answer.and_then(|answer| wire::to_replicated(answer).map_err(malformed));
        let Ok(Ok(upto)) = &answer else { return answer };
        let upto = upto.as_ref().map(types::log_id).unwrap_or_default();
        stall_detector.answered(upto.index);
        self.peer.match_index.store(upto.index, Ordering::Relaxed);
        self.acknowledged.record(self.term, upto);
        if let Ok(stamp) = self.unanswered.try_recv() {
            self.confirmations.record(self.to, stamp);
        }
        answer
    }
}

type Answers<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;
type Replicating<'s> = BoxFuture<'s, Result<Answers<'s>, RPCError<Types>>>;

impl RaftNetworkV2<Types> for PeerLink {
    type SnapshotData = SnapshotFile;

    /// Sends entries in one stream, many of them before the first is answered. Each heartbeat is a
    /// call of its own.
    fn stream_append<'s, S>(&'s mut self, input: S, option: RPCOption) -> Replicating<'s>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if self.channel_kind == PeerChannelKind::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        let (identity, log, channel) =
            (self.connection.identity(), self.log.clone(), self.connection.channel.clone());
        let (peer, acknowledged) = (self.peer, self.connection.acknowledged.clone());
        Box::pin(async move {
            let mut input = input;
            let Some(first) = input.next().await else {
                return Ok(Box::pin(tokio_stream::empty()) as Answers<'s>);
            };
            let sent = Arc::<AtomicU64>::default();
            let start_index = first.prev_log_id.map_or(0, |id| id.index + 1);
            let (term, to) = (first.vote.leader_id.term, self.connection.to);
            let (stamps, unanswered) = mpsc::unbounded_channel();
            let confirmations = self.confirmations.clone();
            let mut reader =
                AnswerReader { term, to, peer, acknowledged, confirmations, unanswered };
            let mut stall_detector =
                ReplicationStallDetector::new(sent.clone(), start_index, self.purge.clone());
            let requests = count_requests(tokio_stream::once(first).chain(input), sent);
            let (acknowledged, confirmations) =
                (reader.acknowledged.clone(), reader.confirmations.clone());
            let requests = requests.map(move |request| {
                // The receiver is dropped with the answers.
                let _ = stamps.send(confirmations.stamp(term));
                wire::append(identity, &request, committed(&acknowledged, &request))
            });
            let call = self.connection.client.replicate(requests);
            let answers = with_timeout(APPEND_TIMEOUT, call).await.map_err(|error| {
                self.peer.send_failures.add(1);
                to_rpc_error(&error)
            })?;
            let check_interval = tokio::time::interval(APPEND_CHECK_INTERVAL);
            let answers = answers.timeout_repeating(check_interval).filter_map(move |answer| {
                if answer.is_err() {
                    stall_detector.expect(log.flushed());
                }
                let answer = answer.ok().map(|answer| reader.read(answer, &mut stall_detector));
                let answer = match stall_detector.is_stalled(Instant::now()) {
                    true => Some(Err(to_rpc_error(&CallError::Timeout(APPEND_TIMEOUT)))),
                    false => answer,
                };
                if let Some(Err(_)) = answer {
                    // The connection itself may be the cause.
                    channel.abort();
                }
                answer
            });
            // openraft reads the answers of a replication that it has closed to their end.
            let mut has_failed = false;
            let answers =
                answers.take_while(move |it| !std::mem::replace(&mut has_failed, it.is_err()));
            Ok(Box::pin(answers) as Answers<'s>)
        })
    }

    /// Sends a heartbeat.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        if self.liveness.withholds_heartbeats(request.vote.leader_id.term, Instant::now()) {
            let what = AnyError::error("no quorum answers this leader");
            return Err(RPCError::Unreachable(Unreachable::new(&what)));
        }
        let stamp = self.confirmations.stamp(request.vote.leader_id.term);
        let acknowledged = committed(&self.connection.acknowledged, &request);
        let message = wire::append(self.connection.identity(), &request, acknowledged);
        let (began, peer, mut client) = (Instant::now(), self.peer, self.connection.client.clone());
        let timeout = self.connection.channel.stall_timeout().min(APPEND_TIMEOUT);
        // The call continues after the deadline: a late answer still shows that the connection
        // works, and the peer reads the whole request.
        let call = async move {
            let answer = with_timeout(timeout, client.append(message)).await;
            answer.inspect_err(|error| report_lost_data(peer, error))
        };
        // openraft has one heartbeat under way. Half an election timeout leaves time for another.
        let deadline = self.connection.channel.stall_timeout() / 6;
        let answer = match tokio::time::timeout(deadline, tokio::spawn(call)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(stopped)) => Err(CallError::Failed(stopped.to_string())),
            Err(_) => Err(CallError::Timeout(deadline)),
        };
        let answer = answer.map_err(|error| {
            peer.send_failures.add(1);
            to_rpc_error(&error)
        })?;
        peer.set_lost_data(false);
        if self.channel_kind == PeerChannelKind::Heartbeat {
            self.incarnations.record_answer(self.connection.to, answer.incarnation, began);
        }
        let answer = wire::to_appended(answer, &request).map_err(malformed)?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.confirmations.record(self.connection.to, stamp);
        }
        Ok(answer)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let pending_vote = self.elections.begin_vote_request(request.vote.leader_id.term);
        let call = self.vote.client.vote(wire::vote_request(self.vote.identity(), &request));
        let answer = with_timeout(VOTE_TIMEOUT, call).await;
        if answer.is_err() && injected(Bug::CountsAbsentVotes) {
            return Ok(VoteResponse::new(request.vote, None, true));
        }
        let response =
            wire::to_vote_response(answer.map_err(|e| to_rpc_error(&e))?).map_err(malformed)?;
        pending_vote.answered(response.vote_granted);
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if !self.elections.may_request_pre_votes(request.vote.leader_id.term, request.last_log_id) {
            let what = AnyError::error("an election is under way");
            return Err(RPCError::Unreachable(Unreachable::new(&what)));
        }
        if !self.elections.has_pre_vote {
            return Ok(VoteResponse::new(request.vote, None, true));
        }
        let mut client = self.vote.client.clone();
        let message = wire::vote_request(self.vote.identity(), &request);
        let answer = with_timeout(option.hard_ttl(), client.pre_vote(message)).await;
        if answer.is_err() && injected(Bug::CountsAbsentVotes) {
            return Ok(VoteResponse::new(request.vote, None, true));
        }
        let answer =
            wire::to_vote_response(answer.map_err(|e| to_rpc_error(&e))?).map_err(malformed)?;
        if answer.vote_granted {
            self.elections.renew_pre_vote(client, message);
        }
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let (connection, provider) = (self.connection.clone(), &self.snapshot_provider);
        tokio::select! {
            sent = snapshot_transfer::send(connection, vote, snapshot, provider) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let call = self.vote.client.transfer_leader(wire::transfer(self.vote.identity(), &request));
        // The next leader answers only when it has the old leader's last entry.
        let timeout = option.hard_ttl().max(TRANSFER_ANSWER_TIMEOUT);
        let answer = with_timeout(timeout, call).await.map(|it| wire::to_transferred(it, &request));
        if *request.to_node_id() == self.vote.to && !matches!(answer, Ok(Ok(()))) {
            self.elections.report_successor_failure();
        }
        answer.map_err(|error| to_rpc_error(&error))
    }

    fn backoff(&self) -> Option<Backoff> {
        let longest = self.retry_interval;
        let doubled = move |delay: &Duration| Some((2 * *delay).min(longest));
        Some(Backoff::new(std::iter::successors(Some(longest / 16), doubled)))
    }
}
