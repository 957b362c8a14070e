//! The index: all keys with their records, ordered, in RAM. It has no values.
//!
//! The keys are in leaves of up to 128. Each leaf has sums over its keys, so that counts and
//! compactions can skip it without reading its keys.

pub(crate) mod key_list;
pub(crate) mod leaf;
pub(crate) mod leaves;
pub(crate) mod slot;

use std::ops::ControlFlow;

use self::key_list::{KeyParts, shared_prefix};
use self::leaf::{LEAF_SLOTS_MAX, Leaf};
use self::leaves::{LeafPlace, Leaves};
use self::slot::{CompactedSlot, Generation, LeaseHandle, Record, Slot};
use crate::Revision;
use crate::mutants::{Bug, injected};

/// Leaves with fewer keys than this are merged with the next one after a compaction.
const LEAF_SLOTS_MIN: usize = 32;

#[derive(Debug)]
pub(crate) struct Index {
    leaves: Leaves,
    live: u64,
}

/// Result of adding a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PutOutcome {
    pub(crate) generation: Generation,
    /// The record that was the newest before, live or not.
    pub(crate) superseded: Option<Record>,
    /// The lease that the key was attached to before.
    pub(crate) detached: Option<LeaseHandle>,
}

/// Action of a walk at a leaf: visit its keys, skip them, or end before them.
pub(crate) enum LeafAction {
    Enter,
    Skip,
    Stop,
}

/// Visitor of a walk over the index.
pub(crate) trait IndexVisitor<'a> {
    /// Called for each leaf that is completely inside the range.
    fn leaf(&mut self, _leaf: &Leaf) -> LeafAction {
        LeafAction::Enter
    }

    /// Called for each key in order. A break ends the walk before that key.
    fn slot(&mut self, key: KeyParts<'a>, slot: &'a Slot) -> ControlFlow<()>;
}

impl Index {
    pub(crate) fn new() -> Self {
        Self { leaves: Leaves::new(), live: 0 }
    }

