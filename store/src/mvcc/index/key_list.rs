//! A short sorted list of keys. Their common prefix is stored once, and their suffixes are in one
//! buffer. So a key needs no allocation of its own, and a search reads little memory.

use std::cmp::Ordering;
use std::hint::select_unpredictable;

use crate::key_order::{digit, digit_in, may_continue};

/// Keys for which a full list makes room.
pub(crate) const GROWTH: usize = 16;

/// A key of a list: the prefix that all keys share, and its own suffix.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyParts<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
}

impl KeyParts<'_> {
    pub(crate) fn len(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    pub(crate) fn to_vec(self) -> Vec<u8> {
        [self.prefix, self.suffix].concat()
    }

    /// Replaces the contents of `buffer` with the key.
    pub(crate) fn copy_to(self, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.extend_from_slice(self.prefix);
        buffer.extend_from_slice(self.suffix);
    }

    pub(crate) fn cmp(&self, key: &[u8]) -> Ordering {
        let shared = self.prefix.len().min(key.len());
        compare(self.prefix, &key[..shared]).then_with(|| compare(self.suffix, &key[shared..]))
    }
}

#[derive(Debug, Default)]
pub(crate) struct KeyList {
    /// The prefix, then the suffixes.
    bytes: Vec<u8>,
    prefix_bytes: usize,
    /// End of each suffix in `bytes`.
    ends: Vec<u32>,
}

impl KeyList {
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// A prefix of all keys.
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_bytes]
    }

    pub(crate) fn get(&self, position: usize) -> KeyParts<'_> {
        KeyParts { prefix: self.prefix(), suffix: self.suffix(position) }
    }

    fn start(&self, position: usize) -> usize {
        position.checked_sub(1).map_or(self.prefix_bytes, |before| self.ends[before] as usize)
    }

    fn suffix(&self, position: usize) -> &[u8] {
        &self.bytes[self.start(position)..self.ends[position] as usize]
    }

    /// Returns the position of `key`, or as the error the position at which to insert it.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (start, suffix) = key.split_at(self.prefix_bytes.min(key.len()));
        match compare(start, self.prefix()) {
            Ordering::Equal if self.len() > 0 => {}
            Ordering::Greater => return Err(self.len()),
            _ => return Err(0),
        }
        let wanted = digit(suffix);
        let (mut low, mut count) = (0, self.len());
        while count > 1 {
            let middle = low + count / 2;
            low =
                select_unpredictable(self.compare_at(middle, suffix, wanted).is_gt(), low, middle);
            count -= count / 2;
        }
        match self.compare_at(low, suffix, wanted) {
            Ordering::Equal => Ok(low),
            order => Err(low + usize::from(order.is_lt())),
        }
    }

    /// Compares the suffix at a position with `suffix`, whose [`digit`] is `wanted`. As a call in the loop of
    /// a search, it would load the list's fields again in each step.
    #[inline(always)]
    fn compare_at(&self, position: usize, suffix: &[u8], wanted: u64) -> Ordering {
        let found = digit_in(&self.bytes, self.start(position)..self.ends[position] as usize);
        match found == wanted && may_continue(wanted) {
            true => compare(self.suffix(position), suffix),
            false => found.cmp(&wanted),
        }
    }

    /// Inserts a new key at the position that [`KeyList::find`] returns for it.
    pub(crate) fn insert(&mut self, position: usize, key: &[u8]) {
        if self.ends.is_empty() {
            (self.bytes, self.prefix_bytes) = (key.to_vec(), key.len());
        } else if !key.starts_with(self.prefix()) {
            *self = self.copy(0..self.len(), shared_prefix(self.prefix(), key));
        }
        let suffix = &key[self.prefix_bytes..];
        if self.bytes.capacity() - self.bytes.len() < suffix.len() {
            self.bytes.reserve_exact(suffix.len() * GROWTH);
        }
        if self.ends.len() == self.ends.capacity() {
            self.ends.reserve_exact(GROWTH);
        }
        let (start, end) = (self.start(position), self.bytes.len());
        self.bytes.resize(offset(end + suffix.len()) as usize, 0);
        self.bytes.copy_within(start..end, start + suffix.len());
        self.bytes[start..start + suffix.len()].copy_from_slice(suffix);
        self.ends.insert(position, start as u32);
        self.ends[position..].iter_mut().for_each(|end| *end += suffix.len() as u32);
    }

    pub(crate) fn remove(&mut self, position: usize) {
        let (start, length) = (self.start(position), self.suffix(position).len());
        self.bytes.drain(start..start + length);
        self.ends.remove(position);
        self.ends[position..].iter_mut().for_each(|end| *end -= length as u32);
    }

    /// Moves the keys from `position` on into a new list. Neither list may become empty.
    pub(crate) fn split_off(&mut self, position: usize) -> Self {
        let [left, right] = [0..position, position..self.len()].map(|part| {
            let shared = shared_prefix(self.suffix(part.start), self.suffix(part.end - 1));
            self.copy(part, self.prefix_bytes + shared)
        });
        *self = left;
        right
    }

    /// Returns a list of some keys, which have a prefix of this length in common.
    fn copy(&self, part: std::ops::Range<usize>, prefix_bytes: usize) -> Self {
        let added = self.prefix().get(prefix_bytes..).unwrap_or_default();
        let removed = prefix_bytes.saturating_sub(self.prefix_bytes);
        let suffixes = self.start(part.end) - self.start(part.start);
        let length = prefix_bytes + suffixes + part.len() * added.len() - part.len() * removed;
        let mut bytes = Vec::with_capacity(length);
        bytes.extend_from_slice(&self.prefix()[..prefix_bytes - removed]);
        bytes.extend_from_slice(&self.suffix(part.start)[..removed]);
        let ends = part.map(|position| {
            bytes.extend_from_slice(added);
            bytes.extend_from_slice(&self.suffix(position)[removed..]);
            offset(bytes.len())
        });
        Self { ends: ends.collect(), bytes, prefix_bytes }
    }

    /// Bytes that this list has on the heap.
    #[cfg(test)]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<u32>()
    }
}

/// Returns the length of the common prefix.
#[inline]
pub(crate) fn shared_prefix(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let equal = 8 * words.take_while(|(a, b)| a == b).count();
    equal + a[equal..].iter().zip(&b[equal..]).take_while(|(a, b)| a == b).count()
}

/// Most suffixes differ in their first bytes, where a call of `memcmp` costs more than this.
#[inline]
fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let shared = shared_prefix(a, b);
    a.get(shared).cmp(&b.get(shared))
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("the keys of one list fit into 4 GiB")
}
