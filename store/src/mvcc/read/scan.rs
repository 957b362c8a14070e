//! Reads rows in order of revision, in bounded steps: first from the engine, then from RAM. A
//! checkpoint may move rows from RAM to the engine between two steps.
//!
//! [`SnapshotSource`] is a consistent view of the store, from which a snapshot file is written.

use std::sync::Arc;

use proto::mvccpb::event::EventType;

use crate::engine::{Reader, StepLimit, ValueStep};
use crate::key_order::sorted_positions;
use crate::mvcc::Store;
use crate::mvcc::auth::Auth;
use crate::mvcc::index::slot::Slot;
use crate::mvcc::persist::meta::Meta;
use crate::mvcc::persist::rows::{self, StoredRow};
use crate::mvcc::pins::Pin;
use crate::mvcc::state::State;
use crate::mvcc::tables::leases::Lease;
use crate::{Fatal, Revision};

/// A consistent view of the whole store. While it exists, later compactions do not remove rows.
pub struct SnapshotSource {
    /// Everything but the rows, the leases, users and roles.
    pub meta: Meta,
    pub leases: Vec<Lease>,
    pub auth: Arc<Auth>,
    store: Arc<Store>,
    _pin: Pin,
}

impl Store {
    pub fn snapshot_source(self: &Arc<Self>) -> SnapshotSource {
        let _between_commands = self.between_commands();
        let state = self.state();
        let pin = self.pin(state.compacted);
        // The rows are those that the last compaction keeps, even if its removal is not complete
        // here.
        let mut meta = Meta { finished: state.compacted, ..state.meta() };
        meta.hashes.retain(|it| it.hash.is_some());
        let leases = state.leases.list();
        SnapshotSource { meta, leases, auth: self.auth(), store: self.clone(), _pin: pin }
    }
}

impl SnapshotSource {
    /// The rows in order of revision, read in bounded steps.
    pub fn rows(&self) -> SnapshotSourceRows<'_> {
        let scan = Scan::new(self.meta.revision, self.meta.compacted);
        SnapshotSourceRows { store: &self.store, scan, step: Vec::new().into_iter() }
    }
}

/// Iterator over the rows. Ends after the first error.
pub struct SnapshotSourceRows<'a> {
    store: &'a Store,
    scan: Scan,
    step: std::vec::IntoIter<StoredRow>,
}

impl Iterator for SnapshotSourceRows<'_> {
    type Item = Result<StoredRow, Fatal>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(row) = self.step.next() {
                return Some(Ok(row));
            }
            match self.scan.step(self.store, &|_, _, _| true) {
                Ok(rows) => self.step = rows?.into_iter(),
                Err(fatal) => {
                    self.scan = Scan::new(-1, -1);
                    return Some(Err(fatal));
                }
            }
        }
    }
}

/// Rows that are looked up in the index while the lock is held once.
const LOOKUP_ROWS: usize = 256;

/// A scan of the rows up to a revision. It leaves out the rows that a compaction at `compacted`
/// drops, whether or not they are removed yet. No later compaction may remove rows meanwhile.
#[derive(Debug)]
pub(crate) struct Scan {
    next: Revision,
    upto: i64,
    compacted: i64,
}

/// Decides whether a scan returns a row that is not above `compacted`, given the key's slot, the row's
/// revision, and whether it is a tombstone.
pub(crate) type RowFilter<'a> = &'a dyn Fn(&Slot, Revision, bool) -> bool;

impl Scan {
    pub(crate) fn new(upto: i64, compacted: i64) -> Self {
        Self { next: Revision::default(), upto, compacted }
    }

    /// Returns the next rows, perhaps none; `None` at the end.
    pub(crate) fn step(
        &mut self,
        store: &Store,
        select: RowFilter<'_>,
    ) -> Result<Option<Vec<StoredRow>>, Fatal> {
        if self.next.main > self.upto {
            return Ok(None);
        }
        let state = store.state();
        let below_ram = state.revision_below_ram();
        let in_ram = (self.next.main > below_ram).then(|| self.read_ram(&state));
        drop(state);
        let (mut rows, next) = match in_ram {
            Some(read) => read,
            None => versions(&*store.reader, self.next, below_ram.min(self.upto), StepLimit::LONG)?,
        };
        self.next = next;
        let old = &rows[..rows.partition_point(|row| row.at.main <= self.compacted)];
        let mut wanted = self.wanted(store, old, select).into_iter();
        rows.retain(|_| wanted.next().unwrap_or(true));
        Ok(Some(rows))
    }

    /// Returns the next rows from RAM, and the revision to continue from.
    fn read_ram(&self, state: &State) -> (Vec<StoredRow>, Revision) {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for events in state.events_from(self.next.main).take_while(|it| it.main <= self.upto) {
            let first = if events.main == self.next.main { self.next.sub } else { 0 };
            for (event, sub) in events.events.iter().skip(first as usize).zip(first..) {
                let at = Revision::new(events.main, sub);
                if StepLimit::SHORT.is_reached(rows.len(), bytes) {
                    return (rows, at);
                }
                bytes += event.kv.as_bytes().len();
                let tombstone = event.kind == EventType::Delete;
                let kv = if tombstone { rows::tombstone_row(&event.kv) } else { event.kv.clone() };
                rows.push(StoredRow { at, tombstone, kv });
            }
        }
        (rows, Revision::new(self.upto + 1, 0))
    }

    /// Decides for each of these rows, which are not above `compacted`. They are looked up in the
    /// order of their keys, so that the processor's cache has the parts of the index that they need.
    fn wanted(&self, store: &Store, rows: &[StoredRow], select: RowFilter<'_>) -> Vec<bool> {
        let keys: Vec<&[u8]> = rows.iter().map(StoredRow::key).collect();
        let mut order = sorted_positions(keys.len(), |position| keys[position]).peekable();
        let mut wanted = vec![false; rows.len()];
        while order.peek().is_some() {
            let state = store.state();
            for position in order.by_ref().take(LOOKUP_ROWS) {
                let StoredRow { at, tombstone, .. } = rows[position];
                let is_kept = |slot: &&Slot| {
                    let newest = slot.at(self.compacted).map(|(record, _)| record.revision());
                    newest == Some(at) && (!tombstone || at.main == self.compacted)
                };
                let slot = state.index.find(keys[position]).filter(is_kept);
                wanted[position] = slot.is_some_and(|slot| select(slot, at, tombstone));
            }
        }
        wanted
    }
}

/// Reads the versions of the engine from `from` up to main revision `upto`, within the limit. Also
/// returns the revision to continue from.
pub(crate) fn versions(
    reader: &dyn Reader,
    from: Revision,
    upto: i64,
    limit: StepLimit,
) -> Result<(Vec<StoredRow>, Revision), Fatal> {
    let ValueStep { rows, next } = reader.scan_values(from..Revision::new(upto + 1, 0), limit)?;
    Ok((rows.into_iter().map(|(at, row)| rows::decode_value_row(at, row)).collect(), next))
}
