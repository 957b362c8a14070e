//! Ranges, puts, deletes, transactions and compactions, for gRPC and for the other services.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use prost::Message;
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use proto::internal::command::Op;
use store::ReadError;
use store::mvcc::{self, Need, RangeRead, Response as StoreResponse, Step, TxnRead, check};
use tokio_stream::Stream;
use tonic::Status;

use super::{Identity, authorize_proposal, disk, status, wrong_response};
use crate::auth::{AuthorizedAt, Client};
use crate::memory::{Reservation, responses};
use crate::replica::Replica;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::slow;

/// A response with its memory reservation.
pub type KvResult<T> = Result<(T, Reservation), Status>;

pub struct Kv {
    replica: Replica,
    identity: Identity,
    max_txn_ops: usize,
    /// Limit for requests in bytes, which is also the size of the chunks of a streamed range.
    request_bytes_max: usize,
}

impl Kv {
    pub fn new(
        replica: Replica,
        identity: Identity,
        max_txn_ops: usize,
        request_bytes_max: usize,
    ) -> Self {
        Self { replica, identity, max_txn_ops, request_bytes_max }
    }

    pub async fn serve_range(
        &self,
        client: &Client,
        range: &RangeRequest,
    ) -> KvResult<RangeResponse> {
        if !range.serializable && self.replica.is_learner().await {
            return Err(status::not_for_learner());
        }
        check::range(range).map_err(status::refused)?;
        let began = Instant::now();
        let read = self.read_range(client, range).await;
        METRICS.requests.ranges[usize::from(read.is_ok())].record(began.elapsed());
        let (mut response, memory) = read?;
        self.replica.complete_header(self.identity, &mut response.header);
        Ok((response, memory))
    }

    pub async fn serve_put(&self, client: &Client, put: PutRequest) -> KvResult<PutResponse> {
        check::put(&put).map_err(status::refused)?;
        let (result, memory) = self.propose(client, Op::Put(put)).await?;
        let StoreResponse::Put(mut response) = result else { wrong_response() };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok((response, memory))
    }

    pub async fn serve_delete(
        &self,
        client: &Client,
        delete: DeleteRangeRequest,
    ) -> KvResult<DeleteRangeResponse> {
        check::delete_range(&delete).map_err(status::refused)?;
        let (result, memory) = self.propose(client, Op::DeleteRange(delete)).await?;
        let StoreResponse::DeleteRange(mut response) = result else { wrong_response() };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok((response, memory))
    }

    pub async fn serve_txn(&self, client: &Client, txn: TxnRequest) -> KvResult<TxnResponse> {
        check::txn(&txn, self.max_txn_ops).map_err(status::refused)?;
        let (mut response, memory) = match check::is_read_only(&txn) {
            true => {
                let began = Instant::now();
                let read = self.read_txn(client, &txn).await;
                METRICS.requests.reads[usize::from(read.is_ok())].record(began.elapsed());
                read?
            }
            false => match self.propose(client, Op::Txn(txn)).await? {
                (StoreResponse::Txn(response), memory) => (response, memory),
                _ => wrong_response(),
            },
        };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok((response, memory))
    }

    pub async fn serve_range_stream(
        &self,
        client: &Client,
        range: &RangeRequest,
    ) -> KvResult<RangeStream> {
        check::range(range).map_err(status::refused)?;
        check::range_stream(range).map_err(Status::unimplemented)?;
        if range.sort_target != SortTarget::Key as i32 && !range.count_only {
            // Without a sort order the range is ascending, as in Range.
            let (mut response, memory) = self.read_range(client, range).await?;
            self.replica.complete_header(self.identity, &mut response.header);
            let pieces = split_range(response, self.request_bytes_max);
            return Ok((Box::pin(tokio_stream::iter(pieces.map(Ok))), memory));
        }
        self.barrier(range.serializable).await?;
        let chunk_bytes = self.request_bytes_max.min(responses::bytes_max());
        let all_bytes = self.replica.store().range_response_bytes(range);
        let memory = responses::for_stream(all_bytes, chunk_bytes).await?;
        let authorized_at =
            self.replica.authorizer().authorize_read(client, &[Need::of_range(range)]).await?;
        let read = self.replica.store().range_stream(range).map_err(status::refused)?;
        let (replica, identity) = (self.replica.clone(), self.identity);
        let (read, waiting) = (Some(read), None);
        let chunks = RangeChunks { read, waiting, chunk_bytes, authorized_at, replica, identity };
        Ok((Box::pin(chunks), memory))
    }

