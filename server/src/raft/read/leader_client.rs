//! Requests of a follower for the leader's read index.

use std::time::{Duration, Instant};

use proto::peer::{FollowerRead, FollowerReadResponse, ReadIndexRequest, ReadIndexResponse};
use store::LogId;
use tonic::Streaming;

use super::call_stream::{CallStream, READ_STREAM_PAUSE};
use super::confirmation::NOT_CONFIRMED;
use crate::raft::log::Log;
use crate::raft::peer::pool::{
    CallError, PeerChannelKind, PeerConnection, PeerPool, failed, within,
};

pub struct LeaderClient {
    pool: PeerPool,
    log: Log,
    /// Time limit of an answer.
    timeout: Duration,
    /// The member that was asked last.
    leader: Option<Leader>,
}

struct Leader {
    connection: PeerConnection,
    stream: Option<CallStream<FollowerRead, Streaming<FollowerReadResponse>>>,
    stream_failed_at: Option<Instant>,
}

impl LeaderClient {
    pub fn new(pool: PeerPool, log: Log, timeout: Duration) -> Self {
        Self { pool, log, timeout, leader: None }
    }

    /// Returns the read index for the reads that began before this call.
    pub async fn read_index(&mut self, leader: u64) -> Result<LogId, CallError> {
        self.leader.take_if(|last| last.connection.to != leader);
        let leader = self.leader.get_or_insert_with(|| Leader {
            connection: self.pool.to(leader, PeerChannelKind::Request),
            stream: None,
            stream_failed_at: None,
        });
        within(self.timeout, leader.read_index(self.log.term())).await
    }
}

impl Leader {
    /// Makes a unary call if the stream fails: the leader may be of an earlier release.
    async fn read_index(&mut self, own_term: u64) -> Result<LogId, CallError> {
        let identity = Some(self.connection.identity());
        if self.stream_failed_at.is_none_or(|at| at.elapsed() >= READ_STREAM_PAUSE) {
            let connection = &self.connection;
            let open = |reads| async move { connection.reads_client().read_indexes(reads).await };
            let request = FollowerRead { identity, term: own_term };
            match CallStream::call(&mut self.stream, request, open).await {
                Ok(FollowerReadResponse { read_index }) => {
                    let read_index = read_index.map(|id| LogId { term: id.term, index: id.index });
                    return read_index.ok_or_else(|| CallError::Failed(NOT_CONFIRMED.into()));
                }
                Err(error) => tracing::debug!(%error, "the stream of ReadIndex requests failed"),
            }
            self.stream_failed_at = Some(Instant::now());
        }
        let answer = self.connection.client.read_index(ReadIndexRequest { identity }).await;
        let ReadIndexResponse { index, term } = answer.map_err(|it| failed(&it))?.into_inner();
        Ok(LogId { term, index })
    }
}
