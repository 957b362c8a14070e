//! The index: all keys with their records, ordered, in RAM. It has no values.
//!
//! The keys are in leaves of up to 128, which an ordered map holds by separator: the leaf of a
//! separator has the keys from it up to the next separator. Each leaf has sums over its keys, so
//! that counts and compactions can skip it without reading its keys.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use super::leaf::{KeyParts, LEAF_SLOTS_MAX, Leaf, shared_prefix};
use super::leases::LeaseHandle;
use super::slot::{CompactedSlot, Generation, Record, Slot};
use crate::Revision;
use crate::mutants::{Bug, injected};

/// Leaves with fewer keys than this are merged with the next one after a compaction.
const LEAF_SLOTS_MIN: usize = 32;

#[derive(Debug)]
pub(super) struct Index {
    /// Never empty: the first separator is the empty key.
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    live: u64,
}

/// Result of adding a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct PutOutcome {
    pub(super) generation: Generation,
    /// The record that was the newest before, live or not.
    pub(super) superseded: Option<Record>,
    /// The lease that the key was attached to before.
    pub(super) detached: Option<LeaseHandle>,
}

/// Action of a walk at a leaf: visit its keys, skip them, or end before them.
pub(super) enum LeafAction {
    Enter,
    Skip,
    Stop,
}

/// Visitor of a walk over the index.
pub(super) trait IndexVisitor<'a> {
    /// Called for each leaf that is completely inside the range.
    fn leaf(&mut self, _leaf: &Leaf) -> LeafAction {
        LeafAction::Enter
    }

    /// Called for each key in order. A break ends the walk before that key.
    fn slot(&mut self, key: KeyParts<'a>, slot: &'a Slot) -> ControlFlow<()>;
}

impl Index {
    pub(super) fn new() -> Self {
        Self { leaves: BTreeMap::from([(Box::default(), Leaf::default())]), live: 0 }
    }

    /// Number of live keys.
    pub(super) fn live(&self) -> u64 {
        self.live
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<&Slot> {
        let (_, leaf) = self.leaves.range::<[u8], _>(up_to(key)).next_back()?;
        leaf.find(key).ok().map(|position| leaf.slot(position))
    }

    fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        let leaf = self.leaves.range_mut::<[u8], _>(up_to(key)).next_back();
        leaf.expect("the first separator is the empty key").1
    }