    pub async fn serve_compaction(
        &self,
        client: &Client,
        compaction: CompactionRequest,
    ) -> Result<CompactionResponse, Status> {
        let result = self.propose(client, Op::Compaction(compaction)).await;
        // Also if it was refused because another compaction came first, as in etcd.
        if compaction.physical && compaction.revision <= self.replica.store().compacted() {
            self.replica.wait_compacted(compaction.revision).await.map_err(status::unavailable)?;
        }
        let (StoreResponse::Compaction(mut response), _) = result? else { wrong_response() };
        self.replica.complete_header(self.identity, &mut response.header);
        Ok(response)
    }

    async fn propose(&self, client: &Client, op: Op) -> KvResult<StoreResponse> {
        let caller = authorize_proposal(&self.replica, client, &op).await?;
        let expected_bytes = self.replica.store().command_response_bytes(&op);
        let memory = responses::for_write(expected_bytes).await?;
        let applied = self
            .replica
            .propose_as(caller, &client.origin, op)
            .await
            .map_err(status::unavailable)?;
        let response = applied.map_err(status::refused)?;
        responses::settle(&memory, response.held_bytes()).await;
        Ok((response, memory))
    }

    async fn barrier(&self, serializable: bool) -> Result<(), Status> {
        match serializable {
            true => Ok(()),
            false => self.replica.read_barrier().await.map_err(status::unavailable),
        }
    }

    /// Returns the response without the IDs in its header.
    async fn read_range(&self, client: &Client, range: &RangeRequest) -> KvResult<RangeResponse> {
        self.barrier(range.serializable).await?;
        let began = Instant::now();
        // Boxed, so that the many reads that wait for a read index have small futures.
        let read = Box::pin(self.read_local_range(client, range)).await;
        let took = began.elapsed();
        METRICS.count_range(read.is_ok(), took);
        slow::log_slow_range(range, read.as_ref().err(), took);
        read
    }

    async fn read_local_range(
        &self,
        client: &Client,
        range: &RangeRequest,
    ) -> KvResult<RangeResponse> {
        let authorized_at =
            self.replica.authorizer().authorize_read(client, &[Need::of_range(range)]).await?;
        let memory = responses::for_read(self.replica.store().range_response_bytes(range)).await?;
        let mut read = self.replica.store().range(range).map_err(status::refused)?;
        loop {
            let step = match read.try_step().map_err(status::read_failed)? {
                Some(step) => step,
                None => {
                    let (rest, step) = Box::pin(disk::step(read, RangeRead::step)).await?;
                    read = rest;
                    step
                }
            };
            match step {
                Step::Done(response) => {
                    let bytes = response.encoded_len();
                    responses::grow(&memory, bytes).await?;
                    responses::settle(&memory, bytes).await;
                    self.replica.authorizer().recheck(authorized_at)?;
                    return Ok((response, memory));
                }
                // This includes the rows that the next steps read.
                Step::More => responses::grow(&memory, read.held_bytes()).await?,
            }
            tokio::task::yield_now().await;
        }
    }

    async fn read_txn(&self, client: &Client, txn: &TxnRequest) -> KvResult<TxnResponse> {
        self.barrier(check::is_serializable(txn)).await?;
        // Boxed, so that the futures of writes are small.
        Box::pin(self.read_local_txn(client, txn)).await
    }

    async fn read_local_txn(&self, client: &Client, txn: &TxnRequest) -> KvResult<TxnResponse> {
        let authorized_at =
            self.replica.authorizer().authorize_read(client, &Need::of_txn(txn)).await?;
        let memory = responses::for_read(self.replica.store().txn_response_bytes(txn)).await?;
        let mut read = self.replica.store().read_txn(txn).map_err(status::refused)?;
        loop {
            let step = match read.try_step().map_err(status::read_failed)? {
                Some(step) => step,
                None => {
                    let (rest, step) = disk::step(read, TxnRead::step).await?;
                    read = rest;
                    step
                }
            };
            responses::grow(&memory, read.held_bytes()).await?;
            match step {
                Step::Done(response) => {
                    responses::settle(&memory, read.held_bytes()).await;
                    self.replica.authorizer().recheck(authorized_at)?;
                    return Ok((response, memory));
                }
                Step::More => tokio::task::yield_now().await,
            }
        }
    }
}

/// Runs all steps of a read. Other tasks can run between them.
pub async fn run<T>(mut step: impl FnMut() -> Result<Step<T>, ReadError>) -> Result<T, Status> {
    loop {
        match step().map_err(status::read_failed)? {
            Step::Done(result) => return Ok(result),
            Step::More => tokio::task::yield_now().await,
        }
    }
}

