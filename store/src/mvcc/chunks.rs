//! A queue in chunks. Appending, removing the front and access by position are O(1), and never move
//! more than one chunk. Queues of millions of entries grow here while a lock is held: each
//! reallocation of a `VecDeque` would delay all clients.

use std::collections::VecDeque;

const CHUNK: usize = 256;

#[derive(Debug)]
pub(crate) struct Chunks<T> {
    /// Each chunk has exactly `CHUNK` entries. `None` if there is no such chunk.
    #[expect(
        clippy::box_collection,
        reason = "each key with history has a queue, and few need this"
    )]
    full: Option<Box<VecDeque<Vec<T>>>>,
    /// Fewer than `CHUNK` entries. Its capacity doubles from one on, because most queues stay tiny.
    tail: Vec<T>,
    /// Entries that were removed from the front and still occupy their place. Below `CHUNK`.
    head: usize,
}

impl<T> Default for Chunks<T> {
    fn default() -> Self {
        Self { full: None, tail: Vec::new(), head: 0 }
    }
}

impl<T> Chunks<T> {
    /// Number of places in the full chunks.
    fn full_places(&self) -> usize {
        self.full.as_ref().map_or(0, |full| full.len() * CHUNK)
    }

    pub(crate) fn len(&self) -> usize {
        self.full_places() + self.tail.len() - self.head
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, position: usize) -> Option<&T> {
        let place = position + self.head;
        match place.checked_sub(self.full_places()) {
            Some(in_tail) => self.tail.get(in_tail),
            None => self.full.as_ref()?[place / CHUNK].get(place % CHUNK),
        }
    }

    pub(crate) fn get_mut(&mut self, position: usize) -> Option<&mut T> {
        let place = position + self.head;
        match place.checked_sub(self.full_places()) {
            Some(in_tail) => self.tail.get_mut(in_tail),
            None => self.full.as_mut()?[place / CHUNK].get_mut(place % CHUNK),
        }
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.get(0)
    }

    pub(crate) fn push(&mut self, entry: T) {
        if self.tail.len() == self.tail.capacity() {
            let more = if self.full.is_none() { self.tail.len().max(1) } else { CHUNK };
            self.tail.reserve_exact(more);
        }
        self.tail.push(entry);
        if self.tail.len() == CHUNK {
            self.full.get_or_insert_default().push_back(std::mem::take(&mut self.tail));
        }
    }

    /// Returns how many entries at the front satisfy `pred`, which must hold for a prefix of the
    /// queue.
    pub(crate) fn partition_point(&self, mut pred: impl FnMut(&T) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            if pred(self.get(middle).expect("middle is below the length")) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(crate) fn iter_from(&self, position: usize) -> impl Iterator<Item = &T> {
        (position..self.len()).map_while(|at| self.get(at))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(0)
    }
}

impl<T: Default> Chunks<T> {
    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let entry = std::mem::take(self.get_mut(0)?);
        self.head += 1;
        match &mut self.full {
            None if self.head == self.tail.len() => *self = Self::default(),
            None if self.head * 2 > self.tail.len() => {
                self.tail.drain(..self.head);
                self.head = 0;
            }
            Some(full) if self.head == CHUNK => {
                full.pop_front();
                self.full.take_if(|full| full.is_empty());
                self.head = 0;
            }
            _ => {}
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    #[test]
    fn chunks_behave_like_a_deque() {
        let (mut chunks, mut model) = (Chunks::default(), VecDeque::new());
        let mut state = 7_u64;
        for round in 0..20_000_u64 {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            // Grow for a while, then shrink, several times over.
            let grow = (round / 2_500) % 2 == 0;
            if (state >> 60 < 11) == grow {
                chunks.push(round);
                model.push_back(round);
            } else {
                assert_eq!(chunks.pop_front(), model.pop_front());
            }
            assert_eq!(chunks.len(), model.len());
            let at = (state >> 20) as usize % (model.len() + 2);
            assert_eq!(chunks.get(at), model.get(at));
            assert_eq!(chunks.get_mut(at), model.get_mut(at));
        }
        assert!(chunks.iter().eq(model.iter()));
        let some = model.get(model.len() / 3).copied().unwrap_or(0);
        assert_eq!(chunks.partition_point(|e| *e < some), model.partition_point(|e| *e < some));
    }
}
