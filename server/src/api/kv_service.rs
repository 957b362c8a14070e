//! `etcdserverpb.KV` for tonic.

use std::sync::Arc;

use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, kv_server,
};
use tonic::{Request, Response, Status};

use super::kv::{Kv, RangeStream};
use crate::auth::Client;
use crate::memory::{Reservation, responses};

pub struct KvService(pub Arc<Kv>);

#[tonic::async_trait]
impl kv_server::Kv for KvService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        self.0.serve_range(&Client::of(&request), request.get_ref()).await.map(respond)
    }

    type RangeStreamStream = RangeStream;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeStream>, Status> {
        let client = Client::of(&request);
        self.0.serve_range_stream(&client, request.get_ref()).await.map(respond)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.0.serve_put(&Client::of(&request), request.into_inner()).await.map(respond)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.0.serve_delete(&Client::of(&request), request.into_inner()).await.map(respond)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.0.serve_txn(&Client::of(&request), request.into_inner()).await.map(respond)
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let client = Client::of(&request);
        self.0.serve_compaction(&client, request.into_inner()).await.map(Response::new)
    }
}

fn respond<T>((response, memory): (T, Reservation)) -> Response<T> {
    responses::with_reservation(response, memory)
}
