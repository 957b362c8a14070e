//! A watcher: its options, its position, and the batch of events that is collected for it.

use std::sync::Arc;

use proto::EncodedKeyValue;
use proto::etcdserverpb::WatchCreateRequest;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use store::Fatal;
use store::engine::Blocking;
use store::mvcc::{ChangeEvent, RowRead};

use super::hub::HistorySource;
use super::index::Span;
use super::ring::Hold;
use crate::memory::Reservation;

/// Options of a watcher, fixed when it is created.
#[derive(Debug)]
pub(super) struct WatchOptions {
    pub(super) span: Span,
    /// The requested start revision; 0 is the next one.
    pub(super) start: i64,
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    pub(super) progress: bool,
}

impl WatchOptions {
    /// `None` if no key can be in its span.
    pub(super) fn new(request: WatchCreateRequest) -> Option<Self> {
        let drops = |filter: FilterType| request.filters.contains(&(filter as i32));
        let (puts, deletes) = (!drops(FilterType::Noput), !drops(FilterType::Nodelete));
        Some(Self {
            span: Span::new(request.key, request.range_end)?,
            start: request.start_revision,
            puts,
            deletes,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress: request.progress_notify,
        })
    }

    pub(super) fn wants(&self, kind: EventType) -> bool {
        match kind {
            EventType::Put => self.puts,
            EventType::Delete => self.deletes,
        }
    }
}

pub(super) struct Watcher {
    pub(super) stream: usize,
    pub(super) id: i64,
    pub(super) options: Arc<WatchOptions>,
    pub(super) position: Position,
    pub(super) batch: Batch,
    /// Set if it lags and was synced before. It reads the ring even below a compaction, and does not wait
    /// behind reads of history for that.
    pub(super) hold: Option<Hold>,
    /// True if it was sent events since the last periodic round of progress notifications.
    pub(super) had_events: bool,
    /// Revision of the last event that it was sent.
    pub(super) last_event: i64,
    /// Memory reservation of the watcher.
    pub(super) reservation: Reservation,
}

impl Watcher {
    pub(super) fn record_sent(&mut self, batch: &Batch) {
        (self.had_events, self.last_event) = (true, batch.last);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// In the lane's index. Needs the revisions from `from` on.
    Synced { from: i64 },
    /// Has everything before `next`. Resumes when `after` responses were taken from its stream's
    /// queue.
    Lagging { next: i64, after: u64 },
}

/// Events for one response. The batch of a lagging watcher has everything before `next` that was
/// not sent.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    pub(super) bytes: usize,
    pub(super) revisions: usize,
    pub(super) first: i64,
    pub(super) last: i64,
    /// True if the lane cannot complete the batch: a previous value is on the disk, or there is no
    /// memory for more events. Such a batch is not sent.
    pub(super) is_abandoned: bool,
}

impl Batch {
    pub(super) fn push(
        &mut self,
        revision: i64,
        change: &ChangeEvent,
        prev_kv: Option<EncodedKeyValue>,
    ) {
        if self.events.is_empty() {
            self.first = revision;
        }
        if self.last != revision {
            self.revisions += 1;
            self.last = revision;
        }
        self.bytes += size_of::<Event>() + change.kv.as_bytes().len();
        self.bytes += prev_kv.as_ref().map_or(0, |kv| kv.as_bytes().len());
        self.events.push(Event {
            r#type: change.kind as i32,
            kv: Some(change.kv.clone()),
            prev_kv,
        });
    }

    /// Adds the events of later revisions.
    pub(super) fn append(&mut self, mut later: Self) {
        if self.events.is_empty() {
            *self = later;
        } else if !later.events.is_empty() {
            self.events.append(&mut later.events);
            self.bytes += later.bytes;
            self.revisions += later.revisions;
            self.last = later.last;
        }
    }
}

/// Returns what a read at the revision before a change would: nothing if that revision is compacted,
/// even while the row still exists.
pub(super) fn read_previous(
    source: &dyn HistorySource,
    revision: i64,
    change: &ChangeEvent,
    blocking: Blocking,
) -> Result<RowRead, Fatal> {
    match change.previous {
        Some(at) if !change.create && revision > source.compacted() => source.row(at, blocking),
        _ => Ok(RowRead::Absent),
    }
}