    /// Records a put of `key`, attached to `lease`.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        record: Record,
        lease: Option<LeaseHandle>,
    ) -> PutOutcome {
        self.add(key, record, lease, |slot| match slot {
            Some(slot) if slot.is_live() || injected(Bug::VersionsOutliveDeletion) => {
                Generation { version: slot.generation.version + 1, ..slot.generation }
            }
            _ => Generation { created: record.main, version: 1 },
        })
    }

    /// Records the deletion of `key`. Returns the record that was live, and its lease. `None` if
    /// the key is not live; then nothing changes.
    pub(super) fn delete(
        &mut self,
        key: &[u8],
        at: Revision,
    ) -> Option<(Record, Option<LeaseHandle>)> {
        let leaf = self.leaf_mut(key);
        let position = leaf.find(key).ok()?;
        if !leaf.slot(position).is_live() {
            return None;
        }
        let superseded = leaf.change(position, |slot| {
            let superseded = (slot.newest, slot.lease);
            slot.append(Record::tombstone(at), Generation::default(), None);
            superseded
        });
        self.live -= 1;
        Some(superseded)
    }

    /// Adds a record that was read from the engine. Records of a key must come in order.
    pub(super) fn restore(
        &mut self,
        key: &[u8],
        record: Record,
        generation: Generation,
        lease: Option<LeaseHandle>,
    ) -> PutOutcome {
        self.add(key, record, lease, |_| generation)
    }

    /// Adds the newest record of a key. `generation` gets the slot, if the key has one.
    fn add(
        &mut self,
        key: &[u8],
        record: Record,
        lease: Option<LeaseHandle>,
        generation: impl FnOnce(Option<&Slot>) -> Generation,
    ) -> PutOutcome {
        let leaf = self.leaf_mut(key);
        let found = leaf.find(key);
        let before = found.ok().map(|position| leaf.slot(position));
        let (generation, was_live) = (generation(before), before.is_some_and(Slot::is_live));
        let (superseded, detached) = (before.map(|it| it.newest), before.and_then(|it| it.lease));
        let new = || Slot::new(record, generation, lease);
        match found {
            Ok(position) => leaf.change(position, |slot| slot.append(record, generation, lease)),
            Err(position) if leaf.len() < LEAF_SLOTS_MAX => leaf.insert(position, key, new()),
            Err(position) => self.insert_into_full_leaf(key, position, new()),
        }
        self.live = self.live + u64::from(!record.is_tombstone()) - u64::from(was_live);
        PutOutcome { generation, superseded, detached }
    }

    fn insert_into_full_leaf(&mut self, key: &[u8], position: usize, slot: Slot) {
        let leaf = self.leaf_mut(key);
        if position == leaf.len() {
            // The leaf is not split: keys that are added in ascending order leave full leaves
            // behind.
            let last = leaf.key(position - 1).to_vec();
            let mut right = Leaf::default();
            right.insert(0, key, slot);
            self.leaves.insert(separator(&last, key), right);
            return;
        }
        let middle = LEAF_SLOTS_MAX / 2;
        let mut right = leaf.split_off(middle);
        let first = right.key(0).to_vec();
        match position.checked_sub(middle + 1) {
            Some(position) => right.insert(position + 1, key, slot),
            None => leaf.insert(position, key, slot),
        }
        let last = leaf.key(leaf.len() - 1).to_vec();
        self.leaves.insert(separator(&last, &first), right);
    }

    /// Visits the slots of `[from, end)` in key order; without `end`, all from `from` on. Returns
    /// the key before which the visitor ended the walk, from which another walk can continue.
    pub(super) fn walk<'a>(
        &'a self,
        from: &[u8],
        end: Option<&[u8]>,
        visitor: &mut impl IndexVisitor<'a>,
    ) -> Option<Vec<u8>> {
        if end.is_some_and(|end| end <= from) {
            return None;
        }
        let before = |key: KeyParts<'_>| end.is_none_or(|end| key.cmp(end).is_lt());
        let first = self.leaves.range::<[u8], _>(up_to(from)).next_back();
        let first = first.map_or(&[][..], |(separator, _)| &**separator);
        for (_, leaf) in self.leaves.range::<[u8], _>((Bound::Included(first), Bound::Unbounded)) {
            let start = leaf.find(from).unwrap_or_else(|position| position);
            if start == leaf.len() {
                continue;
            }
            if start == 0 && before(leaf.key(leaf.len() - 1)) {
                match visitor.leaf(leaf) {
                    LeafAction::Enter => {}
                    LeafAction::Skip => continue,
                    LeafAction::Stop => return Some(leaf.key(0).to_vec()),
                }
            }
            for position in start..leaf.len() {
                let key = leaf.key(position);
                if !before(key) {
                    return None;
                }
                if visitor.slot(key, leaf.slot(position)).is_break() {
                    return Some(key.to_vec());
                }
            }
        }
        None
    }

    /// Drops the records that a compaction at `main` drops, beginning with the key `from`. Handles
    /// up to `budget` records and leaves. Returns the key to continue from, or `None` at the end.
    pub(super) fn trim(
        &mut self,
        from: &[u8],
        main: i64,
        mut budget: usize,
        mut dropped: impl FnMut(usize, Record),
    ) -> Option<Vec<u8>> {
        let first = self.leaves.range::<[u8], _>(up_to(from)).next_back();
        let mut at: Box<[u8]> = first.map_or(Box::default(), |(separator, _)| separator.clone());
        loop {
            let leaf = self.leaves.get_mut(&at).expect("only this walk removes leaves");
            let mut position = leaf.find(from).unwrap_or_else(|position| position);
            while leaf.with_history() > 0 && position < leaf.len() {
                let key_bytes = leaf.key(position).len();
                let drop = |record| dropped(key_bytes, record);
                match leaf.change(position, |slot| slot.trim(main, &mut budget, drop)) {
                    CompactedSlot::Done => position += 1,
                    CompactedSlot::Emptied => leaf.remove(position),
                    CompactedSlot::Unfinished => return Some(leaf.key(position).to_vec()),
                }
            }
            budget = budget.saturating_sub(1);
            let next = self.merge_short_leaf(&at)?;
            if budget == 0 {
                return Some(next.into_vec());
            }
            at = next;
        }
    }

    /// Removes an empty leaf, or merges a short one with the next. Returns the separator to
    /// continue from.
    fn merge_short_leaf(&mut self, at: &[u8]) -> Option<Box<[u8]>> {
        let length = self.leaves.get(at).map_or(0, Leaf::len);
        let after = (Bound::Excluded(at), Bound::Unbounded);
        let next = self.leaves.range::<[u8], _>(after).next();
        let next = next.map(|(separator, right)| (separator.clone(), right.len()));
        if length == 0 && !at.is_empty() {
            self.leaves.remove(at);
            return next.map(|(separator, _)| separator);
        }
        let (next, right) = next?;
        if length < LEAF_SLOTS_MIN && length + right <= LEAF_SLOTS_MAX - LEAF_SLOTS_MIN {
            let right = self.leaves.remove(&next).expect("just seen");
            self.leaves.get_mut(at).expect("just seen").merge(right);
            // The keys of the merged leaf have not been trimmed yet.
            return Some(at.into());
        }
        Some(next)
    }

    /// Bytes that the index has on the heap, without the overhead of the allocator.
    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        // A node of the map is about two thirds full.
        let entry = (size_of::<Box<[u8]>>() + size_of::<Leaf>()) * 3 / 2;
        let bytes = self.leaves.iter().map(|(key, leaf)| key.len() + leaf.heap_bytes() + entry);
        bytes.sum()
    }
}

fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

/// The shortest key above `left` and not above `right`.
fn separator(left: &[u8], right: &[u8]) -> Box<[u8]> {
    debug_assert!(left < right);
    right[..=shared_prefix(left, right)].into()
}
