//! Changes keys. All changes of one command have the same main revision and become visible
//! together.

use std::ops::ControlFlow;
use std::sync::Arc;

use proto::EncodedKeyValue;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use proto::mvccpb::event::EventType;

use crate::mutants::{Bug, injected};
use crate::mvcc::index::key_list::KeyParts;
use crate::mvcc::index::slot::{LeaseHandle, Record, Slot};
use crate::mvcc::index::{Index, IndexVisitor};
use crate::mvcc::persist::rows;
use crate::mvcc::read::range::RangeWork;
use crate::mvcc::recent::{ChangeEvent, RevisionEvents};
use crate::mvcc::state::State;
use crate::mvcc::state_lock::StateWriteGuard;
use crate::mvcc::store::Step;
use crate::mvcc::{Store, header, span_end};
use crate::{Fatal, LogId, Refusal, Revision, thresholds};

/// A command that is being applied. Takes the lock of the state when needed, and releases it
/// between bounded steps: until [`CommandWriter::finish`], its changes are above the revision that readers
/// use.
pub(crate) struct CommandWriter<'a> {
    pub(crate) store: &'a Store,
    state: Option<StateWriteGuard<'a>>,
    /// The revision before this command.
    pub(crate) revision_before: i64,
    changes: i64,
    /// Bytes of rows that the response may still take. `None` if it lacks rows; no more are read then.
    pub(crate) response_room: Option<usize>,
}

impl<'a> CommandWriter<'a> {
    pub(crate) fn begin(
        store: &'a Store,
        revision_before: i64,
        response_room: Option<usize>,
    ) -> Self {
        Self { store, state: None, revision_before, changes: 0, response_room }
    }

    pub(crate) fn state(&mut self) -> &mut State {
        self.state.get_or_insert_with(|| self.store.state_mut())
    }

    /// Releases the lock of the state. Needed before anything that takes longer or that locks the
    /// state itself.
    pub(crate) fn release(&mut self) {
        self.state = None;
    }

    /// Lets other threads have the lock between two steps of a long command.
    fn pause(&mut self) {
        self.release();
        self.store.state.yield_to_waiting();
    }

    /// The revision as seen by this command: raised by its first change.
    pub(crate) fn revision(&self) -> i64 {
        self.revision_before + i64::from(self.changes > 0)
    }

    /// Makes the changes visible, and marks the entry as applied. Returns the events, if there are any.
    pub(crate) fn finish(mut self, id: LogId) -> Option<Arc<RevisionEvents>> {
        let main = self.revision_before + 1;
        let state = self.state();
        state.applied = id;
        if state.pending.is_empty() {
            return None;
        }
        let mut events = std::mem::take(&mut state.pending);
        events.shrink_to_fit();
        let events = Arc::new(RevisionEvents { main, events });
        state.recent.push(events.clone());
        state.revision = main;
        Some(events)
    }

    /// Reads the current state, including the changes of this command so far. The revision of the
    /// request must have been checked. The response is empty if its rows do not fit.
    pub(crate) fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Fatal> {
        let Some(room) = self.response_room else { return Ok(RangeResponse::default()) };
        let (current, compacted) = (self.revision(), self.state().compacted);
        self.release();
        let mut work = RangeWork::begin(&self.store.state(), request, current, compacted)
            .expect("its revision was checked");
        while work.held_bytes() <= room {
            if let Step::Done(response) = work.step(self.store)? {
                let fits = self.take_room(row_bytes(&response.kvs));
                return Ok(if fits { response } else { RangeResponse::default() });
            }
        }
        self.response_room = None;
        Ok(RangeResponse::default())
    }

    /// Applies a put whose lease has been checked.
    pub(crate) fn put_request(
        &mut self,
        request: &PutRequest,
    ) -> Result<Result<PutResponse, Refusal>, Fatal> {
        let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
        let prev_kv = *prev_kv && self.response_room.is_some();
        let mut previous = None;
        if prev_kv || *ignore_value || *ignore_lease {
            self.release();
            previous = self.store.live_version(key)?;
            if previous.is_none() && (*ignore_value || *ignore_lease) {
                return Ok(Err(Refusal::KeyNotFound));
            }
        }
        match &previous {
            Some(previous) => {
                let fields = rows::own_fields(previous);
                let old = &previous.as_bytes()[fields.value.clone()];
                let value = if *ignore_value { old } else { value };
                self.put(key, value, if *ignore_lease { fields.lease } else { *lease });
            }
            None => self.put(key, value, *lease),
        }
        let header = Some(header(self.revision()));
        let prev_kv = previous.filter(|row| prev_kv && self.take_room(row.as_bytes().len()));
        Ok(Ok(PutResponse { header, prev_kv }))
    }