pub type RangeStream = Pin<Box<dyn Stream<Item = Result<RangeStreamResponse, Status>> + Send>>;

/// A step of a streamed range that waits for the disk.
type WaitingStep = Pin<
    Box<
        dyn Future<Output = Result<(mvcc::RangeStream, Step<Option<RangeResponse>>), Status>>
            + Send,
    >,
>;

/// A range in chunks, which is read as fast as the client receives them.
struct RangeChunks {
    /// `None` while a step waits for the disk.
    read: Option<mvcc::RangeStream>,
    waiting: Option<WaitingStep>,
    chunk_bytes: usize,
    authorized_at: AuthorizedAt,
    replica: Replica,
    identity: Identity,
}

impl RangeChunks {
    fn poll_step(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Step<Option<RangeResponse>>, Status>> {
        let chunk_bytes = self.chunk_bytes;
        if let Some(mut read) = self.read.take() {
            if let Some(step) = read.try_step(chunk_bytes).transpose() {
                self.read = Some(read);
                return Poll::Ready(step.map_err(status::read_failed));
            }
            let step = move |read: &mut mvcc::RangeStream| read.step(chunk_bytes);
            self.waiting = Some(Box::pin(disk::step(read, step)));
        }
        // A stream that has failed has no more steps.
        let Some(waiting) = &mut self.waiting else { return Poll::Ready(Ok(Step::Done(None))) };
        let done = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        Poll::Ready(done.map(|(read, step)| {
            self.read = Some(read);
            step
        }))
    }

    fn complete(&self, mut response: RangeResponse) -> Result<RangeStreamResponse, Status> {
        self.replica.authorizer().recheck(self.authorized_at)?;
        if response.header.is_some() {
            self.replica.complete_header(self.identity, &mut response.header);
        }
        Ok(RangeStreamResponse { range_response: Some(response) })
    }
}

impl Stream for RangeChunks {
    type Item = Result<RangeStreamResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match ready!(self.poll_step(context)) {
            Ok(Step::More) => {
                // Let other tasks run first.
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Ok(Step::Done(chunk)) => Poll::Ready(chunk.map(|chunk| self.complete(chunk))),
            Err(status) => Poll::Ready(Some(Err(status))),
        }
    }
}

/// Splits a response of Range for RangeStream, if a range must be read completely before its first
/// key is known. A piece ends after about `bytes`. Only the last one has a header, a count and `more`.
fn split_range(
    mut response: RangeResponse,
    bytes: usize,
) -> impl Iterator<Item = RangeStreamResponse> {
    let (mut kvs, mut last) = (std::mem::take(&mut response.kvs).into_iter(), Some(response));
    std::iter::from_fn(move || {
        let (mut piece, mut size) = (Vec::new(), 0);
        while size < bytes.max(1)
            && let Some(kv) = kvs.next()
        {
            size += kv.as_bytes().len();
            piece.push(kv);
        }
        let rest = if kvs.len() == 0 { last.take()? } else { RangeResponse::default() };
        Some(RangeStreamResponse { range_response: Some(RangeResponse { kvs: piece, ..rest }) })
    })
}

#[cfg(test)]
mod tests {
    use proto::{EncodedKeyValue, KeyValue};

    use super::*;

    #[test]
    fn chunks_of_a_range_contain_all_keys_in_order() {
        let kv = |n: u8| KeyValue { key: vec![n; 10].into(), ..KeyValue::default() };
        let kvs: Vec<_> = (1..=10).map(|n| EncodedKeyValue::new(&kv(n))).collect();
        let response =
            RangeResponse { kvs: kvs.clone(), count: 30, more: true, ..Default::default() };
        let pieces: Vec<RangeResponse> =
            split_range(response, 36).filter_map(|piece| piece.range_response).collect();
        let sizes: Vec<usize> = pieces.iter().map(|piece| piece.kvs.len()).collect();
        assert_eq!(sizes, [3, 3, 3, 1]);
        let ends: Vec<_> = pieces.iter().map(|piece| (piece.count, piece.more)).collect();
        assert_eq!(ends, [(0, false), (0, false), (0, false), (30, true)]);
        assert_eq!(pieces.into_iter().flat_map(|piece| piece.kvs).collect::<Vec<_>>(), kvs);
        assert_eq!(split_range(RangeResponse::default(), 36).count(), 1);
    }
}
