//! The history of one key: its newest record inline, older ones boxed. After a compaction most keys
//! have a single record, and need no memory for older ones.

use std::num::NonZeroU32;

use crate::Revision;
use crate::mutants::{Bug, injected};
use crate::mvcc::chunks::Chunks;

/// Bytes that a row counts in addition to its key and value, in all sizes that the store reports.
pub(crate) const ROW_OVERHEAD: u64 = 24;

/// Size of a version of a key, as the store reports it. A deletion has an empty value.
pub fn row_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    (key_bytes + value_bytes) as u64 + ROW_OVERHEAD
}

const TOMBSTONE: u32 = 1 << 31;
const LEASED: u32 = 1 << 30;
const SUB: u32 = LEASED - 1;

/// Entry of the index for one row: its revision, its kind, and the length of its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) main: i64,
    /// Sub-revision and flags.
    sub_and_flags: u32,
    value_bytes: u32,
}

impl Record {
    /// True if a row can have this revision: a transaction has fewer than 2^30 changes.
    pub(crate) fn can_be_at(at: Revision) -> bool {
        (0..i64::MAX).contains(&at.main) && (0..=i64::from(SUB)).contains(&at.sub)
    }

    pub(crate) fn put(at: Revision, value_bytes: usize, leased: bool) -> Self {
        let sub = u32::try_from(at.sub).expect("a transaction holds fewer than 2^30 changes");
        assert!(sub <= SUB, "a transaction holds fewer than 2^30 changes");
        let value_bytes = u32::try_from(value_bytes).expect("a value is shorter than 4 GiB");
        let sub_and_flags = if leased { sub | LEASED } else { sub };
        Self { main: at.main, sub_and_flags, value_bytes }
    }

    pub(crate) fn tombstone(at: Revision) -> Self {
        let mut record = Self::put(at, 0, false);
        record.sub_and_flags |= TOMBSTONE;
        record
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.main, i64::from(self.sub_and_flags & SUB))
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.sub_and_flags & TOMBSTONE != 0
    }

    pub(crate) fn is_leased(&self) -> bool {
        self.sub_and_flags & LEASED != 0
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes as usize
    }

    /// Size of the row.
    pub(crate) fn bytes(&self, key_bytes: usize) -> u64 {
        row_bytes(key_bytes, self.value_bytes())
    }
}

/// The current generation of a key: the revision that created it, and the number of puts since,
/// that one included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation {
    pub(crate) created: i64,
    pub(crate) version: i64,
}

/// A key's records, oldest first: `older`, then `newest`. A put after a tombstone begins a new
/// generation; the records of all generations are one sequence.
#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) newest: Record,
    /// Generation of `newest`; zeros if that is a tombstone.
    pub(crate) generation: Generation,
    older: Option<Box<OlderRecords>>,
    /// The lease the live version is attached to.
    pub(crate) lease: Option<LeaseHandle>,
}

/// Superseded records, and the total length of their values.
#[derive(Debug, Default)]
struct OlderRecords {
    records: Chunks<Record>,
    value_bytes: u64,
}

impl OlderRecords {
    fn push(&mut self, record: Record) {
        self.value_bytes += u64::from(record.value_bytes);
        self.records.push(record);
    }

    fn pop_front(&mut self) -> Option<Record> {
        let record = self.records.pop_front()?;
        self.value_bytes -= u64::from(record.value_bytes);
        Some(record)
    }
}

/// Result of a compaction for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompactedSlot {
    Done,
    /// No record of the key is left.
    Emptied,
    /// The budget ran out.
    Unfinished,
}

impl Slot {
    pub(crate) fn new(newest: Record, generation: Generation, lease: Option<LeaseHandle>) -> Self {
        Self { newest, generation, older: None, lease }
    }

