//! Past events, for watchers that start at an old revision or have fallen behind. Recent events are
//! in RAM. Older ones are rebuilt from the engine.
//!
//! The index names the revisions that changed a key of the watcher, and only these are read. If the
//! watcher has too many keys for that, all revisions are read.

use std::sync::Arc;

use proto::mvccpb::event::EventType;

use super::scan;
use crate::engine::{Blocking, StepLimit};
use crate::mvcc::Store;
use crate::mvcc::index::slot::Record;
use crate::mvcc::persist::rows::{self, StoredRow};
use crate::mvcc::recent::{ChangeEvent, RevisionEvents};
use crate::mvcc::span::{Changes, KeySpan};
use crate::mvcc::state::State;
use crate::{Fatal, ReadError, Refusal, Revision, thresholds};

/// Maximum number of steps in one call.
const STEPS_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    /// Maximum number of revisions returned.
    pub revisions: usize,
    /// Bytes of events after which no further revision is added.
    pub bytes: usize,
}

impl HistoryLimits {
    fn is_used_up(self) -> bool {
        self.revisions == 0 || self.bytes == 0
    }
}

#[derive(Debug)]
pub struct History {
    /// Revisions with a wanted event, ascending. They may hold unwanted events, too, and a
    /// [large](RevisionEvents::is_large) one may hold only those.
    pub events: Vec<Arc<RevisionEvents>>,
    /// The first revision that was not examined.
    pub next: i64,
    /// The newest revision of the history when the call ended. If `next` is above it, `events` has all wanted events.
    pub current: i64,
}

/// Wanted revisions, and the first revision that was not examined.
type HistoryStep = (Vec<Arc<RevisionEvents>>, i64);

impl Store {
    /// Returns the first revision from `from` on that may have changed a key of the span. It is
    /// above the current revision if there is none. `None` if the span has too many keys to examine.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] when `from` is below the compaction watermark.
    pub fn next_change(&self, from: i64, span: KeySpan<'_>) -> Result<Option<i64>, ReadError> {
        let state = self.state();
        if from < state.compacted {
            return Err(Refusal::Compacted.into());
        }
        Ok(span.next_change(&state.index, from))
    }

    /// Returns the revisions from `from` on that changed a key of the span, within the limits.
    /// `None` if that would wait for the disk and `blocking` forbids it.
    ///
    /// # Errors
    /// [`Refusal::Compacted`] when `from` is below the compaction watermark.
    pub fn history(
        &self,
        from: i64,
        limits: HistoryLimits,
        span: KeySpan<'_>,
        blocking: Blocking,
    ) -> Result<Option<History>, ReadError> {
        let mut history = History { events: Vec::new(), next: from.max(1), current: 0 };
        let mut remaining = limits;
        let _pin = {
            let state = self.state();
            if from < state.compacted {
                return Err(Refusal::Compacted.into());
            }
            self.pin(state.compacted)
        };
        for step in 0..STEPS_MAX {
            let Some((revisions, next)) =
                self.history_step(history.next, remaining, span, blocking)?
            else {
                return Ok((step > 0).then_some(history));
            };
            history.next = next;
            for events in revisions {
                if remaining.is_used_up() {
                    history.next = events.main;
                    break;
                }
                remaining.revisions -= 1;
                remaining.bytes = room_after(&events, remaining.bytes);
                history.events.push(events);
            }
            history.current = self.revision();
            if remaining.is_used_up() || history.next > history.current {
                break;
            }
        }
        Ok(Some(history))
    }

    /// Reads from `from` on, either from RAM or from the engine. `None` as in [`Store::history`].
    fn history_step(
        &self,
        from: i64,
        remaining: HistoryLimits,
        span: KeySpan<'_>,
        blocking: Blocking,
    ) -> Result<Option<HistoryStep>, Fatal> {
        let count = remaining.revisions.min(thresholds().history_step_revisions);
        let state = self.state();
        let below_ram = state.revision_below_ram();
        if from > below_ram {
            return Ok(Some(from_ram(&state, from, count, span)));
        }
        let changes = span.changes(&state.index, from..below_ram + 1, count);
        drop(state);
        let (rows, next) = match changes {
            Some(mut changes) => {
                changes.keep_bytes(remaining.bytes);
                let revisions: Vec<_> = changes.records.iter().map(Record::revision).collect();
                let rows = rows::read_versions(&*self.reader, &revisions, blocking)?;
                let Some(rows) = rows else { return Ok(None) };
                (rows.collect(), changes.end)
            }
            // A scan has no non-blocking mode.
            None if blocking == Blocking::Forbidden => return Ok(None),
            None => self.scan_engine(from, below_ram, span)?,
        };
        Ok(Some((self.events_of(rows), next)))
    }

