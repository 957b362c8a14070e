//! Ranges in chunks of adaptive size, for clients that list more than fits into one message.

use std::sync::Arc;

use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::range::{ChunkBounds, RangeWork};
use crate::engine::Blocking;
use crate::mvcc::persist::rows;
use crate::mvcc::store::Step;
use crate::mvcc::{Store, check, header};
use crate::{ReadError, Refusal, thresholds};

const FIRST_CHUNK_KEYS: i64 = 10;

/// A streamed range; see [`Store::range_stream`].
pub struct RangeStream {
    store: Arc<Store>,
    /// The part of the range that is not read yet, at a fixed revision.
    rest: Option<RangeRequest>,
    /// The chunk in progress.
    work: Option<(RangeRequest, RangeWork)>,
    current: i64,
    /// Number of keys in the next chunk.
    chunk_keys: i64,
    /// Maximum number of keys in all chunks together; 0 means no limit.
    limit: i64,
    sent: i64,
}

impl Store {
    /// Begins a streamed range. Its order is by key, whatever the request says:
    /// [`check::range_stream`] refuses other orders, and a sort target without an order would need
    /// the whole range at once.
    pub fn range_stream(self: &Arc<Self>, request: &RangeRequest) -> Result<RangeStream, Refusal> {
        check::range(request)?;
        let state = self.state();
        if request.revision > state.revision {
            return Err(Refusal::FutureRevision);
        }
        let revision = if request.revision > 0 { request.revision } else { state.revision };
        if revision < state.compacted {
            return Err(Refusal::Compacted);
        }
        let rest = RangeRequest { revision, sort_order: 0, sort_target: 0, ..request.clone() };
        Ok(RangeStream {
            store: self.clone(),
            rest: Some(rest),
            work: None,
            current: state.revision,
            chunk_keys: FIRST_CHUNK_KEYS,
            limit: request.limit.max(0),
            sent: 0,
        })
    }
}

impl RangeStream {
    /// Does a bounded step of the next chunk, which has about `bytes` bytes. `None` after the last
    /// chunk. Only the last one has a header and a count, and `more` if the limit ended the range.
    /// Callers yield between two calls.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] if a compaction has passed the revision meanwhile.
    pub fn step(&mut self, bytes: usize) -> Result<Step<Option<RangeResponse>>, ReadError> {
        Ok(self.step_if(bytes, Blocking::Allowed)?.expect("it may wait for the disk"))
    }

    /// Like [`RangeStream::step`], but never waits for the disk. `None` if the next step has to.
    pub fn try_step(
        &mut self,
        bytes: usize,
    ) -> Result<Option<Step<Option<RangeResponse>>>, ReadError> {
        self.step_if(bytes, Blocking::Forbidden)
    }

    fn step_if(
        &mut self,
        bytes: usize,
        blocking: Blocking,
    ) -> Result<Option<Step<Option<RangeResponse>>>, ReadError> {
        let work = match (self.work.take(), self.rest.take()) {
            (Some(work), _) => work,
            (None, Some(rest)) => self.begin(rest, bytes)?,
            (None, None) => return Ok(Some(Step::Done(None))),
        };
        let (request, mut work) = work;
        // The pin ends with this step. The client decides when the next one follows, and compactions
        // would wait for that.
        let _pin = {
            let state = self.store.state();
            if request.revision < state.compacted {
                return Err(Refusal::Compacted.into());
            }
            self.store.pin(request.revision)
        };
        let step = work.step_if(&self.store, blocking)?;
        Ok(match step {
            Some(Step::Done(response)) => {
                Some(Step::Done(Some(self.chunk(request, response, bytes))))
            }
            unfinished => {
                self.work = Some((request, work));
                unfinished.map(|_| Step::More)
            }
        })
    }

    /// Number of keys that may still be sent.
    fn left(&self) -> i64 {
        if self.limit > 0 { self.limit - self.sent } else { i64::MAX }
    }

    fn begin(
        &self,
        mut request: RangeRequest,
        bytes: usize,
    ) -> Result<(RangeRequest, RangeWork), ReadError> {
        request.limit = self.chunk_keys.min(self.left());
        // Only the last chunk has a count.
        let counts_all = request.count_only || request.limit == self.left();
        let bounds = ChunkBounds { bytes_max: bytes, counts_all };
        let state = self.store.state();
        let work =
            RangeWork::begin_chunk(&state, &request, (state.revision, state.compacted), bounds)?;
        Ok((request, work))
    }

    /// Completes a chunk: adapts the size of the next one, and sets where that begins.
    fn chunk(
        &mut self,
        mut request: RangeRequest,
        mut response: RangeResponse,
        bytes: usize,
    ) -> RangeResponse {
        let left = self.left();
        let got = response.kvs.len() as i64;
        let total = self.sent + response.count;
        self.sent += got;
        let last = !response.more || request.count_only || got == left;
        if last {
            response.header = Some(header(self.current));
            response.count = total;
            response.more &= !request.count_only;
            return response;
        }
        let kvs = &response.kvs;
        if let Some(kv) = kvs.last() {
            request.key = rows::key_after(kv);
        }
        let size: usize = kvs.iter().map(|kv| kv.as_bytes().len()).sum();
        if size < bytes / 2 {
            // A chunk collects one key more than it has.
            self.chunk_keys = (self.chunk_keys * 2).min(thresholds().inline_candidates as i64 - 1);
        } else if size > bytes * 2 {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
        self.rest = Some(request);
        RangeResponse { header: None, more: false, count: 0, ..response }
    }
}