    /// Number of live keys.
    pub(crate) fn live(&self) -> u64 {
        self.live
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<&Slot> {
        let leaf = &self.leaves[self.leaves.place_of(key)];
        leaf.find(key).ok().map(|position| leaf.slot(position))
    }

    /// Records a put of `key`, attached to `lease`.
    pub(crate) fn put(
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
    pub(crate) fn delete(
        &mut self,
        key: &[u8],
        at: Revision,
    ) -> Option<(Record, Option<LeaseHandle>)> {
        let leaf = self.leaves.leaf_mut(key);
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
    pub(crate) fn restore(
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
        let leaf = self.leaves.leaf_mut(key);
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
        let place = self.leaves.place_of(key);
        let leaf = &mut self.leaves[place];
        if position == leaf.len() {
            // The leaf is not split: keys that are added in ascending order leave full leaves
            // behind.
            let last = leaf.key(position - 1).to_vec();
            let mut right = Leaf::default();
            right.insert(0, key, slot);
            self.leaves.insert_after(place, separator(&last, key), right);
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
        self.leaves.insert_after(place, separator(&last, &first), right);
    }

    /// Visits the slots of `[from, end)` in key order; without `end`, all from `from` on. Returns
    /// the key before which the visitor ended the walk, from which another walk can continue.
    pub(crate) fn walk<'a>(
        &'a self,
        from: &[u8],
        end: Option<&[u8]>,
        visitor: &mut impl IndexVisitor<'a>,
    ) -> Option<Vec<u8>> {
        if end.is_some_and(|end| end <= from) {
            return None;
        }
        let before = |key: KeyParts<'_>| end.is_none_or(|end| key.cmp(end).is_lt());
        let first = self.leaves.place_of(from);
        let mut next_start = self.leaves[first].find(from).unwrap_or_else(|position| position);
        for leaf in self.leaves.from(first) {
            let start = std::mem::take(&mut next_start);
            if start == leaf.len() {
                continue;
            }
            let ends_inside = before(leaf.key(leaf.len() - 1));
            if start == 0 && ends_inside {
                match visitor.leaf(leaf) {
                    LeafAction::Enter => {}
                    LeafAction::Skip => continue,
                    LeafAction::Stop => return Some(leaf.key(0).to_vec()),
                }
            }
            for position in start..leaf.len() {
                let key = leaf.key(position);
                if !ends_inside && !before(key) {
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
    pub(crate) fn trim(
        &mut self,
        from: &[u8],
        main: i64,
        mut budget: usize,
        mut dropped: impl FnMut(usize, Record),
    ) -> Option<Vec<u8>> {
        let mut place = self.leaves.place_of(from);
        loop {
            let leaf = &mut self.leaves[place];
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
            // Leaves without history are passed quickly.
            budget = budget.saturating_sub(1 + leaf.with_history() as usize / 4);
            let next = self.merge_short_leaf(place)?;
            if budget == 0 {
                return Some(next);
            }
            place = self.leaves.place_of(&next);
        }
    }

    /// Removes an empty leaf, or merges a short one with the next. Returns the separator to
    /// continue from.
    fn merge_short_leaf(&mut self, place: LeafPlace) -> Option<Vec<u8>> {
        let (length, next) = (self.leaves[place].len(), self.leaves.next(place));
        let separator = next.map(|next| self.leaves.separator(next).to_vec());
        if length == 0 && place != LeafPlace::FIRST {
            self.leaves.remove(place);
        } else if let Some(next) = next
            && length < LEAF_SLOTS_MIN
            && length + self.leaves[next].len() <= LEAF_SLOTS_MAX - LEAF_SLOTS_MIN
        {
            let right = self.leaves.remove(next);
            self.leaves[place].merge(right);
        }
        separator
    }

    /// Bytes that the index has on the heap, without the overhead of the allocator.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.leaves.heap_bytes()
    }
}

/// The shortest key above `left` and not above `right`.
fn separator<'r>(left: &[u8], right: &'r [u8]) -> &'r [u8] {
    debug_assert!(left < right);
    &right[..=shared_prefix(left, right)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    impl IndexVisitor<'_> for Vec<(Vec<u8>, i64)> {
        fn slot(&mut self, key: KeyParts<'_>, slot: &Slot) -> ControlFlow<()> {
            self.push((key.to_vec(), slot.newest.main));
            ControlFlow::Continue(())
        }
    }

    /// Many keys are prefixes of others.
    fn random_key(random: &mut StdRng) -> Vec<u8> {
        let parts: [&[u8]; 5] = [b"\0", b"a", b"/registry/pods/", b"/registry/nodes/", b"\xff"];
        let count = random.random_range(0..9);
        (0..count).flat_map(|_| parts[random.random_range(0..parts.len())].to_vec()).collect()
    }

    #[test]
    #[ignore = "slow"]
    fn the_index_matches_a_map_while_leaves_are_split_merged_and_removed() {
        let mut random = StdRng::seed_from_u64(3);
        let (mut index, mut model, mut main) = (Index::new(), BTreeMap::new(), 1);
        for share in [0.0, 0.5, 0.9, 1.0].repeat(5) {
            for _ in 0..6000 {
                let key = random_key(&mut random);
                main += 1;
                let put = index.put(&key, Record::put(Revision::new(main, 0), 1, false), None);
                assert_eq!(put.superseded.map(|record| record.main), model.insert(key, main));
            }
            let mut bounds = [random_key(&mut random), random_key(&mut random)];
            bounds.sort();
            let [start, end] = bounds;
            let mut found = Vec::new();
            index.walk(&start, Some(&end), &mut found);
            assert!(found.iter().map(|(key, main)| (key, main)).eq(model.range(start..end)));
            for (key, _) in found.iter().filter(|_| random.random_bool(share)) {
                main += 1;
                let (deleted, _) = index.delete(key, Revision::new(main, 0)).unwrap();
                assert_eq!(Some(deleted.main), model.remove(key));
            }
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                let (budget, mut dropped) = (random.random_range(1..300), 0);
                from = index.trim(&key, main + 1, budget, |_, _| dropped += 1);
                assert!(dropped <= budget, "{dropped} of {budget}");
            }
            let mut all = Vec::new();
            index.walk(b"", None, &mut all);
            assert!(all.into_iter().eq(model.clone()));
            assert!(model.keys().all(|key| index.find(key).is_some_and(|it| !it.has_history())));
            let live = index.leaves.from(LeafPlace::FIRST).map(|leaf| u64::from(leaf.live())).sum();
            assert_eq!((index.live(), live), (model.len() as u64, model.len() as u64));
        }
    }
}
