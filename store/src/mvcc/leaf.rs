//! A leaf of the index: neighbouring keys and their slots, with sums over them.
//!
//! The common prefix of the keys is stored once, and their suffixes are in one buffer. So a key
//! costs its suffix and a slot, without an allocation of its own.

use std::cmp::Ordering;

use super::slot::Slot;

pub(super) const LEAF_SLOTS_MAX: usize = 128;

/// A key of the index: the prefix that its leaf shares, and its own suffix.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyParts<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
}

impl KeyParts<'_> {
    pub(super) fn len(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    pub(super) fn to_vec(self) -> Vec<u8> {
        [self.prefix, self.suffix].concat()
    }

    /// Replaces the contents of `buffer` with the key.
    pub(super) fn copy_to(self, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.extend_from_slice(self.prefix);
        buffer.extend_from_slice(self.suffix);
    }

    pub(super) fn cmp(&self, key: &[u8]) -> Ordering {
        let shared = self.prefix.len().min(key.len());
        self.prefix.cmp(&key[..shared]).then_with(|| self.suffix.cmp(&key[shared..]))
    }
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    prefix: Box<[u8]>,
    suffixes: Vec<u8>,
    /// End of each suffix. Apart from the slots, so that a search reads little memory.
    ends: Vec<u32>,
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
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn live(&self) -> u32 {
        self.live
    }

    pub(super) fn with_history(&self) -> u32 {
        self.with_history
    }

    pub(super) fn newest(&self) -> i64 {
        self.newest
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(super) fn history_bytes(&self) -> u64 {
        self.history_bytes
    }

    /// The common prefix of all keys in the leaf.
    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    pub(super) fn slot(&self, position: usize) -> &Slot {
        &self.slots[position]
    }

    pub(super) fn key(&self, position: usize) -> KeyParts<'_> {
        KeyParts { prefix: &self.prefix, suffix: self.suffix(position) }
    }

    fn suffix_start(&self, position: usize) -> usize {
        match position.checked_sub(1) {
            Some(before) => self.ends[before] as usize,
            None => 0,
        }
    }

    fn suffix(&self, position: usize) -> &[u8] {
        &self.suffixes[self.suffix_start(position)..self.ends[position] as usize]
    }

    /// Returns the position of `key`, or as the error the position at which to insert it.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(&*self.prefix) else {
            return Err(if *key < *self.prefix { 0 } else { self.slots.len() });
        };
        let (mut low, mut high) = (0, self.slots.len());
        while low < high {
            let middle = low + (high - low) / 2;
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Inserts a new key at the position that [`Leaf::find`] returned.
    pub(super) fn insert(&mut self, position: usize, key: &[u8], slot: Slot) {
        if self.slots.is_empty() {
            self.prefix = key.into();
            self.suffixes = Vec::new();
        } else if !key.starts_with(&self.prefix) {
            self.shorten_prefix(shared_prefix(&self.prefix, key));
        }
        let suffix = &key[self.prefix.len()..];
        let start = self.suffix_start(position);
        if self.suffixes.capacity() - self.suffixes.len() < suffix.len() {
            self.suffixes.reserve_exact(suffix.len() * 16);
        }
        let end = self.suffixes.len();
        self.suffixes.resize(end_of(end + suffix.len()) as usize, 0);
        self.suffixes.copy_within(start..end, start + suffix.len());
        self.suffixes[start..start + suffix.len()].copy_from_slice(suffix);
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(16);
            self.ends.reserve_exact(16);
        }
        self.slots.insert(position, slot);
        self.ends.insert(position, start as u32);
        self.ends[position..].iter_mut().for_each(|end| *end += suffix.len() as u32);
        self.count_in(position);
    }

    /// Changes a slot and updates the sums.
    pub(super) fn change<T>(&mut self, position: usize, change: impl FnOnce(&mut Slot) -> T) -> T {
        self.count_out(position);
        let result = change(&mut self.slots[position]);
        self.count_in(position);
        result
    }

    pub(super) fn remove(&mut self, position: usize) {
        self.count_out(position);
        let (start, length) = (self.suffix_start(position), self.suffix(position).len());
        self.suffixes.drain(start..start + length);
        self.slots.remove(position);
        self.ends.remove(position);
        self.ends[position..].iter_mut().for_each(|end| *end -= length as u32);
    }

    /// Moves the slots from `position` on into a new leaf.
    pub(super) fn split_off(&mut self, position: usize) -> Self {
        let start = self.suffix_start(position);
        let mut right = Self {
            prefix: self.prefix.clone(),
            suffixes: self.suffixes.split_off(start),
            ends: self.ends.drain(position..).map(|end| end - start as u32).collect(),
            slots: self.slots.split_off(position),
            newest: self.newest,
            ..Self::default()
        };
        self.slots.shrink_to_fit();
        self.ends.shrink_to_fit();
        for leaf in [&mut *self, &mut right] {
            leaf.lengthen_prefix();
            (leaf.live, leaf.with_history, leaf.live_bytes, leaf.history_bytes) = (0, 0, 0, 0);
            (0..leaf.len()).for_each(|at| leaf.count_in(at));
        }
        right
    }

    /// Appends all slots of the next leaf.
    pub(super) fn merge(&mut self, right: Self) {
        let keys: Vec<Vec<u8>> = (0..right.len()).map(|at| right.key(at).to_vec()).collect();
        self.newest = self.newest.max(right.newest);
        self.take_all(keys, right.slots);
    }

    /// Appends slots whose keys follow all keys of the leaf.
    fn take_all(&mut self, keys: Vec<Vec<u8>>, slots: Vec<Slot>) {
        if self.slots.is_empty()
            && let (Some(first), Some(last)) = (keys.first(), keys.last())
        {
            self.prefix = first[..shared_prefix(first, last)].into();
        } else if let Some(last) = keys.last() {
            self.shorten_prefix(shared_prefix(&self.prefix, last));
        }
        let skip = self.prefix.len();
        self.suffixes.reserve_exact(keys.iter().map(|key| key.len() - skip).sum());
        self.slots.reserve_exact(slots.len());
        self.ends.reserve_exact(slots.len());
        for (key, slot) in keys.iter().zip(slots) {
            self.suffixes.extend_from_slice(&key[skip..]);
            self.ends.push(end_of(self.suffixes.len()));
            self.slots.push(slot);
            self.count_in(self.slots.len() - 1);
        }
    }

    fn shorten_prefix(&mut self, length: usize) {
        if length < self.prefix.len() {
            self.rewrite(self.prefix[..length].into());
        }
    }

    fn lengthen_prefix(&mut self) {
        let Some(last) = self.slots.len().checked_sub(1) else { return };
        let (first, last) = (self.key(0).to_vec(), self.key(last).to_vec());
        self.rewrite(first[..shared_prefix(&first, &last)].into());
    }

    /// Stores all keys again with `prefix` as their common prefix.
    fn rewrite(&mut self, prefix: Box<[u8]>) {
        let mut suffixes = Vec::new();
        let mut ends = Vec::with_capacity(self.slots.len());
        for position in 0..self.slots.len() {
            let old = self.suffix(position);
            suffixes.extend_from_slice(self.prefix.get(prefix.len()..).unwrap_or_default());
            let skip = prefix.len().saturating_sub(self.prefix.len());
            suffixes.extend_from_slice(&old[skip..]);
            ends.push(end_of(suffixes.len()));
        }
        self.ends = ends;
        suffixes.shrink_to_fit();
        self.suffixes = suffixes;
        self.prefix = prefix;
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
    pub(super) fn heap_bytes(&self) -> usize {
        self.prefix.len()
            + self.suffixes.capacity()
            + self.ends.capacity() * size_of::<u32>()
            + self.slots.capacity() * size_of::<Slot>()
            + self.slots.iter().map(Slot::heap_bytes).sum::<usize>()
    }
}

pub(super) fn shared_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn end_of(end: usize) -> u32 {
    u32::try_from(end).expect("the keys of one leaf fit into 4 GiB")
}
