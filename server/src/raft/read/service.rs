//! gRPC service for the ReadIndex rounds of the other members.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use proto::internal;
use proto::peer::{FollowerRead, FollowerReadResponse, TermRequest, TermResponse, reads_server};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use super::confirmation::Requester;
use crate::net::connection::wait_stopped;
use crate::raft::log::Log;
use crate::raft::peer::service::PeerService;

/// Implementation of [`reads_server::Reads`].
pub struct ReadService {
    peers: Arc<PeerService>,
    log: Log,
    stop: watch::Receiver<bool>,
}

type Answers<T> = BoxStream<'static, Result<T, Status>>;

impl ReadService {
    pub fn new(peers: PeerService, log: Log, stop: watch::Receiver<bool>) -> Self {
        Self { peers: Arc::new(peers), log, stop }
    }

    /// Ends a stream when this member stops, which waits for open streams.
    fn until_stopped<T>(
        &self,
        answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> Response<Answers<T>> {
        let mut stop = self.stop.clone();
        Response::new(answers.take_until(async move { wait_stopped(&mut stop).await }).boxed())
    }
}

#[tonic::async_trait]
impl reads_server::Reads for ReadService {
    type ReadIndexesStream = Answers<FollowerReadResponse>;
    type TermsStream = Answers<TermResponse>;

    async fn read_indexes(
        &self,
        requests: Request<Streaming<FollowerRead>>,
    ) -> Result<Response<Self::ReadIndexesStream>, Status> {
        let peers = self.peers.clone();
        let answer = move |request| read_index(peers.clone(), request);
        Ok(self.until_stopped(requests.into_inner().and_then(answer)))
    }

    async fn terms(
        &self,
        requests: Request<Streaming<TermRequest>>,
    ) -> Result<Response<Self::TermsStream>, Status> {
        let (peers, log) = (self.peers.clone(), self.log.clone());
        Ok(self.until_stopped(requests.into_inner().map(move |request| {
            peers.check(request?.identity)?;
            Ok(TermResponse { term: log.term() })
        })))
    }
}

async fn read_index(
    peers: Arc<PeerService>,
    request: FollowerRead,
) -> Result<FollowerReadResponse, Status> {
    let requester = Requester { id: peers.check(request.identity)?, term: Some(request.term) };
    let read_index = peers.read_index_for(requester).await;
    let read_index = read_index.map(|id| internal::LogId { term: id.term, index: id.index });
    Ok(FollowerReadResponse { read_index })
}
