//! `kvdpb.History`: changes and old versions of keys from this member's history, and purges.

use std::sync::{Arc, LazyLock};

use prost::Message;
use proto::etcdserverpb::{RangeRequest, ResponseHeader};
use proto::kvdpb::{
    ChangesRequest, ChangesResponse, DiffRequest, DiffResponse, HistoryRangeRequest,
    HistoryRangeResponse, PurgeRequest, PurgeResponse, history_server,
};
use store::mvcc::{Need, Step, Store, check};
use store::{ReadError, Refusal, thresholds};
use tonic::{Request, Response, Status};

use super::{Identity, status};
use crate::auth::{AuthorizedAt, Client};
use crate::blocking_threads::BlockingThreads;
use crate::consensus::Unavailable;
use crate::history::purge::{self, Purge};
use crate::history::query::{self, PresentPage, Unanswered};
use crate::history::{self, Keys, View};
use crate::limits;
use crate::memory::responses;
use crate::replica::Replica;
use crate::replica::records::Record;

/// Queries that run at the same time, with a few MiB each. More wait.
static QUERIES: LazyLock<BlockingThreads> = LazyLock::new(|| BlockingThreads::new(2));

#[derive(Clone)]
pub struct History {
    replica: Replica,
    identity: Identity,
    history: Arc<history::History>,
}

impl History {
    pub fn new(replica: Replica, identity: Identity, history: Arc<history::History>) -> Self {
        Self { replica, identity, history }
    }

    /// Returns up to `limit` of the newest changes of all keys, newest first and without values. The caller
    /// checks the permissions. This needs no leader.
    pub async fn newest(&self, limit: u64) -> Result<ChangesResponse, Status> {
        if !self.history.is_on() {
            return Err(status::no_history());
        }
        let (key, range_end) = (vec![0], vec![0]);
        let request =
            ChangesRequest { key, range_end, limit, newest_first: true, ..Default::default() };
        self.query(self.replica.store().revision(), move |view| Ok(query::changes(view, &request)))
            .await
    }

    /// Checks a request as a range of its keys, and waits for the changes that were acknowledged before.
    async fn begin(
        &self,
        client: &Client,
        key: &[u8],
        end: &[u8],
        is_serializable: bool,
    ) -> Result<AuthorizedAt, Status> {
        check_key(key)?;
        if !is_serializable {
            self.replica.read_barrier().await.map_err(status::unavailable)?;
        }
        let authorized_at =
            self.replica.authorizer().authorize_read(client, &[Need::Read { key, end }]).await?;
        if self.history.is_on() { Ok(authorized_at) } else { Err(status::no_history()) }
    }

    /// Runs a query on the history up to a revision that is applied.
    async fn query<T: Send + 'static>(
        &self,
        revision: i64,
        query: impl FnOnce(&View) -> Result<T, Unanswered> + Send + 'static,
    ) -> Result<T, Status> {
        self.wait_recorded().await?;
        let history = self.history.clone();
        blocking(move || query(&history.view(revision))).await?.map_err(status::unanswered)
    }

    async fn wait_recorded(&self) -> Result<(), Status> {
        let applied = self.replica.store().applied();
        // The state machine passes a revision to the history after the store has it.
        if !self.replica.store_handle().wait_applied(applied.index).await {
            return Err(status::unavailable(Unavailable::Stopped));
        }
        self.history.wait_recorded().await;
        Ok(())
    }

    fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(self.replica.header(self.identity, revision))
    }

    async fn respond<T: Message>(
        &self,
        authorized_at: AuthorizedAt,
        response: T,
    ) -> Result<Response<T>, Status> {
        self.replica.authorizer().recheck(authorized_at)?;
        responses::complete(response).await
    }

    /// Adds a purge to the replicated list, in the place of those that it covers.
    async fn propose(&self, purge: Purge) -> Result<(), Status> {
        loop {
            let record =
                Record::<Vec<Purge>>::read(&self.replica.store(), purge::RECORD.to_owned());
            let mut purges = record.value.clone().unwrap_or_default();
            purges.retain(|earlier| !purge.covers(earlier));
            purges.push(purge.clone());
            if purges.len() > limits::PURGES_MAX {
                return Err(status::too_many_purges());
            }
            if record.swap(&self.replica, Some(&purges)).await.map_err(status::unavailable)? {
                return Ok(());
            }
        }
    }
}