    /// Reads wanted rows from the engine, from revision `from` up to `upto`. Also returns the first
    /// revision not examined.
    fn scan_engine(
        &self,
        from: i64,
        upto: i64,
        span: KeySpan<'_>,
    ) -> Result<(Vec<StoredRow>, i64), Fatal> {
        let mut next = Revision::new(from, 0);
        let mut found: Vec<StoredRow> = Vec::new();
        // A revision is returned whole, so the scan must end between two revisions.
        loop {
            let (rows, after) = scan::versions(&*self.reader, next, upto, StepLimit::SHORT)?;
            found.extend(rows.into_iter().filter(|row| span.contains(row.key())));
            next = after;
            if after.sub == 0 {
                break;
            }
            let of_whole_revisions = found.partition_point(|row| row.at.main < after.main);
            if of_whole_revisions > 0 || found.is_empty() && after.main > from {
                found.truncate(of_whole_revisions);
                break;
            }
        }
        Ok((found, next.main))
    }

    /// Converts the rows that no compaction has dropped.
    fn events_of(&self, rows: Vec<StoredRow>) -> Vec<Arc<RevisionEvents>> {
        let mut revisions: Vec<RevisionEvents> = Vec::new();
        let mut rows = rows.into_iter();
        while rows.len() > 0 {
            let state = self.state();
            for row in rows.by_ref().take(thresholds().history_step_revisions) {
                let slot = state.index.find(row.key()).filter(|slot| slot.contains(row.at));
                let Some(slot) = slot else { continue };
                let main = row.at.main;
                let previous = slot.at(main - 1).filter(|(record, _)| !record.is_tombstone());
                let event = event(row, previous.map(|(record, _)| record.revision()));
                match revisions.last_mut().filter(|last| last.main == main) {
                    Some(last) => last.events.push(event),
                    None => revisions.push(RevisionEvents { main, events: [event].into() }),
                }
            }
        }
        revisions.into_iter().map(Arc::new).collect()
    }
}

fn event(row: StoredRow, previous: Option<Revision>) -> ChangeEvent {
    let (kind, kv) = match row.tombstone {
        true => (EventType::Delete, rows::encode_deleted(row.key(), row.at.main)),
        false => (EventType::Put, row.kv),
    };
    let create = kind == EventType::Put && rows::own_fields(&kv).generation.created == row.at.main;
    ChangeEvent { kind, kv, previous, create }
}

fn from_ram(state: &State, from: i64, count: usize, span: KeySpan<'_>) -> HistoryStep {
    let end = from.max(state.revision + 1);
    if let Some(Changes { records, end, .. }) = span.changes(&state.index, from..end, count) {
        let revisions = records.chunk_by(|a, b| a.main == b.main);
        return (revisions.map(|records| events_in_ram(state, records)).collect(), end);
    }
    let mut revisions = state.events_from(from).take_while(|it| it.main < end);
    let examined = revisions.by_ref().take(thresholds().history_step_revisions);
    // The caller searches a large revision, without the lock.
    let wanted =
        examined.filter(|it| it.is_large() || it.events.iter().any(|it| span.contains(it.key())));
    (wanted.cloned().collect(), revisions.next().map_or(end, |next| next.main))
}

/// Returns the events of some records of one revision. The revision may have millions of others, which
/// each watcher would have to examine.
fn events_in_ram(state: &State, records: &[Record]) -> Arc<RevisionEvents> {
    let all = state.events(records[0].main).expect("it has rows");
    if records.len() == all.events.len() {
        return all.clone();
    }
    let event = |record: &Record| state.row(record.revision()).expect("it has rows").clone();
    Arc::new(RevisionEvents { main: all.main, events: records.iter().map(event).collect() })
}

/// Returns what the events leave of `room` bytes. Examines no more of them than fit.
fn room_after(revision: &RevisionEvents, room: usize) -> usize {
    let mut lengths = revision.events.iter().map(|event| event.kv.as_bytes().len());
    lengths.try_fold(room, usize::checked_sub).unwrap_or(0)
}