    /// Counts rows of the response. False if they do not fit.
    fn take_room(&mut self, bytes: usize) -> bool {
        self.response_room = self.response_room.and_then(|room| room.checked_sub(bytes));
        self.response_room.is_some()
    }

    pub(crate) fn delete_request(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Fatal> {
        let mut prev_kvs = Vec::new();
        if request.prev_kv {
            let (key, range_end) = (request.key.clone(), request.range_end.clone());
            let range = RangeRequest { key, range_end, ..RangeRequest::default() };
            prev_kvs = self.range(&range)?.kvs;
        }
        let deleted = match &request.range_end[..] {
            [] => i64::from(self.delete(&request.key)),
            end => self.delete_range(&request.key, span_end(end)),
        };
        Ok(DeleteRangeResponse { header: Some(header(self.revision())), deleted, prev_kvs })
    }

    fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let at = Revision::new(self.revision_before + 1, self.changes);
        self.changes += 1;
        let state = self.state();
        let attached = state.leases.handle(lease);
        let record = Record::put(at, value.len(), lease != 0);
        let put = state.index.put(key, record, attached);
        state.leases.move_key(key, put.detached, attached);
        let kv = rows::encode(key, put.generation, at.main, value, lease);
        state.count_version(key.len(), record, put.superseded);
        let previous = put.superseded.and_then(|record| previous(state, key, record, at.main));
        let create = put.generation.created == at.main;
        state.pending.push(ChangeEvent { kind: EventType::Put, kv, previous, create });
    }

    fn delete(&mut self, key: &[u8]) -> bool {
        let at = Revision::new(self.revision_before + 1, self.changes);
        let state = self.state();
        let Some((superseded, detached)) = state.index.delete(key, at) else { return false };
        state.leases.move_key(key, detached, None);
        state.count_version(key.len(), Record::tombstone(at), Some(superseded));
        let kv = rows::encode_deleted(key, at.main);
        let previous = previous(state, key, superseded, at.main);
        state.pending.push(ChangeEvent { kind: EventType::Delete, kv, previous, create: false });
        self.changes += 1;
        true
    }

    /// Deletes the keys of a lease in key order.
    pub(crate) fn delete_attached(&mut self, lease: LeaseHandle) {
        loop {
            let keys = self.state().leases.first_keys(lease, thresholds().step_keys);
            for key in &keys {
                assert!(self.delete(key), "only live keys are attached");
            }
            if keys.len() < thresholds().step_keys {
                return;
            }
            self.pause();
        }
    }

    fn delete_range(&mut self, key: &[u8], end: Option<&[u8]>) -> i64 {
        let mut deleted = 0;
        let mut from = Some(key.to_vec());
        while let Some(key) = from {
            let keys;
            (keys, from) = live_keys(&self.state().index, &key, end, thresholds().step_keys);
            for key in keys.into_iter().skip(injected(Bug::DeletesOneTooFew).into()) {
                deleted += i64::from(self.delete(&key));
            }
            if from.is_some() {
                self.pause();
            }
        }
        deleted
    }
}

/// Returns the live keys among the first `budget` keys of a range, and the key to continue from.
fn live_keys(
    index: &Index,
    from: &[u8],
    end: Option<&[u8]>,
    budget: usize,
) -> (Vec<Vec<u8>>, Option<Vec<u8>>) {
    let mut live = LiveKeyCollector { keys: Vec::new(), budget };
    let next = index.walk(from, end, &mut live);
    (live.keys, next)
}

/// The version that was live before revision `main`, given the record that was the newest.
fn previous(state: &State, key: &[u8], newest: Record, main: i64) -> Option<Revision> {
    let record = match newest.main == main {
        // This command has changed the key before.
        true => state.index.find(key)?.at(main - 1)?.0,
        false => newest,
    };
    (!record.is_tombstone()).then(|| record.revision())
}

/// Collects live keys during a walk.
struct LiveKeyCollector {
    keys: Vec<Vec<u8>>,
    budget: usize,
}

impl<'s> IndexVisitor<'s> for LiveKeyCollector {
    fn slot(&mut self, key: KeyParts<'s>, slot: &'s Slot) -> ControlFlow<()> {
        if self.budget == 0 {
            return ControlFlow::Break(());
        }
        self.budget -= 1;
        if slot.is_live() {
            self.keys.push(key.to_vec());
        }
        ControlFlow::Continue(())
    }
}

/// Memory of the rows of a response.
pub(crate) fn row_bytes(rows: &[EncodedKeyValue]) -> usize {
    size_of_val(rows) + rows.iter().map(|row| row.as_bytes().len()).sum::<usize>()
}
