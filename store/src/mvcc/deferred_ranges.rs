//! Ranges in the response to a write. A long one would delay the commands after it, so the caller reads
//! its rest while those are applied.
//!
//! That needs a revision at which the keys are as the operation sees them. It is the revision before
//! the command if no earlier operation has changed them, or that of the command if no later one
//! does. If there is none, the command reads the whole range.

use std::fmt;

use proto::etcdserverpb::response_op::Response as OpResponse;
use proto::etcdserverpb::{DeleteRangeResponse, RangeRequest, RangeResponse, TxnResponse};

use super::apply::{Response, row_bytes};
use super::compact::Pin;
use super::range::RangeWork;
use super::span::KeySpan;
use super::store::{Step, Store};
use super::txn::LaterOps;
use super::write::CommandWriter;
use crate::Fatal;

/// The ranges that the response to an applied command lacks.
#[must_use = "the response is incomplete"]
pub struct DeferredRanges {
    ranges: Vec<DeferredRange>,
    /// Bytes of rows that the response may still take.
    room: usize,
    _pin: Pin,
}

/// A range that is read again from its start. It holds no rows, because a transaction may have thousands.
struct DeferredRange {
    /// Position of its operation among the ranges and deletions of the response.
    position: usize,
    /// Has a revision at which the keys are as the operation saw them.
    request: RangeRequest,
    /// The store's revision and compaction watermark as the operation saw them.
    current: i64,
    compacted: i64,
}

impl fmt::Debug for DeferredRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DeferredRanges({})", self.ranges.len())
    }
}

impl DeferredRanges {
    /// Memory of the requests.
    pub fn held_bytes(&self) -> usize {
        let key_bytes = |it: &DeferredRange| it.request.key.len() + it.request.range_end.len();
        size_of_val(&self.ranges[..]) + self.ranges.iter().map(key_bytes).sum::<usize>()
    }

    /// Reads the ranges from the store that has applied the command, and returns the complete
    /// response. `None` if its rows do not fit. May wait for the disk.
    pub fn complete(mut self, store: &Store, mut response: Response) -> ReadResult<Response> {
        let mut places = Vec::new();
        match &mut response {
            Response::DeleteRange(deletion) => places.push(RowsPlace::Deletion(deletion)),
            Response::Txn(txn) => add_places(txn, &mut places),
            _ => unreachable!("no other command reads a range"),
        }
        for DeferredRange { position, request, current, compacted } in self.ranges {
            let work = RangeWork::begin(&store.state(), &request, current, compacted)
                .expect("its revision was checked");
            let Some(range) = read_within(store, work, self.room)? else { return Ok(None) };
            self.room -= row_bytes(&range.kvs);
            match &mut places[position] {
                RowsPlace::Range(place) => **place = range,
                RowsPlace::Deletion(place) => place.prev_kvs = range.kvs,
            }
        }
        Ok(Some(response))
    }
}

/// `None` if the rows do not fit into the response.
type ReadResult<T> = Result<Option<T>, Fatal>;

fn read_within(store: &Store, mut work: RangeWork, room: usize) -> ReadResult<RangeResponse> {
    while work.held_bytes() <= room {
        if let Step::Done(response) = work.step(store)? {
            return Ok(Some(response).filter(|it| row_bytes(&it.kvs) <= room));
        }
    }
    Ok(None)
}

/// A part of a response that can have the rows of a range.
enum RowsPlace<'r> {
    Range(&'r mut RangeResponse),
    Deletion(&'r mut DeleteRangeResponse),
}

fn add_places<'r>(txn: &'r mut TxnResponse, places: &mut Vec<RowsPlace<'r>>) {
    for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match response {
            OpResponse::ResponseRange(range) => places.push(RowsPlace::Range(range)),
            OpResponse::ResponseDeleteRange(deletion) => places.push(RowsPlace::Deletion(deletion)),
            OpResponse::ResponseTxn(nested) => add_places(nested, places),
            OpResponse::ResponsePut(_) => {}
        }
    }
}

/// The ranges of the command that is being applied.
#[derive(Default)]
pub(super) struct CommandRanges {
    /// Number of its ranges and deletions that have a response.
    pub(super) position: usize,
    /// Steps done so far for ranges that could be deferred.
    steps: usize,
    deferred: Vec<DeferredRange>,
}

impl CommandWriter<'_> {
    /// Reads the current state, including the changes of this command so far. The revision of the
    /// request must have been checked. The response is empty if it is deferred or does not fit.
    pub(super) fn range(
        &mut self,
        request: &RangeRequest,
        later: LaterOps<'_>,
    ) -> Result<RangeResponse, Fatal> {
        let Some(room) = self.response_room else { return Ok(RangeResponse::default()) };
        let lasting = self.lasting_revision(request, later);
        let (current, compacted) = (self.revision(), self.state().compacted);
        self.release();
        let mut work = None;
        while work.as_ref().map_or(0, RangeWork::held_bytes) <= room {
            if let Some(revision) = lasting {
                if self.ranges.steps >= self.store.options.immediate_range_steps_max {
                    let request = RangeRequest { revision, ..request.clone() };
                    let position = self.ranges.position;
                    let deferred = DeferredRange { position, request, current, compacted };
                    self.ranges.deferred.push(deferred);
                    return Ok(RangeResponse::default());
                }
                self.ranges.steps += 1;
            }
            let work = work.get_or_insert_with(|| {
                RangeWork::begin(&self.store.state(), request, current, compacted)
                    .expect("its revision was checked")
            });
            if let Step::Done(response) = work.step(self.store)? {
                let fits = self.take_room(row_bytes(&response.kvs));
                return Ok(if fits { response } else { RangeResponse::default() });
            }
        }
        self.response_room = None;
        Ok(RangeResponse::default())
    }

    /// Returns a revision at which a range has the same result after this command. `None` if there is
    /// none, and for a single key.
    fn lasting_revision(&mut self, request: &RangeRequest, later: LaterOps<'_>) -> Option<i64> {
        let span = KeySpan::of(&request.key, &request.range_end);
        if request.range_end.is_empty() {
            None
        } else if request.revision > 0 {
            Some(request.revision)
        } else if !later.may_use(span) {
            Some(self.revision())
        } else {
            (!self.state().pending.may_have_changed(span)).then_some(self.revision_before)
        }
    }

    pub(super) fn take_deferred_ranges(&mut self) -> Option<DeferredRanges> {
        let ranges = std::mem::take(&mut self.ranges.deferred);
        let room = self.response_room.filter(|_| !ranges.is_empty())?;
        Some(DeferredRanges { ranges, room, _pin: self.store.pin(self.state().compacted) })
    }
}