    pub(crate) fn append(
        &mut self,
        record: Record,
        generation: Generation,
        lease: Option<LeaseHandle>,
    ) {
        debug_assert!(self.newest.revision() < record.revision());
        self.older.get_or_insert_default().push(self.newest);
        self.newest = record;
        self.generation = generation;
        self.lease = lease;
    }

    pub(crate) fn is_live(&self) -> bool {
        !self.newest.is_tombstone()
    }

    /// True if a compaction could ever drop a record of this slot.
    pub(crate) fn has_history(&self) -> bool {
        self.older.is_some() || self.newest.is_tombstone()
    }

    /// The newest record with a main revision of at most `main`, and its generation if the slot has
    /// it.
    pub(crate) fn at(&self, main: i64) -> Option<(Record, Option<Generation>)> {
        if self.newest.main <= main {
            return Some((self.newest, Some(self.generation)));
        }
        let older = &self.older.as_ref()?.records;
        let count = older.partition_point(|record| record.main <= main);
        older.get(count.checked_sub(1)?).map(|record| (*record, None))
    }

    /// The records from a main revision on.
    pub(crate) fn records_from(&self, main: i64) -> impl Iterator<Item = &Record> {
        let newest = Some(&self.newest).filter(|newest| newest.main >= main);
        let older = newest.and(self.older.as_ref()).into_iter().flat_map(move |older| {
            older.records.iter_from(older.records.partition_point(|record| record.main < main))
        });
        older.chain(newest)
    }

    pub(crate) fn contains(&self, at: Revision) -> bool {
        self.record(at).is_some()
    }

    /// The record of exactly that revision.
    fn record(&self, at: Revision) -> Option<Record> {
        if self.newest.revision() == at {
            return Some(self.newest);
        }
        let older = &self.older.as_ref()?.records;
        let before = older.partition_point(|record| record.revision() < at);
        older.get(before).copied().filter(|record| record.revision() == at)
    }

    /// Returns the size of the live version, and the size of all others.
    pub(crate) fn bytes(&self, key_bytes: usize) -> (u64, u64) {
        let newest = self.newest.bytes(key_bytes);
        let older = self.older.as_ref().map_or(0, |older| {
            older.records.len() as u64 * (key_bytes as u64 + ROW_OVERHEAD) + older.value_bytes
        });
        match self.is_live() {
            true => (newest, older),
            false => (0, older + newest),
        }
    }

    /// Returns the number and the size of the records with a main revision in `(after, upto]`.
    pub(crate) fn written(&self, after: i64, upto: i64, key_bytes: usize) -> (u64, u64) {
        let written = self.records_from(after.saturating_add(1)).take_while(|it| it.main <= upto);
        written.fold((0, 0), |(count, bytes), it| (count + 1, bytes + it.bytes(key_bytes)))
    }

    /// Drops the records that a compaction at `main` drops: all before the newest record at or
    /// below `main`, and that one, too, if it is a tombstone below `main`. Drops at most `budget`
    /// records in one call.
    pub(crate) fn trim(
        &mut self,
        main: i64,
        budget: &mut usize,
        mut dropped: impl FnMut(Record),
    ) -> CompactedSlot {
        let dead = |record: &Record| {
            record.main < main && (record.is_tombstone() || injected(Bug::CompactsLiveRow))
        };
        if let Some(older) = &mut self.older {
            let mut to_drop = if self.newest.main <= main {
                older.records.len()
            } else {
                let at_or_below = older.records.partition_point(|record| record.main <= main);
                let last = at_or_below.checked_sub(1).and_then(|last| older.records.get(last));
                at_or_below - usize::from(last.is_some_and(|last| !dead(last)))
            };
            while to_drop > 0 {
                if *budget == 0 {
                    return CompactedSlot::Unfinished;
                }
                *budget -= 1;
                to_drop -= 1;
                dropped(older.pop_front().expect("counted above"));
            }
            if older.records.is_empty() {
                self.older = None;
            }
        }
        if self.older.is_none() && dead(&self.newest) {
            if *budget == 0 {
                return CompactedSlot::Unfinished;
            }
            *budget -= 1;
            dropped(self.newest);
            return CompactedSlot::Emptied;
        }
        CompactedSlot::Done
    }