#[tonic::async_trait]
impl history_server::History for History {
    async fn changes(
        &self,
        request: Request<ChangesRequest>,
    ) -> Result<Response<ChangesResponse>, Status> {
        let (client, request) = (Client::of(&request), request.into_inner());
        let authorized_at =
            self.begin(&client, &request.key, &request.range_end, request.serializable).await?;
        let revision = self.replica.store().revision();
        let page = self.query(revision, move |view| Ok(query::changes(view, &request))).await?;
        self.respond(authorized_at, ChangesResponse { header: self.header(revision), ..page }).await
    }

    async fn range(
        &self,
        request: Request<HistoryRangeRequest>,
    ) -> Result<Response<HistoryRangeResponse>, Status> {
        let (client, request) = (Client::of(&request), request.into_inner());
        let HistoryRangeRequest { key, range_end, at, serializable } = request;
        let authorized_at = self.begin(&client, &key, &range_end, serializable).await?;
        let (store, keys) = (self.replica.store(), Keys::of(&key, &range_end));
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let (revision, present) =
            blocking(move || read_present(&store, range)).await?.map_err(status::read_failed)?;
        let page = self.query(revision, move |view| query::range(view, &keys, at, present)).await?;
        self.respond(authorized_at, HistoryRangeResponse { header: self.header(revision), ..page })
            .await
    }

    async fn diff(&self, request: Request<DiffRequest>) -> Result<Response<DiffResponse>, Status> {
        let (client, request) = (Client::of(&request), request.into_inner());
        let authorized_at =
            self.begin(&client, &request.key, &request.range_end, request.serializable).await?;
        let revision = self.replica.store().revision();
        let page = self.query(revision, move |view| query::diff(view, &request)).await?;
        if page.from_revision > page.to_revision {
            return Err(status::diff_goes_back());
        }
        self.respond(authorized_at, DiffResponse { header: self.header(revision), ..page }).await
    }

    /// A member without a history accepts it for the others, unless it has to find a time.
    async fn purge(
        &self,
        request: Request<PurgeRequest>,
    ) -> Result<Response<PurgeResponse>, Status> {
        let PurgeRequest { key, range_end, until } = request.into_inner();
        check_key(&key)?;
        self.replica.read_barrier().await.map_err(status::unavailable)?;
        let now = self.replica.store().revision();
        let revision = match until {
            None => now,
            Some(_) if !self.history.is_on() => return Err(status::no_history()),
            Some(_) => {
                self.query(now, move |view| Ok(query::resolve(view, until)?.check_exact()?)).await?
            }
        };
        self.propose(Purge { keys: Keys::of(&key, &range_end), revision }).await?;
        if self.history.is_on() {
            self.wait_recorded().await?;
        }
        Ok(Response::new(PurgeResponse { header: self.header(now), revision }))
    }
}

fn check_key(key: &[u8]) -> Result<(), Status> {
    check::range(&RangeRequest { key: key.to_vec(), ..RangeRequest::default() })
        .map_err(status::refused)
}

async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    QUERIES.clone().run(job).await.map_err(|_| status::unavailable(Unavailable::Stopped))
}

/// Returns the current revision, and the first keys of a range at that revision.
fn read_present(store: &Arc<Store>, range: RangeRequest) -> Result<(i64, PresentPage), ReadError> {
    let bytes_max = thresholds().history_page_bytes;
    let read = |revision| {
        let mut stream = store.range_stream(&RangeRequest { revision, ..range.clone() })?;
        let (mut page, mut bytes) = (PresentPage { kvs: Vec::new(), has_more: true }, 0);
        while page.has_more && bytes < bytes_max {
            if let Step::Done(chunk) = stream.step(bytes_max / 2)? {
                let chunk = chunk.expect("the last chunk has a header");
                bytes += chunk.encoded_len();
                page.has_more = chunk.header.is_none();
                page.kvs.extend(chunk.kvs);
            }
        }
        Ok((revision, page))
    };
    loop {
        match read(store.revision()) {
            // A compaction has passed the revision meanwhile.
            Err(ReadError::Refused(Refusal::Compacted)) => {}
            result => return result,
        }
    }
}
