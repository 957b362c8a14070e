//! Rows in RAM: all revisions since the last checkpoint, as watch events.
//!
//! Watchers read the same events, so their bytes exist only once. Compactions also drop rows here;
//! those that are dropped before the next checkpoint are never written to the engine.

use std::sync::Arc;

use proto::EncodedKeyValue;
use proto::mvccpb::event::EventType;
use smallvec::SmallVec;

use super::chunks::Chunks;
use crate::Revision;
use crate::key_order::key_in;
use crate::thresholds;

/// Approximate RAM of a row beyond its encoded bytes: the event, counters, rounding by the allocator.
const EVENT_BYTES: usize = 208;
/// The same for a revision.
const REVISION_BYTES: usize = 64;

/// All changes of one revision.
#[derive(Debug)]
pub struct RevisionEvents {
    pub main: i64,
    /// In order of sub-revision. Most revisions have one.
    pub events: SmallVec<[ChangeEvent; 1]>,
}

impl RevisionEvents {
    /// True if a pass over the events takes too long for a thread that serves clients.
    pub fn is_large(&self) -> bool {
        self.events.len() > thresholds().inline_events
    }
}

#[derive(Clone, Debug)]
pub struct ChangeEvent {
    pub kind: EventType,
    /// For a put the whole key-value pair, for a delete the key and the revision.
    pub kv: EncodedKeyValue,
    /// The version that was live before this revision.
    pub previous: Option<Revision>,
    /// True if this put created the key.
    pub create: bool,
}

impl ChangeEvent {
    pub fn key(&self) -> &[u8] {
        key_in(self.kv.as_bytes())
    }

    /// Size of the row that a put has written. 0 for a deletion.
    pub fn put_bytes(&self) -> usize {
        if self.kind == EventType::Put { self.kv.as_bytes().len() } else { 0 }
    }
}

#[derive(Debug)]
pub(crate) struct RecentRows {
    /// Main revision of the first entry.
    first: i64,
    entries: Chunks<Entry>,
    bytes: usize,
    /// RAM and main revision of the largest revision. Zeros once a compaction has dropped it.
    largest: (usize, i64),
}

#[derive(Debug, Default)]
struct Entry {
    /// `None` when a compaction has dropped all its rows.
    events: Option<Arc<RevisionEvents>>,
    /// Number of rows that no compaction has dropped.
    rows: usize,
}

impl RecentRows {
    /// Creates an empty `RecentRows`. The first revision that is pushed must be `first`.
    pub(crate) fn new(first: i64) -> Self {
        Self { first, entries: Chunks::default(), bytes: 0, largest: (0, 0) }
    }

    /// The lowest main revision that can be in here.
    pub(crate) fn first(&self) -> i64 {
        self.first
    }

    /// Approximate RAM in use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.entries.len() * size_of::<Entry>()
    }

    /// The same without the largest revision.
    pub(crate) fn bytes_without_largest(&self) -> usize {
        self.bytes().saturating_sub(self.largest.0)
    }

    pub(crate) fn push(&mut self, events: Arc<RevisionEvents>) {
        assert_eq!(events.main, self.first + self.entries.len() as i64, "revisions have no gaps");
        let bytes = bytes_of(&events);
        self.bytes += bytes;
        self.largest = self.largest.max((bytes, events.main));
        self.entries.push(Entry { rows: events.events.len(), events: Some(events) });
    }

    fn position(&self, main: i64) -> Option<usize> {
        usize::try_from(main.checked_sub(self.first)?).ok()
    }

    pub(crate) fn revision(&self, main: i64) -> Option<&Arc<RevisionEvents>> {
        self.entries.get(self.position(main)?)?.events.as_ref()
    }

    /// The revisions from `main` on that still have rows.
    pub(crate) fn from(&self, main: i64) -> impl Iterator<Item = &Arc<RevisionEvents>> {
        let position = self.position(main).unwrap_or(0);
        self.entries.iter_from(position).filter_map(|entry| entry.events.as_ref())
    }

    /// All revisions that still have rows.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<RevisionEvents>> {
        self.entries.iter().filter_map(|entry| entry.events.as_ref())
    }

    /// True if no compaction has dropped a row of this revision.
    pub(crate) fn has_all_rows(&self, events: &RevisionEvents) -> bool {
        let entry = self.position(events.main).and_then(|position| self.entries.get(position));
        entry.is_some_and(|entry| entry.rows == events.events.len())
    }

    pub(crate) fn row(&self, at: Revision) -> Option<&ChangeEvent> {
        self.revision(at.main)?.events.get(usize::try_from(at.sub).ok()?)
    }

    /// Counts a row of `main` that a compaction has dropped. Returns the events of the revision if
    /// it was the last row. The caller must drop them after it has released its locks.
    pub(crate) fn drop_row(&mut self, main: i64) -> Option<Arc<RevisionEvents>> {
        let position = self.position(main)?;
        let entry = self.entries.get_mut(position)?;
        entry.rows = entry.rows.checked_sub(1)?;
        if entry.rows > 0 {
            return None;
        }
        let events = entry.events.take();
        self.bytes -= events.as_deref().map_or(0, bytes_of);
        if self.largest.1 == main {
            self.largest = (0, 0);
        }
        while self.entries.front().is_some_and(|entry| entry.events.is_none()) {
            self.entries.pop_front();
            self.first += 1;
        }
        events
    }
}

/// Approximate RAM of an event.
fn event_bytes(event: &ChangeEvent) -> usize {
    event.kv.as_bytes().len() + EVENT_BYTES
}

fn bytes_of(events: &RevisionEvents) -> usize {
    REVISION_BYTES + events.events.iter().map(event_bytes).sum::<usize>()
}