    /// Bytes that this slot has on the heap.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.older.as_ref().map_or(0, |older| {
            size_of::<OlderRecords>()
                + older.records.len().next_power_of_two() * size_of::<Record>()
        })
    }
}

/// Position of a lease in the table of leases. Valid until it is removed there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseHandle(NonZeroU32);

impl LeaseHandle {
    pub(crate) fn at(position: usize) -> Self {
        let number = u32::try_from(position + 1).ok().and_then(NonZeroU32::new);
        Self(number.expect("there is no room for 2^32 leases"))
    }

    pub(crate) fn position(self) -> usize {
        self.0.get() as usize - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(main: i64) -> Record {
        Record::put(Revision::new(main, 0), 10, false)
    }

    fn tombstone(main: i64) -> Record {
        Record::tombstone(Revision::new(main, 0))
    }

    fn slot(records: &[Record]) -> Slot {
        let mut slot = Slot::new(records[0], Generation::default(), None);
        for record in &records[1..] {
            slot.append(*record, Generation::default(), None);
        }
        slot
    }

    fn trim(records: &[Record], main: i64) -> (CompactedSlot, Vec<i64>) {
        let mut dropped = Vec::new();
        let trimmed = slot(records).trim(main, &mut 100, |record| dropped.push(record.main));
        (trimmed, dropped)
    }

    #[test]
    fn a_compaction_keeps_the_newest_record_at_its_revision() {
        let records = [put(2), put(4), tombstone(6), put(8), tombstone(10)];
        assert_eq!(trim(&records, 1), (CompactedSlot::Done, vec![]));
        assert_eq!(trim(&records, 3), (CompactedSlot::Done, vec![]));
        assert_eq!(trim(&records, 5), (CompactedSlot::Done, vec![2]));
        assert_eq!(trim(&records, 6), (CompactedSlot::Done, vec![2, 4]));
        assert_eq!(trim(&records, 7), (CompactedSlot::Done, vec![2, 4, 6]));
        assert_eq!(trim(&records, 9), (CompactedSlot::Done, vec![2, 4, 6]));
        assert_eq!(trim(&records, 10), (CompactedSlot::Done, vec![2, 4, 6, 8]));
        assert_eq!(trim(&records, 11), (CompactedSlot::Emptied, vec![2, 4, 6, 8, 10]));
    }

    #[test]
    fn a_slot_returns_the_total_size_of_its_records() {
        let mut slot = slot(&[put(2), put(4), tombstone(6), put(8)]);
        assert_eq!(slot.bytes(3), (37, 37 + 37 + 27));
        assert_eq!(slot.written(0, 8, 3), (4, 3 * 37 + 27));
        assert_eq!(slot.written(4, 7, 3), (1, 27));
        assert_eq!(slot.written(8, 9, 3), (0, 0));
        slot.trim(7, &mut 100, |_| {});
        assert_eq!(slot.bytes(3), (37, 0));
        slot.append(tombstone(9), Generation::default(), None);
        assert_eq!(slot.bytes(3), (0, 37 + 27));
    }

    #[test]
    fn the_newest_record_at_a_revision_is_found() {
        let slot = slot(&[put(2), put(4), tombstone(6)]);
        assert_eq!(slot.at(1), None);
        assert_eq!(slot.at(2).unwrap().0.main, 2);
        assert_eq!(slot.at(5).unwrap().0.main, 4);
        assert!(slot.at(9).unwrap().0.is_tombstone());
        assert!(slot.contains(Revision::new(4, 0)));
        assert!(!slot.contains(Revision::new(4, 1)));
        assert!(!slot.contains(Revision::new(5, 0)));
    }
}
