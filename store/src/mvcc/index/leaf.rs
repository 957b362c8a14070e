//! A leaf of the index: neighbouring keys and their slots, with sums over them.

use super::key_list::{GROWTH, KeyList, KeyParts};
use super::slot::Slot;

pub(crate) const LEAF_SLOTS_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Leaf {
    keys: KeyList,
    slots: Vec<Slot>,
    /// Slots whose newest record is live.
    live: u32,
    /// Slots that a compaction could trim.
    with_history: u32,
    /// Upper limit of the main revisions of all records in the leaf.
    newest: i64,
    /// Sizes of the live versions and, in `history_bytes`, of all others.
    live_bytes: u64,
    history_bytes: u64,
}

impl Leaf {
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn live(&self) -> u32 {
        self.live
    }

    pub(crate) fn with_history(&self) -> u32 {
        self.with_history
    }

    pub(crate) fn newest(&self) -> i64 {
        self.newest
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) fn history_bytes(&self) -> u64 {
        self.history_bytes
    }

    /// The common prefix of all keys in the leaf.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.keys.prefix()
    }

    pub(crate) fn slot(&self, position: usize) -> &Slot {
        &self.slots[position]
    }

    pub(crate) fn key(&self, position: usize) -> KeyParts<'_> {
        self.keys.get(position)
    }

    /// Returns the position of `key`, or as the error the position at which to insert it.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.keys.find(key)
    }

    /// Inserts a new key at the position that [`Leaf::find`] returned.
    pub(crate) fn insert(&mut self, position: usize, key: &[u8], slot: Slot) {
        self.keys.insert(position, key);
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(GROWTH);
        }
        self.slots.insert(position, slot);
        self.count_in(position);
    }

    /// Changes a slot and updates the sums.
    pub(crate) fn change<T>(&mut self, position: usize, change: impl FnOnce(&mut Slot) -> T) -> T {
        self.count_out(position);
        let result = change(&mut self.slots[position]);
        self.count_in(position);
        result
    }

    pub(crate) fn remove(&mut self, position: usize) {
        self.count_out(position);
        self.keys.remove(position);
        self.slots.remove(position);
    }

    /// Moves the slots from `position` on into a new leaf.
    pub(crate) fn split_off(&mut self, position: usize) -> Self {
        (position..self.len()).for_each(|at| self.count_out(at));
        let (keys, slots) = (self.keys.split_off(position), self.slots.split_off(position));
        // Copied: the allocator does not shrink a block by half or less.
        let mut left = Vec::with_capacity(position);
        left.append(&mut self.slots);
        self.slots = left;
        let mut right = Self { keys, slots, ..Self::default() };
        (0..right.len()).for_each(|at| right.count_in(at));
        right
    }

    /// Appends all slots of the next leaf.
    pub(crate) fn merge(&mut self, right: Self) {
        let mut key = Vec::new();
        for (position, slot) in right.slots.into_iter().enumerate() {
            right.keys.get(position).copy_to(&mut key);
            self.insert(self.len(), &key, slot);
        }
    }

    fn count_in(&mut self, position: usize) {
        let slot = &self.slots[position];
        let (live_bytes, history_bytes) = slot.bytes(self.key(position).len());
        self.live_bytes += live_bytes;
        self.history_bytes += history_bytes;
        self.live += u32::from(slot.is_live());
        self.with_history += u32::from(slot.has_history());
        self.newest = self.newest.max(slot.newest.main);
    }

    fn count_out(&mut self, position: usize) {
        let slot = &self.slots[position];
        let (live_bytes, history_bytes) = slot.bytes(self.key(position).len());
        self.live_bytes -= live_bytes;
        self.history_bytes -= history_bytes;
        self.live -= u32::from(slot.is_live());
        self.with_history -= u32::from(slot.has_history());
    }

    /// Bytes that this leaf has on the heap.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.keys.heap_bytes()
            + self.slots.capacity() * size_of::<Slot>()
            + self.slots.iter().map(Slot::heap_bytes).sum::<usize>()
    }
}
